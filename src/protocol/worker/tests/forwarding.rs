//! Writes that another node coordinates.

use super::*;
use crate::ring::zones::MinZones;

/// The first forwarded write, with its sender and its receiver.
pub(super) fn first_forward(cluster: &Cluster) -> (usize, NodeId, Box<ForwardRequest>) {
    let forwarded = cluster.sent.iter().find_map(|(from, to, message)| match message {
        PeerMessage::Forward(forward) => Some((*from, *to, forward.clone())),
        _ => None,
    });
    forwarded.expect("a write was forwarded")
}

#[test]
fn a_forwarded_write_that_the_network_duplicates_runs_once() {
    let (mut cluster, key, replicas, other) = Cluster::new(5, 3).with_roles();
    cluster.set(other, &key, "first");
    let (from, to, forward) = first_forward(&cluster);
    cluster.set(replicas[0], &key, "second");
    cluster.messages.push_back((from, to, key.partition(64), PeerMessage::Forward(forward)));
    cluster.deliver();
    assert_eq!(cluster.get(replicas[0], &key, Consistency::All), ["second"]);
}

#[test]
fn a_forwarded_write_of_a_dead_session_or_past_its_deadline_does_not_run() {
    let (mut cluster, key, replicas, other) = Cluster::new(5, 3).with_roles();
    cluster.set(other, &key, "first");
    let (from, to, forward) = first_forward(&cluster);
    let stale = ForwardRequest {
        session: forward.session ^ 1,
        sequence: forward.sequence + 1,
        ..*forward.clone()
    };
    let late = ForwardRequest { sequence: forward.sequence + 2, deadline: Mono(0), ..*forward };
    for forward in [stale, late].map(Box::new) {
        cluster.messages.push_back((from, to, key.partition(64), PeerMessage::Forward(forward)));
    }
    cluster.set(replicas[0], &key, "second");
    assert_eq!(cluster.get(replicas[0], &key, Consistency::All), ["second"]);
}

#[test]
fn a_forwarded_sloppy_write_is_reported_as_unchecked() {
    let (mut cluster, key, replicas, via) = Cluster::new(5, 3).sloppy().with_roles();
    cluster.kill_all([replicas[1], replicas[2]]);
    cluster.set(via, &key, "v");
    assert_eq!(cluster.unchecked, [via]);
}

#[test]
fn a_session_for_an_earlier_process_is_ignored() {
    let mut cluster = Cluster::new(5, 3);
    let session = Session { boot: Boot(77), nonce: 1, now: Mono(0) };
    let message = PeerMessage::Session { session, time: None };
    cluster.messages.push_back((0, id(1), Partition(0), message));
    cluster.deliver();
    assert!(cluster.sent.iter().all(|sent| !matches!(sent.2, PeerMessage::Forward(_))));
}

/// A write that a node which is not a replica has forwarded to one. No disk carries out what it is told.
struct Forwarded {
    cluster: Cluster,
    ticket: Ticket,
    gateway: usize,
    home: usize,
}

impl Forwarded {
    fn within(micros: u64, request: Option<u8>) -> Self {
        Self::in_cluster(Cluster::new(5, 3), micros, request)
    }

    fn in_cluster(cluster: Cluster, micros: u64, request: Option<u8>) -> Self {
        let (mut cluster, key, _, gateway) = cluster.with_roles();
        cluster.nodes.iter_mut().for_each(|node| node.held = true);
        let ticket = cluster.start_within(gateway, put(&key, "v", None, request), micros);
        let replica = index(first_forward(&cluster).1);
        Self { cluster, ticket, gateway, home: replica }
    }

    /// The replica stands still after a while, and the gateway finds it silent: three reads that it asks it for are not
    /// answered in time.
    fn silent_within(micros: u64) -> Self {
        let mut forwarded = Self::within(micros, None);
        forwarded.cluster.pass(600_000);
        forwarded.cluster.nodes[forwarded.home].down = true;
        for _ in 0..3 {
            let read = ClientOp::get(key("k"), Consistency::All);
            forwarded.cluster.start(forwarded.gateway, read);
        }
        forwarded.cluster.pass(250_000);
        let gateway = &forwarded.cluster.workers[forwarded.gateway];
        assert!(!gateway.cx.rpc.peers.should_ask(id(forwarded.home)), "three answers are late");
        forwarded
    }

    fn is_waited_for(&self) -> bool {
        !self.cluster.replies.contains_key(&self.ticket)
    }

    fn is_unknown(&self) -> bool {
        let Some(Outcome::Failed(failure)) = self.cluster.replies.get(&self.ticket) else {
            return false;
        };
        failure.reason == Reason::CoordinatorSilent && failure.maybe_applied
    }

    /// The disks carry out everything.
    fn ends_written(mut self) -> bool {
        (0..5).for_each(|node| self.cluster.release(node));
        matches!(self.cluster.replies.get(&self.ticket), Some(Outcome::Written(_)))
    }
}

#[test]
fn a_forwarded_write_succeeds_if_its_receiver_pauses_for_less_than_a_second() {
    let mut forwarded = Forwarded::silent_within(5 * SECOND);
    forwarded.cluster.pass(700_000);
    assert!(forwarded.is_waited_for());
    forwarded.cluster.nodes[forwarded.home].down = false;
    assert!(forwarded.ends_written());
}

#[test]
fn a_forwarded_write_awaits_a_receiver_that_answers_again_but_has_a_stalled_disk() {
    let mut forwarded = Forwarded::silent_within(5 * SECOND);
    forwarded.cluster.nodes[forwarded.home].down = false;
    forwarded.cluster.pass(600_000);
    assert_eq!(
        forwarded.cluster.found.last(),
        Some(&(forwarded.gateway, id(forwarded.home), true))
    );
    forwarded.cluster.pass(2 * SECOND);
    assert!(forwarded.is_waited_for());
    assert!(forwarded.ends_written());
}

#[test]
fn a_forwarded_write_fails_at_the_deadline_if_its_receiver_is_silent_and_at_once_if_it_is_gone() {
    let mut forwarded = Forwarded::silent_within(5 * SECOND);
    forwarded.cluster.pass(4_140_000);
    assert!(forwarded.is_waited_for());
    forwarded.cluster.pass(20_000);
    assert!(forwarded.is_unknown());
    forwarded.cluster.pass(20 * SECOND);
    forwarded.cluster.assert_nothing_forwarded();

    let mut forwarded = Forwarded::silent_within(5 * SECOND);
    forwarded.cluster.kill(forwarded.home);
    assert!(forwarded.is_unknown());
}

/// The replica may have written it, and another does so too: who reads sees one value.
#[test]
fn a_write_with_a_request_id_is_forwarded_again_when_its_receiver_is_gone() {
    for is_written in [false, true] {
        let Forwarded { mut cluster, ticket, gateway, home: replica } =
            Forwarded::within(5 * SECOND, Some(7));
        if is_written {
            cluster.release(replica);
        }
        cluster.kill(replica);
        assert!(!cluster.replies.contains_key(&ticket), "another home has it");
        (0..5).for_each(|node| cluster.release(node));
        cluster.pass(750_000);
        cluster.assert_written(ticket);
        cluster.restart(replica);
        cluster.pass(5 * SECOND);
        assert_eq!(cluster.get(gateway, &key("k"), Consistency::All), ["v"]);
    }
}

#[test]
fn a_forwarded_write_that_no_receiver_answers_has_an_unknown_outcome() {
    // The last replica cannot acknowledge a default write alone.
    for (cluster, killed) in [(Cluster::new(5, 3).sloppy(), 3), (Cluster::new(5, 3), 2)] {
        let mut forwarded = Forwarded::in_cluster(cluster, 5 * SECOND, Some(7));
        for replica in forwarded.cluster.replicas(&key("k")).into_iter().take(killed) {
            assert!(forwarded.is_waited_for());
            forwarded.cluster.kill(replica);
        }
        assert!(forwarded.is_unknown());
    }
}

#[test]
fn a_write_with_a_request_id_is_forwarded_again_when_its_coordinator_stays_silent() {
    let (mut cluster, key, _, gateway) = Cluster::new(5, 3).with_roles();
    cluster.set(gateway, &key, "opens a session");
    let replica = index(first_forward(&cluster).1);
    cluster.nodes[replica].down = true;
    let ticket = cluster.start(gateway, put(&key, "v", None, Some(7)));
    cluster.input(gateway, WorkerInput::Reachability(id(replica), Reach::Silent));
    cluster.pass(700_000);
    assert!(!cluster.replies.contains_key(&ticket));
    cluster.pass(SECOND);
    cluster.assert_written(ticket);
    assert_eq!(cluster.get(gateway, &key, Consistency::Quorum), ["v"]);
}

#[test]
fn a_paused_receiver_does_not_undo_the_writes_that_followed_the_retry() {
    let (mut cluster, key, _, gateway) = Cluster::new(5, 3).with_roles();
    cluster.set(gateway, &key, "opens a session");
    let paused = index(first_forward(&cluster).1);
    cluster.nodes[paused].down = true;
    cluster.sent.clear();
    let ticket = cluster.start(gateway, put(&key, "old", None, Some(1)));
    let (from, to, forward) = first_forward(&cluster);
    assert_eq!(to, id(paused));
    for node in (0..5).filter(|&node| node != paused) {
        cluster.input(node, WorkerInput::Reachability(to, Reach::Silent));
    }
    cluster.pass(2 * SECOND);
    cluster.assert_written(ticket);
    for request in 2..20 {
        let ticket = cluster.start(gateway, put(&key, "new", None, Some(request)));
        cluster.assert_written(ticket);
    }
    cluster.nodes[paused].down = false;
    cluster.messages.push_back((from, to, key.partition(64), PeerMessage::Forward(forward)));
    cluster.pass(SECOND);
    assert_eq!(cluster.get(gateway, &key, Consistency::Quorum), ["new"]);
}

#[test]
fn a_receiver_that_is_only_slow_returns_a_write_once() {
    let (mut cluster, key, replicas, gateway) = Cluster::new(5, 3).with_roles();
    cluster.set(gateway, &key, "opens a session");
    cluster.sent.clear();
    let ticket = cluster.submit(gateway, put(&key, "w", None, Some(2)), 5 * SECOND);
    cluster.now.mono = cluster.now.mono.after_micros(SECOND);
    cluster.deliver();
    cluster.assert_written(ticket);
    let limits = cluster.sent.iter().filter_map(|sent| match &sent.2 {
        PeerMessage::Forward(forward) => Some(forward.start_by.is_some()),
        _ => None,
    });
    assert_eq!(limits.collect::<Vec<_>>(), [true, false]);
    assert_eq!(cluster.get(replicas[0], &key, Consistency::All), ["w"]);
}

#[test]
fn a_forwarded_write_is_waited_for_until_its_deadline_and_leaves_nothing_behind() {
    let mut forwarded = Forwarded::within(30 * SECOND, None);
    forwarded.cluster.nodes[forwarded.home].down = true;
    forwarded.cluster.pass(29 * SECOND);
    assert!(forwarded.is_waited_for(), "nothing else was asked of its home");
    forwarded.cluster.pass(2 * SECOND);
    assert!(forwarded.is_unknown());
    forwarded.cluster.assert_nothing_forwarded();
}

#[test]
fn a_forwarded_write_without_a_quorum_blames_the_dead_replicas_even_over_a_slow_link() {
    let (mut cluster, key, replicas, gateway) = Cluster::new(5, 3).with_roles();
    cluster.kill_all([replicas[1], replicas[2]]);
    let ticket = cluster.start(gateway, ClientOp { strict: true, ..put(&key, "v", None, None) });
    // The link delays what the coordinator sends in the last 20 ms until after the deadline.
    cluster.pass(5 * SECOND - 20_000);
    cluster.nodes[replicas[0]].down = true;
    cluster.pass(20_000);
    let Outcome::Failed(failure) = &cluster.replies[&ticket] else { panic!("it has no quorum") };
    assert_eq!((&failure.reason, failure.maybe_applied), (&Reason::QuorumNotReached, false));
    assert_eq!(failure.reached, [name(replicas[0])]);
}

#[test]
fn nothing_is_forwarded_to_a_replica_that_went_away_while_another_was_asked_for_a_session() {
    let (mut cluster, key, replicas, gateway) = Cluster::new(5, 3).sloppy().with_roles();
    let [first, known, last] = replicas[..] else { panic!("three homes") };
    cluster.kill_all([first, last]);
    cluster.set(gateway, &key, "opens a session");
    cluster.restart_all([first, last]);

    cluster.sent.clear();
    cluster.nodes[first].down = true;
    let ticket = cluster.start(gateway, put(&key, "v", None, None));
    let asked =
        |sent: &&(usize, NodeId, PeerMessage)| matches!(sent.2, PeerMessage::OpenSession(_));
    assert_eq!(cluster.sent.iter().find(asked).map(|sent| sent.1), Some(id(first)));
    cluster.kill(known);
    cluster.pass(300_000);
    let forwarded = cluster.sent.iter().filter(|sent| matches!(sent.2, PeerMessage::Forward(_)));
    assert_eq!(forwarded.map(|sent| sent.1).collect::<Vec<_>>(), [id(last)]);
    // The silent replica is awaited, for the majority check and then for the write.
    cluster.pass(1_500_000);
    cluster.assert_written(ticket);
}

#[test]
fn a_replica_with_a_suspect_clock_forwards_writes() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let conditions = Conditions { confirmed: true, clock_suspect: true, ..Conditions::default() };
    cluster.input(0, WorkerInput::Conditions(conditions));
    for others in [2, 0] {
        assert_eq!(cluster.forwards_write(&key), others > 0);
        cluster.kill_all([1, 2]);
    }
}

/// Restarts a node. The others have connected to it, but its worker has not been told.
fn restart_unconnected(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    cluster.boot(node);
    cluster.confirm(node);
    cluster.meet(node);
}

#[test]
fn a_node_that_has_just_started_holds_a_write_until_it_has_connected() {
    let mut cluster = Cluster::new(3, 3);
    restart_unconnected(&mut cluster, 0);
    let ticket = cluster.start(0, put(&key("k"), "v", None, None));
    cluster.pass(SECOND);
    assert!(!cluster.replies.contains_key(&ticket), "{:?}", cluster.replies[&ticket]);
    cluster.input(0, WorkerInput::Reachability(id(1), Reach::Answers));
    cluster.pass(200_000);
    assert_eq!(cluster.assert_written(ticket).homes, [name(0), name(1)]);
}

#[test]
fn a_node_that_has_just_started_returns_a_forwarded_write() {
    let (mut cluster, key, replicas, gateway) = Cluster::new(5, 3).with_roles();
    restart_unconnected(&mut cluster, replicas[0]);
    let receipt = cluster.set(gateway, &key, "v");
    assert_eq!(first_forward(&cluster).1, id(replicas[0]));
    assert!(receipt.homes.len() >= 2 && receipt.hints.is_empty(), "{receipt:?}");
}

#[test]
fn a_node_that_starts_while_two_replicas_are_dead_writes_to_a_sloppy_quorum_at_once() {
    let (mut cluster, key, replicas, _) = Cluster::new(5, 3).sloppy().with_roles();
    cluster.kill_all(replicas.clone());
    cluster.restart(replicas[0]);
    let ticket = cluster.start(replicas[0], put(&key, "v", None, None));
    assert_eq!(cluster.assert_written(ticket).homes, [name(replicas[0])]);
}

#[test]
fn a_node_that_starts_alone_gives_up_after_half_of_the_time_and_later_at_once() {
    let mut cluster = Cluster::new(3, 3);
    cluster.kill_all(0..3);
    cluster.restart(0);
    let held = cluster.start(0, put(&key("k"), "v", None, None));
    cluster.pass(2_600_000);
    cluster.assert_failed(held);
    cluster.pass(SECOND);
    let later = cluster.start(0, put(&key("k"), "v", None, None));
    cluster.assert_failed(later);
}

#[test]
fn a_node_that_has_just_started_holds_a_write_until_it_reaches_a_second_zone() {
    let zones = members(0..3).into_iter().zip(["a", "a", "b"]);
    let zoned = zones.map(|(member, zone)| Member { zone: zone.to_owned(), ..member });
    let mut cluster = Cluster::of(3, Placement::bootstrap(zoned.collect(), 3, 64), None);
    restart_unconnected(&mut cluster, 0);
    cluster.workers[0].cx.env.min_zones = Some(MinZones::Two);
    cluster.input(0, WorkerInput::Reachability(id(1), Reach::Answers));
    let ticket = cluster.start(0, put(&key("k"), "v", None, None));
    cluster.pass(SECOND);
    cluster.input(0, WorkerInput::Reachability(id(2), Reach::Answers));
    cluster.pass(200_000);
    assert!(cluster.assert_written(ticket).homes.contains(&name(2)));
}

/// Any difference in the rates of the two clocks adds up.
#[test]
fn a_session_is_renewed_when_its_reading_of_the_peers_clock_is_old() {
    let (mut cluster, key, _, gateway) = Cluster::new(5, 3).with_roles();
    let asks = |cluster: &mut Cluster| {
        cluster.sent.clear();
        let ticket = cluster.start(gateway, put(&key, "v", None, Some(7)));
        cluster.assert_written(ticket);
        cluster.sent.iter().any(|sent| matches!(sent.2, PeerMessage::OpenSession(_)))
    };
    assert_eq!([asks(&mut cluster), asks(&mut cluster)], [true, false]);
    cluster.pass(61 * SECOND);
    assert!(asks(&mut cluster));
}

#[test]
fn a_peer_that_only_the_control_core_takes_for_silent_is_found_to_answer() {
    let mut cluster = Cluster::new(3, 3);
    cluster.input(0, WorkerInput::Reachability(id(1), Reach::Silent));
    assert!(!cluster.workers[0].cx.rpc.peers.should_ask(id(1)));
    cluster.found.clear();
    cluster.pass(600_000);
    assert_eq!(cluster.found, [(0, id(1), true)]);
}
