//! New node IDs: a fourth node joins three, or a node comes back with an empty disk.

use super::ring::{moved, moving, next};
use super::*;
use crate::model::rounds::{Cut, CutId, Ghosts, PastCut, Rounds};
use crate::model::tree::LeafSet;
use crate::stored::lost::mark_all;
use crate::stored::partition_key;
use crate::wire::{Reached, RoundMessage, SyncAnswer, SyncRange};
use crate::worker::tombstone_gc::past_change;

/// The round that has been opened, or closed, without whoever is new.
const ROUND: RoundNumber = RoundNumber(4);

impl Cluster {
    /// Node 0 sends node 3 a record of a round of a partition.
    fn bring(&mut self, key: &Key, round: u64) {
        let write = WriteRequest { round: RoundNumber(round), ..write_request(7, key, &brought()) };
        self.hears(3, key.partition(64), PeerMessage::Write(write));
    }

    /// These nodes hold a record that a round of a partition has cut since: the deletion of what [`Cluster::bring`] brings.
    pub(super) fn collected(&mut self, nodes: &[usize], key: &Key, partition: Partition) {
        let state = self.store_cut(nodes, key, partition);
        self.has_rounds(nodes, partition, &state);
    }

    /// Stores the ghosts of that round on these nodes, and returns their state after it.
    fn store_cut(&mut self, nodes: &[usize], key: &Key, partition: Partition) -> Rounds {
        let dot = Dot::new(Actor(78), Stamp(6));
        let deletion = Sibling { dot, content: Content::Tombstone, expiry: None, request: None };
        let deleted = brought().write(brought().seen(), deletion);
        let cut = Cut::new(vec![(key.clone(), deleted.seal(partition, key).hash())]).unwrap();
        let past = PastCut(vec![(key.clone(), Ghosts::of(&deleted))]);
        let past = past_change(partition, ROUND, Some(&past));
        let state = Rounds::default().after_opening(ROUND, cut.id(), Some(cut)).after_draining();
        for &node in nodes {
            let (place, value) = ((past.space, past.key.clone()), past.value.clone().unwrap());
            self.nodes[node].disk.insert(place, value);
        }
        state.after_closing().after_applying().without_cut()
    }

    /// A node is told which rounds of a partition others have opened and closed.
    pub(super) fn tell(&mut self, node: usize, partition: Partition, opened: u64, closed: u64) {
        let (number, closed) = (RoundNumber(opened), RoundNumber(closed));
        let behind = RoundMessage::Behind(Reached { number, closed, id: CutId(9) });
        self.hears(node, partition, PeerMessage::Round(behind));
    }

    fn hears(&mut self, node: usize, partition: Partition, message: PeerMessage) {
        let known = self.workers[node].cx.env.view().expect("it has a view");
        let (from, placement) = (id((node + 1) % 4), known.newest().tag());
        self.says(node, from, placement, partition, message);
        self.pass(SECOND);
    }

    /// These nodes took part in [`ROUND`], and were restarted since.
    fn took_part(&mut self, nodes: &[usize], partition: Partition, is_closed: bool) {
        let state = Rounds::default().after_opening(ROUND, CutId(9), None).after_draining();
        let state = if is_closed { state.after_closing() } else { state };
        self.has_rounds(nodes, partition, &state);
    }

    /// These nodes have come so far with the rounds of a partition, and were restarted since.
    pub(super) fn has_rounds(&mut self, nodes: &[usize], partition: Partition, state: &Rounds) {
        for &node in nodes {
            self.kill(node);
            let place = (Space::Meta, partition_key(b"rounds/", partition));
            self.nodes[node].disk.insert(place, state.encode());
            self.restart(node);
        }
    }

    /// A node dies, and comes back with an empty disk.
    fn wipe(&mut self, node: usize) {
        self.kill(node);
        let marks = mark_all(64).map(|mark| ((mark.space, mark.key), mark.value.unwrap()));
        self.nodes[node].disk = marks.collect();
        self.replaced.insert(node);
        self.restart(node);
    }

    fn was_quarantined(&self, node: usize, partition: Partition) -> bool {
        self.events.contains(&(node, WorkerEvent::Quarantined(partition)))
    }

    fn has_caught_up(&self, node: usize, partition: Partition) -> bool {
        self.events.contains(&(node, WorkerEvent::CaughtUp(partition)))
    }

    fn was_written(&mut self, node: usize, key: &Key) -> Result<(), Reason> {
        match self.run(node, put(key, "v", None, None)) {
            Outcome::Written(_) => Ok(()),
            Outcome::Failed(failure) => Err(failure.reason),
            Outcome::Read(_) => panic!("a write is answered as a read"),
        }
    }
}

/// What [`Cluster::bring`] brings.
fn brought() -> Record {
    record_at(Dot::new(Actor(77), Stamp(5)), "value")
}

/// Another key of the same partition that node 3 gains, too.
fn beside(key: &Key, new: &Placement) -> Key {
    let same = |other: &Key| other != key && other.partition(64) == key.partition(64);
    moved(new, 500).into_iter().find(same).expect("500 keys in 64 partitions")
}

/// Node 3 joins three, and the oldest version retires. The key is one that it gains from node 2.
fn joined(defect: Option<SeededDefect>) -> (Cluster, Key, Arc<Placement>) {
    let (mut cluster, old, new, key) = moving(defect);
    cluster.live(&[&old, &new], 0, 0);
    cluster.live(&[&new], 0, 0);
    (cluster, key, new)
}

/// The same, and then only node 3 runs, without its GC state.
fn joined_alone() -> (Cluster, Partition) {
    let (mut cluster, key, _) = joined(None);
    cluster.kill_all(0..4);
    cluster.nodes[3].disk.retain(|place, _| !place.1.starts_with(b"rounds/\0"));
    cluster.restart(3);
    (cluster, key.partition(64))
}

/// Node 3 joins three while [`ROUND`] is open, and is told so.
fn joined_in_a_round() -> (Cluster, Key, Arc<Placement>) {
    let (mut cluster, old, new, key) = moving(None);
    cluster.live(&[&old], 0, 0);
    cluster.took_part(&[0, 1, 2], key.partition(64), false);
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.workers[3].cx.gc.own_round(key.partition(64)), ROUND);
    (cluster, key, new)
}

/// Quarantining it, as it once did, would lose what is the last copy of an acknowledged write.
#[test]
fn a_copy_that_has_missed_a_round_drops_what_was_collected_and_keeps_the_rest() {
    let (mut cluster, key, new) = joined(None);
    let (partition, other) = (key.partition(64), beside(&key, &new));
    [&key, &other].into_iter().for_each(|key| cluster.bring(key, 0));
    cluster.collected(&[0, 1, 2], &key, partition);
    cluster.tell(3, partition, 4, 4);
    assert!(cluster.has_caught_up(3, partition) && !cluster.was_quarantined(3, partition));
    assert_eq!((cluster.stored(3, &key), cluster.stored(3, &other)), (None, Some(brought())));
    assert_eq!(cluster.workers[3].cx.gc.own_round(partition), ROUND);
    // It is rebuilt, and brings what it has kept.
    cluster.pass(5 * SECOND);
    assert!(!cluster.workers[3].cx.losses.is_lost(partition));
    assert_eq!(cluster.stored(0, &other), Some(brought()));
}

#[test]
fn a_replica_that_may_know_what_was_collected_is_given_up_only_by_a_node_that_was_rolled_back() {
    for (was_rolled_back, away) in [(true, 20), (true, 40), (false, 40)] {
        let (mut cluster, key, new) = joined(None);
        let (partition, other) = (key.partition(64), beside(&key, &new));
        cluster.bring(&other, 0);
        if was_rolled_back {
            // Under its present id nobody has told it anything.
            cluster.with_past.insert(3);
            cluster.has_rounds(&[3], partition, &Rounds::default());
        }
        cluster.collected(&[1], &key, partition);
        cluster.kill(1);
        // It was not a replica when it took part in the round.
        cluster.took_part(&[0], partition, true);
        cluster.tell(3, partition, 4, 4);
        cluster.pass(away * SECOND);
        let waits = !was_rolled_back || away < 30;
        assert_eq!(cluster.workers[3].cx.gc.is_late(partition), waits);
        cluster.restart(1);
        cluster.pass(20 * SECOND);
        assert_eq!(cluster.has_caught_up(3, partition), waits);
        assert_eq!(cluster.was_quarantined(3, partition), !waits);
        assert_eq!(cluster.stored(3, &other).is_some(), waits);
    }
}

/// Nodes 3 to 5 became the replicas of a partition while [`ROUND`] was open, and were down when it closed. Returns a key
/// that they have acknowledged, and one that the round has collected, of which node 3 still holds a value.
fn replaced_in_a_round(
    former_replicas_know: bool,
    join_twice: bool,
    defect: Option<SeededDefect>,
) -> (Cluster, Key, Key) {
    let mut cluster = Cluster::of(6, Placement::bootstrap(members(0..3), 3, 64), defect);
    let mut old = cluster.placement.clone();
    if join_twice {
        cluster.live(&[&old, &next(&old, 0..6)], 0, 0);
        old = next(&old, 0..3);
        cluster.live(&[&old], 0, 0);
    }
    let new = next(&old, 0..6);
    let moves_wholly =
        |key: &Key| new.replicas(key.partition(64)).iter().all(|replica| *replica >= 3);
    let kept = moved(&new, 500).into_iter().find(moves_wholly).expect("one in twenty does");
    let (partition, deleted) = (kept.partition(64), beside(&kept, &new));
    cluster.took_part(&[0, 1, 2], partition, false);
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(5 * SECOND);
    cluster.live(&[&new], 0, 0);
    cluster.set(3, &kept, "acknowledged");
    cluster.bring(&deleted, 3);
    cluster.kill_all(3..6);
    if former_replicas_know {
        cluster.collected(&[0, 1, 2], &deleted, partition);
    } else {
        cluster.took_part(&[0, 1, 2], partition, true);
    }
    cluster.restart_all(3..6);
    (cluster, kept, deleted)
}

/// They were told of a round while it was open, and no replica has taken part in it. After a restart each had missed it, none
/// knew what it had cut, and all quarantined the partition: it was empty, though no disk had failed.
#[test]
fn a_partition_whose_replicas_have_all_joined_in_a_round_outlives_their_restart() {
    for (former_replicas_know, join_twice) in [(true, false), (false, false), (false, true)] {
        let (mut cluster, kept, deleted) =
            replaced_in_a_round(former_replicas_know, join_twice, None);
        let partition = kept.partition(64);
        (3..6).for_each(|node| cluster.tell(node, partition, 4, 4));
        cluster.pass(10 * SECOND);
        assert_eq!(cluster.get(0, &kept, Consistency::All), ["acknowledged"]);
        assert!((3..6).all(|node| !cluster.was_quarantined(node, partition)));
        assert_eq!(cluster.stored(3, &deleted).is_none(), former_replicas_know);
    }
}

#[test]
fn new_replicas_drop_the_ghosts_of_a_missed_round_before_they_open_one() {
    let defect = Some(SeededDefect::SkipStateCheck);
    for (number, defect) in [(4, None), (5, None), (5, defect)] {
        let (mut cluster, kept, deleted) = replaced_in_a_round(true, false, defect);
        let partition = kept.partition(64);
        let (number, closed) = (RoundNumber(number), RoundNumber(0));
        let open = PeerMessage::Round(RoundMessage::Open { number, closed, cut: Cut::default() });
        (3..6).for_each(|node| cluster.hears(node, partition, open.clone()));
        (3..6).for_each(|node| cluster.tell(node, partition, 4, 4));
        cluster.pass(10 * SECOND);
        let has_returned = cluster.get(0, &deleted, Consistency::All) == ["value"];
        assert_eq!(has_returned, defect.is_some(), "{number:?}");
        assert_eq!(cluster.get(0, &kept, Consistency::All), ["acknowledged"]);
    }
}

#[test]
fn a_new_replica_opens_a_round_once_every_member_has_reported() {
    let (mut cluster, key, _) = joined(None);
    let partition = key.partition(64);
    let (number, closed) = (RoundNumber(1), RoundNumber(0));
    let open = PeerMessage::Round(RoundMessage::Open { number, closed, cut: Cut::default() });
    let opens = |cluster: &mut Cluster| {
        (0..2).for_each(|_| cluster.hears(3, partition, open.clone()));
        cluster.workers[3].cx.gc.has_opened(partition)
    };
    // It is not a replica.
    cluster.kill(2);
    assert!(!opens(&mut cluster));
    cluster.restart(2);
    assert!(opens(&mut cluster));
}

#[test]
fn the_replicas_of_a_round_leave_only_after_a_new_disk_that_missed_it_has_caught_up() {
    for defect in [None, Some(SeededDefect::SkipStateCheck)] {
        let mut cluster = Cluster::of(6, Placement::bootstrap(members(0..3), 3, 64), defect);
        let (old, new) = (cluster.placement.clone(), next(&cluster.placement, 3..6));
        let deleted = key("deleted");
        let partition = deleted.partition(64);
        cluster.took_part(&[0, 1, 2], partition, false);
        cluster.live(&[&old, &new], 0, 0);
        cluster.pass(5 * SECOND);
        cluster.bring(&deleted, 3);
        // The round closes and leaves the partition empty, so no transfer tells node 3.
        let state = cluster.store_cut(&[0, 1, 2], &deleted, partition);
        (0..3).for_each(|node| cluster.workers[node].cx.gc.set(partition, state.clone()));
        cluster.live(&[&old, &new], 0, 1);
        while cluster.progress.iter().any(|it| it.synced != new.tag) {
            assert!(cluster.now.mono.0 < 30 * SECOND, "the ring change does not end");
            cluster.pass(SECOND / 10);
        }
        cluster.live(&[&new], 0, 0);
        cluster.kill_all(0..3);
        cluster.pass(10 * SECOND);
        let has_returned = cluster.get(3, &deleted, Consistency::All) == ["value"];
        assert_eq!(has_returned, defect.is_some());
    }
}

/// A new replica would take the reply as proof that the round cannot close without it.
#[test]
fn a_driver_reports_no_state_between_its_decision_to_close_and_its_commit() {
    let mut cluster = Cluster::new(3, 3);
    let (partition, tag) = (key("k").partition(64), cluster.placement.tag);
    let driver = index(cluster.workers[0].cx.gc_driver(partition).unwrap());
    let (second, third) = ((driver + 1) % 3, (driver + 2) % 3);
    let state = Rounds::default().after_opening(ROUND, Cut::default().id(), Some(Cut::default()));
    cluster.kill(third);
    cluster.has_rounds(&[second, driver], partition, &state.after_draining());
    cluster.nodes[driver].refuses = true;
    cluster.has_rounds(&[third], partition, &state.after_draining());
    let reported = |cluster: &mut Cluster| {
        cluster.pass(5 * SECOND);
        cluster.sent.clear();
        let question = PeerMessage::Round(RoundMessage::Where(vec![partition]));
        cluster.says(driver, id(second), tag, partition, question);
        cluster.sent.iter().find_map(|(_, _, message)| match message {
            PeerMessage::Round(RoundMessage::There(states)) => Some(states.first()?.1?.closed),
            _ => None,
        })
    };
    assert_eq!(reported(&mut cluster), None);
    cluster.nodes[driver].refuses = false;
    assert_eq!(reported(&mut cluster), Some(ROUND));
}

/// Whoever drives the round says that it is closed to one replica, and is late itself after that.
#[test]
fn a_replica_that_has_drained_a_round_hears_from_a_late_copy_that_it_is_closed() {
    let (mut cluster, key, _) = joined(None);
    let partition = key.partition(64);
    let state = Rounds::default().after_opening(ROUND, Cut::default().id(), Some(Cut::default()));
    cluster.has_rounds(&[0, 1], partition, &state.after_draining());
    cluster.tell(3, partition, 4, 4);
    cluster.pass(5 * SECOND);
    assert!(cluster.has_caught_up(3, partition));
    assert!([0, 1, 3].iter().all(|&node| cluster.workers[node].cx.gc.closed(partition) >= ROUND));
}

/// It may not know of rounds that have closed since.
#[test]
fn a_newcomer_is_not_told_by_a_node_that_may_have_been_rolled_back() {
    let (mut cluster, partition) = joined_alone();
    cluster.unconfirmed = true;
    cluster.tell(3, partition, 4, 4);
    assert!(cluster.workers[3].cx.lacks_gc_state(partition));
    cluster.unconfirmed = false;
    cluster.tell(3, partition, 4, 4);
    assert!(!cluster.workers[3].cx.lacks_gc_state(partition));
}

/// After a restart it could be told of a later round, and would take what it holds for what is of that.
#[test]
fn a_new_node_accepts_no_record_before_its_gc_state_is_durable() {
    let (mut cluster, partition) = joined_alone();
    cluster.nodes[3].refuses = true;
    cluster.tell(3, partition, 4, 4);
    assert!(cluster.workers[3].cx.lacks_gc_state(partition));
    cluster.nodes[3].refuses = false;
    cluster.tell(3, partition, 4, 4);
    assert!(!cluster.workers[3].cx.lacks_gc_state(partition));
}

/// All had opened the round when it was told of it. What it was brought it does not know any more after a restart.
#[test]
fn a_new_node_catches_up_only_if_it_may_have_received_records_of_an_older_round() {
    for (brought, restarts, is_late) in [(4, false, false), (3, false, true), (4, true, true)] {
        let (mut cluster, key, new) = joined_in_a_round();
        let partition = key.partition(64);
        cluster.bring(&key, brought);
        if restarts {
            cluster.reboot(3);
        }
        cluster.collected(&[0, 1, 2], &beside(&key, &new), partition);
        cluster.tell(3, partition, 4, 4);
        assert_eq!(cluster.has_caught_up(3, partition), is_late, "{brought} {restarts}");
        assert!(cluster.stored(3, &key).is_some());
    }
}

/// What it was brought by a version that lost to another, or held before it left, is of before.
#[test]
fn a_node_that_joins_a_second_time_must_catch_up() {
    let (mut cluster, old, new, key) = moving(None);
    let partition = key.partition(64);
    cluster.live(&[&old, &new], 0, 0);
    cluster.tell(3, partition, 4, 0);
    cluster.bring(&key, 4);
    let without = next(&old, 0..3);
    cluster.live(&[&old, &without], 0, 0);
    let again = next(&without, 0..4);
    cluster.collected(&[0, 1, 2], &beside(&key, &new), partition);
    cluster.live(&[&without, &again], 0, 0);
    cluster.tell(3, partition, 4, 4);
    cluster.pass(5 * SECOND);
    assert!(cluster.has_caught_up(3, partition));
}

/// Two that hold a write, have not heard of a closed round, and were brought each other's old numbers would both
/// quarantined it.
#[test]
fn a_new_node_accepts_no_write_before_it_has_learned_the_gc_state() {
    for defect in [None, Some(SeededDefect::TakeUntold)] {
        let (cluster, key, _) = joined(defect);
        let (mut cluster, partition) = (cluster.sloppy(), key.partition(64));
        cluster.took_part(&[0, 1, 2], partition, true);
        // Cut off from all who know.
        cluster.kill_all([1, 2]);
        cluster.kill(3);
        cluster.nodes[3].disk.retain(|place, _| !place.1.starts_with(b"rounds/\0"));
        cluster.wipe(0);
        cluster.restart(3);
        for node in [0, 3] {
            let expected = if defect.is_some() { Ok(()) } else { Err(Reason::RoundsUnknown) };
            assert_eq!(cluster.was_written(node, &key), expected);
        }
        cluster.restart(1);
        // A late copy waits for node 2 for half a minute.
        cluster.pass(40 * SECOND);
        if defect.is_none() {
            assert_eq!(cluster.was_written(0, &key), Ok(()));
            cluster.pass(5 * SECOND);
        }
        let lost = [0, 1, 3].into_iter().all(|node| cluster.stored(node, &key).is_none());
        assert_eq!(lost, defect.is_some());
        let quarantined = [0, 3].map(|node| cluster.was_quarantined(node, partition));
        assert_eq!(quarantined, [lost; 2]);
    }
}

/// The round had been drained by all when it was told of it, and closes without it.
#[test]
fn writes_of_new_nodes_carry_the_gc_round_that_they_have_learned() {
    let (mut cluster, key, _) = joined(None);
    let partition = key.partition(64);
    cluster.kill(3);
    cluster.nodes[3].disk.retain(|place, _| !place.1.starts_with(b"rounds/\0"));
    cluster.took_part(&[0, 1, 2], partition, false);
    cluster.wipe(0);
    cluster.restart(3);
    cluster.pass(3 * SECOND);
    cluster.kill_all([1, 2]);
    for node in [0, 3] {
        assert_eq!(cluster.workers[node].cx.gc.own_round(partition), ROUND);
        assert_eq!(cluster.was_written(node, &key), Ok(()));
    }
    for node in [0, 3] {
        cluster.tell(node, partition, 4, 4);
        assert!(!cluster.was_quarantined(node, partition));
        assert!(cluster.stored(node, &key).is_some());
    }
}

/// Between question and answer it was brought what is older than what it was told of: the answer may hold that.
#[test]
fn a_new_node_answers_with_the_lowest_gc_round_that_it_has_merged() {
    let (mut cluster, key, _) = joined_in_a_round();
    let partition = key.partition(64);
    cluster.nodes[3].late_scans = Some(vec![]);
    let range = SyncRange {
        round: ROUND,
        leaves: LeafSet::ALL,
        after: Bytes::new(),
        end: None,
        held: vec![],
    };
    cluster.hears(3, partition, PeerMessage::Sync { call: CallId(9), ask: SyncAsk::Page(range) });
    cluster.bring(&key, 3);
    let late = cluster.nodes[3].late_scans.take().expect("scans are late");
    late.into_iter().for_each(|answer| cluster.input(3, answer));
    let page = cluster.sent.iter().find_map(|(_, _, message)| match message {
        PeerMessage::SyncReply { call: CallId(9), answer: SyncAnswer::Page(page) } => Some(page),
        _ => None,
    });
    assert_eq!(page.map(|page| page.round), Some(RoundNumber(3)));
}

#[test]
fn gc_rounds_start_over_if_no_replica_knows_the_gc_state() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    cluster.kill_all(0..3);
    cluster.wipe(0);
    cluster.wipe(1);
    assert_eq!(cluster.was_written(0, &key), Err(Reason::RoundsUnknown));
    cluster.wipe(2);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.was_written(0, &key), Ok(()));
    // And know it for good: it does not take all of them again.
    cluster.kill_all(0..3);
    cluster.restart_all(0..2);
    assert_eq!(cluster.was_written(0, &key), Ok(()));
}

/// What it hears before it joins is of before: it would be taken for told. Seed 3276.
#[test]
fn a_non_member_ignores_gc_rounds() {
    let (mut cluster, old, new, key) = moving(None);
    let partition = key.partition(64);
    cluster.live(&[&old], 0, 0);
    cluster.hears(3, partition, PeerMessage::Round(RoundMessage::Over(RoundNumber(2))));
    cluster.tell(3, partition, 2, 2);
    assert_eq!(cluster.workers[3].cx.gc.closed(partition), RoundNumber(0));
    cluster.took_part(&[0, 1, 2], partition, true);
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.workers[3].cx.gc.own_round(partition), ROUND);
    assert!(!cluster.was_quarantined(3, partition));
}

/// It said that there were none. A newcomer took that for true, and took in what was older than a closed round: both would
/// have quarantined it, with what they had acknowledged. (Seed 44591.)
#[test]
fn a_rolled_back_node_reports_no_gc_state_for_partitions_that_it_did_not_replicate() {
    let (mut cluster, key, _) = joined(None);
    let partition = key.partition(64);
    cluster.with_past.insert(2);
    cluster.wipe(2);
    for start in 0..2 {
        cluster.pass(SECOND);
        assert!(!cluster.workers[2].cx.losses.is_lost(partition), "it is no home of it");
        cluster.sent.clear();
        let question = RoundMessage::Where(vec![partition]);
        cluster.hears(2, partition, PeerMessage::Round(question));
        let answer = PeerMessage::Round(RoundMessage::There(vec![(partition, None)]));
        assert!(cluster.sent.contains(&(2, id(3), answer)), "start {start}: {:?}", cluster.sent);
        cluster.reboot(2);
    }
}

/// Node 2 was rolled back to before rounds that nobody remembers, and has been rebuilt. It is not a replica of the key.
fn rolled_back_and_rebuilt() -> (Cluster, Key, Arc<Placement>) {
    let (mut cluster, key, new) = joined(None);
    cluster.took_part(&[0, 1, 3], key.partition(64), true);
    cluster.with_past.insert(2);
    cluster.wipe(2);
    cluster.pass(5 * SECOND);
    (cluster, key, new)
}

/// It kept a hint that counted toward W, heard of the rounds when it replayed that, and quarantined it.
#[test]
fn a_node_that_was_rolled_back_hears_of_the_rounds_before_it_keeps_a_hint() {
    let (cluster, key, _) = rolled_back_and_rebuilt();
    let mut cluster = cluster.sloppy();
    cluster.kill_all([1, 3]);
    assert!((0..20).any(|_| {
        cluster.pass(5 * SECOND);
        cluster.was_written(0, &key).is_ok()
    }));
    cluster.kill(0);
    cluster.restart_all([1, 3]);
    cluster.pass(60 * SECOND);
    assert!([1, 3].into_iter().any(|node| cluster.stored(node, &key).is_some()));
}

/// Nothing is brought of a partition that is empty, so that nobody told it.
#[test]
fn a_node_that_was_rolled_back_hears_of_the_rounds_before_it_is_a_replica() {
    let (mut cluster, key, old) = rolled_back_and_rebuilt();
    let new = next(&old, 0..3);
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.workers[2].cx.gc.own_round(key.partition(64)), ROUND);
    // It knows them for good, also where it had missed none.
    cluster.kill_all(0..4);
    cluster.restart(2);
    assert!((0..64).all(|partition| !cluster.workers[2].cx.lacks_gc_state(Partition(partition))));
}

/// Earlier releases left a single node in this state once it had quarantined its engine.
#[test]
fn an_empty_node_that_is_the_only_member_starts_from_round_zero() {
    let mut cluster = Cluster::new(1, 1);
    cluster.wipe(0);
    cluster.pass(5 * SECOND);
    cluster.set(0, &key("k"), "v");
    assert_eq!(cluster.get(0, &key("k"), Consistency::Quorum), ["v"]);
}
