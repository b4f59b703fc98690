//! Changes of the ring: a fourth node joins three, or one of four leaves.

use std::assert_matches;
use std::ops::Range;

use super::*;
use crate::wire::{Refusal, WriteAnswer};

/// A cluster, its old and new placement, and a key.
type Changing = (Cluster, Arc<Placement>, Arc<Placement>, Key);

/// The next version, of these members.
pub(super) fn next(of: &Placement, nodes: impl IntoIterator<Item = usize>) -> Arc<Placement> {
    let mut placement = Placement::bootstrap(members(nodes), 3, 64);
    placement.tag.number = of.tag.number + 1;
    placement.parent = of.tag.hash;
    // Decoding works the hash out again.
    Arc::new(Placement::decode(&placement.encode().into()).unwrap())
}

/// Nodes 0 to 2 are members, and node 3 joins; nobody has been told yet.
pub(super) fn joining(defect: Option<SeededDefect>) -> (Cluster, Arc<Placement>, Arc<Placement>) {
    let cluster = Cluster::of(4, Placement::bootstrap(members(0..3), 3, 64), defect);
    let (old, new) = (cluster.placement.clone(), next(&cluster.placement, 0..4));
    (cluster, old, new)
}

/// The same, with a key that node 3 gains from node 2.
pub(super) fn moving(defect: Option<SeededDefect>) -> Changing {
    let (cluster, old, new) = joining(defect);
    let key = moved(&new, 1).remove(0);
    (cluster, old, new, key)
}

/// The same, after node 0 has written the key.
fn moving_value(defect: Option<SeededDefect>, value: &'static str) -> Changing {
    let (mut cluster, old, new, key) = moving(defect);
    cluster.set(0, &key, value);
    (cluster, old, new, key)
}

/// Node 3 is about to leave a cluster of four. It is a replica of the key, or it is not.
fn leaving(is_replica: bool) -> Changing {
    let cluster = Cluster::new(4, 3);
    let (old, new) = (cluster.placement.clone(), next(&cluster.placement, 0..3));
    let key =
        numbered("key").find(|key| replicas_in(&old, key).contains(&3) == is_replica).unwrap();
    (cluster, old, new, key)
}

fn replicas_in(placement: &Placement, key: &Key) -> Vec<usize> {
    let replicas = placement.replicas(key.partition(64)).iter();
    let named = replicas.map(|&replica| placement.members[usize::from(replica)].name.clone());
    named.map(|replica| (0..9).find(|&node| name(node) == replica).unwrap()).collect()
}

/// Keys that node 3 gains from node 2.
pub(super) fn moved(new: &Placement, count: usize) -> Vec<Key> {
    let gains = |key: &Key| {
        let replicas = replicas_in(new, key);
        replicas.contains(&3) && !replicas.contains(&2)
    };
    numbered("moved").filter(gains).take(count).collect()
}

/// A key whose replicas stay 0, 1 and 2.
fn unmoved(new: &Placement) -> Key {
    numbered("unmoved").find(|key| !replicas_in(new, key).contains(&3)).unwrap()
}

impl Cluster {
    /// Tells all who run of these versions.
    pub(super) fn live(&mut self, live: &[&Arc<Placement>], reads: usize, acked: usize) {
        self.live = (live.iter().map(|&placement| placement.clone()).collect(), reads, acked);
        for node in 0..self.nodes.len() {
            if !self.nodes[node].down {
                self.show(node);
            }
        }
        self.deliver();
    }

    /// The lowest numbers that the nodes tell: acked, synced, reads ended.
    fn come(&self, nodes: impl IntoIterator<Item = usize>) -> (u32, u32, u32) {
        let told = nodes.into_iter().map(|node| self.progress[node]);
        told.fold((9, 9, 9), |least, told| {
            let (acked, synced) = (told.acked.number, told.synced.number);
            (least.0.min(acked), least.1.min(synced), least.2.min(told.reads_ended.number))
        })
    }

    fn hint_names(&self, node: usize) -> Vec<String> {
        let hints = self.nodes[node].disk.keys().filter(|key| key.0 == Space::Hints);
        hints
            .map(|(_, key)| RecordId::from_hint_key(key).unwrap().hint_for.unwrap().to_string())
            .collect()
    }

    fn actor(&self, node: usize, key: &Key) -> Option<Actor> {
        self.workers[node].cx.epochs.actor(key.partition(64))
    }
}

fn written(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Written(_))
}

#[test]
fn a_write_needs_its_quorum_in_every_live_version() {
    let (mut cluster, old, new, key) = moving(None);
    cluster.live(&[&old, &new], 0, 0);
    assert!(written(&cluster.run(0, strict(put(&key, "all", None, None)))));
    // What it reads first, it reads of the new version.
    cluster.live(&[&old, &new], 1, 1);
    // Node 0 and node 3 are two of the three new replicas, and one of the old ones.
    cluster.kill_all([1, 2]);
    let refused = cluster.run(0, strict(put(&key, "new only", None, None)));
    assert_matches!(refused, Outcome::Failed(_), "{refused:?}");
}

#[test]
fn a_transfer_resumes_after_all_nodes_restart_and_sends_nothing_again() {
    let (mut cluster, old, new) = joining(None);
    let keys = moved(&new, 300);
    keys.iter().for_each(|key| drop(cluster.set(0, key, "value")));
    cluster.live(&[&old, &new], 0, 1);
    while cluster.held(3, &keys) < keys.len() / 3 {
        assert!(cluster.now.mono.0 < 60 * SECOND, "nothing came");
        cluster.pass(5_000);
    }
    let (came, left): (Vec<Key>, Vec<Key>) =
        keys.into_iter().partition(|key| cluster.stored(3, key).is_some());
    cluster.kill_all(0..4);
    cluster.sent.clear();
    cluster.restart_all(0..4);
    cluster.pass(10 * SECOND);
    assert!(!left.is_empty() && cluster.held(3, &left) == left.len());
    for (_, _, message) in &cluster.sent {
        if let PeerMessage::Sync { ask: SyncAsk::Push(_, records), .. } = message {
            assert!(records.iter().all(|(key, _)| !came.contains(key)));
        }
    }
}

#[test]
fn a_record_that_several_replicas_hold_is_sent_to_its_new_replica_about_once() {
    let (mut cluster, old, new) = joining(None);
    cluster.live(&[&old], 0, 0);
    let keys = moved(&new, 300);
    for key in &keys {
        assert!(written(&cluster.run(0, put(key, "v", None, None))));
    }
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(10 * SECOND);
    assert!(keys.iter().all(|key| cluster.stored(3, key).is_some()));
    let brought = cluster.records_exchanged();
    assert!(brought < 400, "{brought} records were sent");
}

/// Three nodes become six; a key of which the first stays replica, beside two that join. Those of `told` have heard of it.
fn heard_by(told: Range<usize>) -> Changing {
    let mut cluster = Cluster::of(6, Placement::bootstrap(members(0..3), 3, 64), None);
    let (old, new) = (cluster.placement.clone(), next(&cluster.placement, 0..6));
    let joined =
        |key: &Key| replicas_in(&new, key).into_iter().filter(|replica| *replica > 2).count();
    let key = numbered("key")
        .find(|key| joined(key) == 2 && replicas_in(&new, key).contains(&0))
        .unwrap();
    cluster.live = (vec![old.clone(), new.clone()], 0, 0);
    told.for_each(|node| cluster.show(node));
    cluster.deliver();
    (cluster, old, new, key)
}

/// The others have acknowledged it.
fn last_to_hear() -> Changing {
    heard_by(1..6)
}

#[test]
fn a_write_waits_for_its_replicas_to_learn_of_its_coordinators_placement_version() {
    let (mut cluster, old, new, key) = heard_by(0..1);
    let ticket = cluster.start(0, put(&key, "v", None, None));
    cluster.pass(100_000);
    assert!(cluster.replies.is_empty(), "neither home nor fallback knows that it is one");
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(60_000);
    let receipt = cluster.assert_written(ticket);
    // Of the two that join, the one that answered first.
    assert_eq!((receipt.homes.len(), receipt.hints.len()), (4, 0), "{receipt:?}");
}

#[test]
fn a_write_fails_before_its_deadline_if_only_its_coordinator_knows_a_placement_version() {
    let (mut cluster, _, _, key) = heard_by(0..1);
    let ticket = cluster.start(0, put(&key, "v", None, None));
    cluster.pass(700_000);
    assert!(cluster.replies.is_empty(), "its homes may hear of it still");
    cluster.pass(200_000);
    cluster.assert_failed(ticket);
    cluster.assert_over();
}

#[test]
fn a_write_succeeds_once_its_coordinator_learns_of_the_replicas_placement_version() {
    let (mut cluster, old, new, key) = last_to_hear();
    let ticket = cluster.start(0, put(&key, "v", None, None));
    cluster.pass(400_000);
    assert!(cluster.replies.is_empty(), "its homes know better");
    cluster.live(&[&old, &new], 0, 0);
    cluster.assert_written(ticket);
    cluster.assert_over();
}

#[test]
fn a_write_that_was_refused_for_a_version_that_its_coordinator_has_heard_of_meanwhile_is_sent_again()
 {
    let (mut cluster, old, _, key) = last_to_hear();
    let ticket = cluster.submit(0, put(&key, "v", None, None), 5 * SECOND);
    for (_, to, partition, message) in std::mem::take(&mut cluster.messages) {
        cluster.says(index(to), id(0), old.tag, partition, message);
    }
    cluster.show(0);
    cluster.deliver();
    cluster.assert_written(ticket);
    cluster.assert_over();
}

#[test]
fn a_write_fails_before_its_deadline_if_its_coordinator_never_learns_of_a_placement_version() {
    let (mut cluster, _, _, key) = last_to_hear();
    let ticket = cluster.start(0, put(&key, "v", None, None));
    cluster.pass(2 * SECOND);
    cluster.assert_failed(ticket);
    cluster.assert_over();
}

/// The old version has retired for all but its coordinator, who hears of it once the replicas have answered, or before.
#[test]
fn a_write_that_is_under_way_when_the_old_version_retires_does_not_need_it() {
    for hears_first in [false, true] {
        let (mut cluster, old, new, key) = heard_by(0..6);
        cluster.live(&[&old, &new], 1, 1);
        cluster.live = (vec![new.clone()], 0, 0);
        (1..6).for_each(|node| cluster.show(node));
        cluster.deliver();
        let ticket = cluster.submit(0, put(&key, "v", None, None), 5 * SECOND);
        if !hears_first {
            cluster.deliver();
            assert!(cluster.replies.is_empty(), "of its old homes, one holds it");
        }
        cluster.show(0);
        cluster.deliver();
        let receipt = cluster.assert_written(ticket);
        assert_eq!(receipt.hints.len(), 0, "{receipt:?}");
        cluster.assert_over();
        assert!((0..6).all(|node| cluster.hint_names(node).is_empty()));
    }
}

/// None of the versions that it was begun for is left: that is no reason to take it for done.
#[test]
fn a_write_that_was_sent_to_no_current_replica_is_not_acknowledged() {
    let (mut cluster, _, new, key) = heard_by(0..0);
    cluster.nodes[0].held = true;
    let ticket = cluster.submit(0, put(&key, "v", None, None), 5 * SECOND);
    assert!(!cluster.messages.is_empty());
    cluster.messages.clear();
    cluster.live(&[&new], 0, 0);
    let outcome = cluster.replies.get(&ticket);
    assert!(!matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
}

/// Of two nodes that were replaced at once, one has kept a hint for the other. The old version, which the write waited for,
/// retires in the same view: the hint must not be taken for a copy for a moment.
#[test]
fn nodes_that_are_replaced_together_stop_counting_together() {
    let mut cluster = Cluster::of(8, Placement::bootstrap(members(0..3), 3, 64), None);
    let (old, new) = (cluster.placement.clone(), next(&cluster.placement, 0..8));
    cluster.live(&[&old, &new], 0, 0);
    let view = cluster.workers[0].cx.env.view().cloned().unwrap();
    // One replica stays, two join; and who keeps hints for them comes after the first of these by name.
    let joined = |key: &Key| {
        let mut joined: Vec<_> =
            replicas_in(&new, key).into_iter().filter(|&replica| replica > 0).collect();
        joined.sort_unstable();
        joined
    };
    let key = numbered("key")
        .find(|key| {
            let next = view.newest().fallbacks(key.partition(64));
            let joined = joined(key);
            joined.len() == 2
                && joined[0] > 2
                && next[..2].iter().all(|&f| usize::from(f) > joined[0])
        })
        .unwrap();
    let replica = joined(&key)[0];
    let late: Vec<usize> = [1, 2].into_iter().chain(joined(&key)).collect();
    let begin = |cluster: &mut Cluster| {
        late.iter().for_each(|&node| cluster.nodes[node].held = true);
        let ticket = cluster.start(0, sloppy(put(&key, "v", None, None)));
        cluster.pass(300_000);
        ticket
    };
    // Who has just joined keeps no hint yet: it has to be told of the partition first.
    begin(&mut cluster);
    late.iter().for_each(|&node| cluster.release(node));
    cluster.pass(20 * SECOND);
    cluster.replies.clear();
    let ticket = begin(&mut cluster);
    let keeps = |node: &usize| cluster.hint_names(*node).contains(&name(replica).to_string());
    let fallback = (1..8).find(keeps).unwrap();
    cluster.release(replica);
    assert!(cluster.replies.is_empty(), "of the old version, one home holds it");

    let mut ids = view.ids.clone();
    ids.extend([(name(replica), NodeId(100)), (name(fallback), NodeId(101))]);
    let view = View::new(id(0), name(0), view.boot, ClusterId(1), new.clone(), ids);
    let view = view.fencing([id(replica), id(fallback)]);
    cluster.input(0, WorkerInput::View(Arc::new(view)));
    assert!(cluster.replies.is_empty(), "this node alone holds it");
    cluster.live = (vec![new], 0, 0);
    (1..8).filter(|&node| ![replica, fallback].contains(&node)).for_each(|node| cluster.show(node));
    cluster.pass(SECOND);
    cluster.assert_written(ticket);
}

#[test]
fn replicas_that_wait_for_the_coordinator_and_go_away_are_not_waited_for() {
    let (mut cluster, _, _, key) = last_to_hear();
    let ticket = cluster.start(0, put(&key, "v", None, None));
    cluster.pass(50_000);
    assert!(cluster.replies.is_empty());
    cluster.kill_all(1..6);
    cluster.assert_failed(ticket);
}

#[test]
fn a_write_on_two_new_replicas_and_one_old_one_is_acknowledged_only_with_a_seeded_defect() {
    for (defect, passes) in [(None, false), (Some(SeededDefect::SkipOlderVersion), true)] {
        let (mut cluster, old, new, key) = moving(defect);
        cluster.live(&[&old, &new], 0, 0);
        cluster.kill_all([1, 2]);
        assert_eq!(written(&cluster.run(0, sloppy(put(&key, "v", None, None)))), passes);
    }
}

#[test]
fn a_node_that_leaves_keeps_no_more_hints() {
    // Node 3 leaves: what it kept would say nothing about the version without it.
    let (mut cluster, old, new, key) = leaving(false);
    cluster.live(&[&old, &new], 0, 0);
    cluster.kill_all([1, 2]);
    let outcome = cluster.run(0, sloppy(put(&key, "v", None, None)));
    assert_matches!(outcome, Outcome::Failed(_), "{outcome:?}");
    assert!(cluster.hint_names(3).is_empty(), "{:?}", cluster.hint_names(3));
}

#[test]
fn a_node_has_synced_only_once_the_hints_that_it_holds_are_delivered() {
    let (mut cluster, old, new, key) = leaving(false);
    cluster.kill(1);
    cluster.set(0, &key, "v");
    assert_eq!(cluster.hint_names(3), [name(1).to_string()]);
    // Node 3 leaves.
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(20 * SECOND);
    assert_eq!(cluster.come([3]).1, 1);
    assert!(cluster.progress[3].waiting.hints > 0);
    cluster.restart(1);
    cluster.pass(20 * SECOND);
    assert_eq!((cluster.come([3]).1, cluster.hint_names(3).len()), (2, 0));
}

#[test]
fn reads_ask_the_version_that_is_synced_and_never_an_empty_new_replica() {
    let (mut cluster, old, new) = joining(None);
    let keys = moved(&new, 5);
    keys.iter().for_each(|key| drop(cluster.set(0, key, "value")));
    cluster.live(&[&old, &new], 0, 0);
    for key in &keys {
        // The new replica first: whoever reads there repairs it.
        for reader in [3, 0, 1, 2] {
            for consistency in [Consistency::One, Consistency::Quorum, Consistency::All] {
                assert_eq!(cluster.get(reader, key, consistency), ["value"], "{reader}");
            }
        }
    }
}

#[test]
fn reporting_sync_before_the_transfer_would_make_a_read_miss_a_write() {
    let (mut cluster, old, new, key) = moving_value(Some(SeededDefect::SyncEarly), "value");
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(SECOND);
    assert_eq!(cluster.come(0..4).1, 2);
    cluster.live(&[&old, &new], 1, 1);
    cluster.kill_all([0, 1]);
    assert!(cluster.get(3, &key, Consistency::One).is_empty(), "the read that the rule is for");
}

#[test]
fn what_is_held_is_at_all_new_replicas_before_a_node_has_synced_and_goes_when_the_old_version_has()
{
    let (mut cluster, old, new) = joining(None);
    let keys = moved(&new, 20);
    keys.iter().for_each(|key| drop(cluster.set(0, key, "value")));
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(SECOND / 2);
    assert_eq!(cluster.come(0..4), (2, 1, 1), "all have acknowledged, and nobody knows it");
    assert!(keys.iter().all(|key| cluster.stored(3, key).is_none()));
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.come(0..4), (2, 2, 1));
    assert!(keys.iter().all(|key| cluster.stored(3, key).is_some()));
    cluster.live(&[&old, &new], 1, 1);
    assert_eq!(cluster.come(0..4), (2, 2, 2));
    cluster.pass(10 * SECOND);
    assert!(keys.iter().all(|key| cluster.stored(2, key).is_some()), "the old version is live");
    cluster.live(&[&new], 0, 0);
    cluster.pass(60 * SECOND);
    assert!(keys.iter().all(|key| cluster.stored(2, key).is_none()), "it was given up");
    assert_eq!(cluster.stats(2).partitions_leaving, 0);
    for key in &keys {
        assert_eq!(cluster.get(2, key, Consistency::Quorum), ["value"]);
    }
}

#[test]
fn a_new_replica_that_cannot_be_reached_is_waited_for() {
    let (mut cluster, old, new, key) = moving_value(None, "value");
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(SECOND);
    cluster.kill(3);
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(20 * SECOND);
    assert_eq!(cluster.come(0..3).1, 1);
    assert!(cluster.progress[0].waiting.exchanges > 0);
    cluster.restart(3);
    cluster.pass(20 * SECOND);
    assert_eq!(cluster.come(0..4).1, 2);
    assert!(cluster.stored(3, &key).is_some());
}

#[test]
fn a_node_that_is_replaced_in_mid_change_is_sent_everything_again() {
    let mut cluster = Cluster::of(5, Placement::bootstrap(members(0..3), 3, 64), None);
    let (old, new) = (cluster.placement.clone(), next(&cluster.placement, 0..5));
    let has_both = |key: &Key| [3, 4].iter().all(|node| replicas_in(&new, key).contains(node));
    let key = numbered("key").find(has_both).unwrap();
    cluster.set(0, &key, "value");
    cluster.kill(4);
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(SECOND);
    // Node 0 has pushed the key to node 3, and waits for node 4.
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(5 * SECOND);
    assert!(cluster.stored(3, &key).is_some());
    let before = cluster.progress[0].waiting.exchanges;
    let view = cluster.workers[0].cx.env.view().cloned().unwrap();
    let mut ids = view.ids.clone();
    ids.insert(name(3), NodeId(99));
    cluster.input(0, WorkerInput::View(Arc::new(view.with_ids(ids).fencing([id(3)]))));
    cluster.input(0, WorkerInput::Tick);
    cluster.restart(4);
    cluster.pass(10 * SECOND);
    assert!(before > 0 && cluster.progress[0].synced.number == 1, "the new disk has nothing");
}

#[test]
fn a_hint_is_replayed_to_the_replicas_of_all_live_versions_before_it_goes() {
    let (mut cluster, old, new, key) = moving(None);
    cluster.kill(2);
    cluster.set(0, &key, "value");
    assert_eq!(cluster.hint_names(0), ["node-2"]);
    // Node 0 has lost its own copy since: the hint is all that it holds.
    cluster.erase(0, &key);
    cluster.live(&[&old, &new], 0, 0);
    cluster.kill(3);
    cluster.restart(2);
    cluster.pass(5 * SECOND);
    assert!(cluster.stored(2, &key).is_some(), "its target has it");
    assert_eq!(cluster.hint_names(0), ["node-2"], "a home of the new version has not");
    cluster.restart(3);
    cluster.pass(5 * SECOND);
    assert!(cluster.stored(3, &key).is_some() && cluster.hint_names(0).is_empty());
}

#[test]
fn a_hint_for_a_node_that_is_no_replica_any_more_goes_to_the_replicas_of_now() {
    let (mut cluster, old, new, key) = moving(None);
    cluster.kill(2);
    cluster.set(0, &key, "value");
    (0..2).chain([3]).for_each(|node| cluster.erase(node, &key));
    assert_eq!(old.tag.number, 1);
    cluster.live(&[&new], 0, 0);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.hint_names(0), ["node-2"], "its target is a member, and may come back");
    cluster.restart(2);
    cluster.pass(5 * SECOND);
    assert!(cluster.hint_names(0).is_empty());
    for replica in replicas_in(&new, &key) {
        assert!(cluster.stored(replica, &key).is_some(), "node-{replica}");
    }
}

#[test]
fn a_write_through_a_new_replica_gets_one_dot_and_replaces_the_earlier_value() {
    let (mut cluster, old, new, key) = moving_value(None, "first");
    cluster.live(&[&old, &new], 0, 0);
    cluster.set(3, &key, "second");
    for reader in 0..4 {
        assert_eq!(cluster.get(reader, &key, Consistency::All), ["second"]);
    }
    let dots: BTreeSet<Dot> = (0..4)
        .flat_map(|node| cluster.stored(node, &key).unwrap().siblings().to_vec())
        .map(|sibling| sibling.dot)
        .collect();
    assert_eq!(dots.len(), 1);
}

#[test]
fn a_sender_that_ignores_an_acknowledged_version_is_refused() {
    let (mut cluster, old, new, key) = moving(None);
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(SECOND);
    assert_eq!(cluster.come([1]).0, 2);
    let rival = PlacementTag { hash: new.tag.hash + 1, ..new.tag };
    for (tag, refused) in [(old.tag, true), (rival, true), (new.tag, false)] {
        let write = PeerMessage::Write(write_request(7, &key, &Record::default()));
        cluster.sent.clear();
        cluster.says(1, id(0), tag, key.partition(64), write);
        let old = PeerMessage::WriteReply {
            call: CallId(7),
            answer: WriteAnswer::Refused(Refusal::PlacementOld),
        };
        assert_eq!(cluster.sent.iter().any(|sent| sent.2 == old), refused, "{tag:?}");
    }
}

#[test]
fn a_running_write_holds_the_acknowledgement_up() {
    let (mut cluster, old, new, key) = moving(None);
    cluster.nodes[0].held = true;
    let ticket = cluster.start(0, put(&key, "v", None, None));
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(SECOND);
    assert_eq!((cluster.come([0]).0, cluster.come([1]).0), (1, 2));
    assert_eq!(cluster.progress[0].waiting.ops, 1);
    cluster.release(0);
    cluster.pass(SECOND);
    assert!(written(&cluster.replies[&ticket]));
    assert_eq!(cluster.come([0]).0, 2);
}

#[test]
fn a_read_of_the_older_version_is_waited_for() {
    let (mut cluster, old, new, key) = moving_value(None, "value");
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(SECOND);
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(10 * SECOND);
    cluster.nodes[1].down = true;
    cluster.nodes[2].down = true;
    let ticket = cluster.start(0, ClientOp::get(key.clone(), Consistency::All));
    cluster.live(&[&old, &new], 1, 1);
    assert_eq!((cluster.come([0]).2, cluster.come([3]).2), (1, 2));
    assert_eq!(cluster.progress[0].waiting.reads, 1);
    cluster.pass(7 * SECOND);
    assert!(cluster.replies.contains_key(&ticket));
    assert_eq!(cluster.come([0]).2, 2);
}

#[test]
fn an_actor_epoch_ends_where_a_partition_is_gained_or_given_up_and_goes_on_elsewhere() {
    let (mut cluster, old, new) = joining(None);
    let (gone, stays) = (moved(&new, 1).remove(0), unmoved(&new));
    cluster.set(2, &gone, "a");
    cluster.set(2, &stays, "a");
    let before = (cluster.actor(2, &gone), cluster.actor(2, &stays));
    assert!(before.0.is_some() && before.1.is_some());
    cluster.live(&[&old, &new], 0, 0);
    assert_eq!((cluster.actor(2, &gone), cluster.actor(2, &stays)), before, "it is a home still");
    cluster.live(&[&new], 0, 0);
    assert_eq!((cluster.actor(2, &gone), cluster.actor(2, &stays)), (None, before.1));
    // What comes back is another actor epoch.
    let third = next(&new, 0..3);
    cluster.live(&[&new, &third], 1, 1);
    cluster.set(2, &gone, "b");
    assert_ne!(cluster.actor(2, &gone), before.0);

    let (mut mistaken, _, new) = joining(Some(SeededDefect::KeepActorAfterMove));
    mistaken.set(2, &gone, "a");
    mistaken.live(&[&new], 0, 0);
    assert!(mistaken.actor(2, &gone).is_some(), "what the rule is for");
}

#[test]
fn the_cleanup_of_partitions_that_moved_away_resumes_after_a_restart() {
    let (mut cluster, _, new) = joining(None);
    let keys = moved(&new, 8);
    keys.iter().for_each(|key| drop(cluster.set(0, key, "value")));
    assert!(keys.iter().all(|key| cluster.stored(2, key).is_some()));
    cluster.live(&[&new], 0, 0);
    // Killed before anything was dropped; some trees were saved by then.
    cluster.reboot(2);
    cluster.pass(90 * SECOND);
    assert!(keys.iter().all(|key| cluster.stored(2, key).is_none()));
    let left = |key: &&(Space, Bytes)| key.0 == Space::Meta && key.1.starts_with(b"dirty/");
    let marks: Vec<_> = cluster.nodes[2].disk.keys().filter(left).collect();
    let moved: Vec<Partition> = keys.iter().map(|key| key.partition(64)).collect();
    assert!(marks.iter().all(|(_, key)| {
        let partition = u16::from_be_bytes([key[6], key[7]]);
        !moved.contains(&Partition(partition))
    }));
}

#[test]
fn a_non_member_deletes_no_data() {
    let (mut cluster, _, new, key) = leaving(true);
    cluster.set(0, &key, "value");
    cluster.live(&[&new], 0, 0);
    cluster.pass(60 * SECOND);
    assert!(cluster.stored(3, &key).is_some());
}

#[test]
fn a_lost_partition_is_rebuilt_from_the_replicas_of_all_live_versions() {
    let (mut cluster, old, new, key) = moving(None);
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(SECOND);
    cluster.kill(3);
    cluster.partition_lost(0, key.partition(64));
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.stats(0).partitions_rebuilding, 1, "a new home is not merged");
    cluster.restart(3);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.stats(0).partitions_rebuilding, 0);
}

#[test]
fn an_old_replica_that_has_lost_what_it_held_hands_over_once_it_is_rebuilt() {
    let (mut cluster, old, new, key) = moving_value(None, "value");
    cluster.nodes[2].refuses = true;
    cluster.partition_lost(2, key.partition(64));
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(60 * SECOND);
    assert_eq!(cluster.stats(2).partitions_rebuilding, 1);
    assert_eq!(cluster.come([2]).1, old.tag.number, "what it lost was not to be brought");
    cluster.nodes[2].refuses = false;
    cluster.pass(60 * SECOND);
    assert_eq!(cluster.stats(2).partitions_rebuilding, 0);
    assert_eq!(cluster.come(0..4).1, new.tag.number);
}

/// Found by reading: what had been abandoned left room that nobody filled, while anti-entropy waited.
#[test]
fn a_transfer_continues_when_another_placement_version_arrives() {
    let mut cluster = Cluster::of(8, Placement::bootstrap(members(0..7), 3, 64), None);
    let old = cluster.placement.clone();
    let (second, third) = (next(&old, 0..8), next(&next(&old, 0..8), 0..7));
    let keys = (0..300).map(|number| Key::new(format!("key-{number}")).unwrap());
    keys.for_each(|key| drop(cluster.set(0, &key, "value")));
    cluster.nodes[0].late_scans = Some(vec![]);
    cluster.live(&[&old, &second], 0, 1);
    // All that may run stands still, and anti-entropy comparisons with all others have begun to wait behind it.
    cluster.pass(700 * SECOND);
    cluster.nodes[0].late_scans = None;
    cluster.live(&[&old, &second, &third], 0, 2);
    cluster.pass(60 * SECOND);
    assert_eq!(cluster.come([0]).1, third.tag.number);
}

/// Seed 1001173: what is dropped must not be taken for what is held.
#[test]
fn a_version_that_returns_a_partition_is_acked_only_after_its_cleanup_has_ended() {
    let (mut cluster, _, new, key) = moving_value(None, "value");
    cluster.live(&[&new], 0, 0);
    cluster.nodes[2].held = true;
    cluster.pass(60 * SECOND);
    let again = next(&new, 0..3);
    cluster.live(&[&new, &again], 0, 0);
    cluster.pass(SECOND);
    assert!(cluster.stored(2, &key).is_some(), "nothing is being dropped");
    assert_eq!(cluster.come(0..2).0, again.tag.number);
    assert_eq!(cluster.come([2]).0, new.tag.number, "its disk still shrinks");
    cluster.release(2);
    cluster.pass(SECOND);
    assert_eq!(cluster.come([2]).0, again.tag.number);
    cluster.live(&[&new, &again], 0, 1);
    cluster.pass(30 * SECOND);
    assert_eq!(cluster.come(0..4).1, again.tag.number);
    assert!(cluster.stored(2, &key).is_some(), "it was not brought back");
}

/// Seed 201199: the rebuilding went on for ever, fetching what a replica that is none does not keep.
#[test]
fn the_rebuild_of_a_partition_stops_when_it_moves_away() {
    let (mut cluster, _, new, key) = moving(None);
    (0..2).for_each(|node| cluster.plant(node, &key, "value"));
    cluster.nodes[2].refuses = true;
    cluster.partition_lost(2, key.partition(64));
    cluster.pass(10 * SECOND);
    assert!(cluster.stats(2).sync_records > 0, "nothing was fetched");
    cluster.live(&[&new], 0, 0);
    cluster.nodes[2].refuses = false;
    cluster.pass(120 * SECOND);
    assert_eq!(cluster.stats(2).partitions_rebuilding, 0);
    let before = cluster.stats(2).sync_records;
    cluster.pass(1_200 * SECOND);
    assert_eq!(cluster.stats(2).sync_records, before);
}

#[test]
fn a_hint_completes_the_quorum_of_no_live_version() {
    for down in [[1, 2], [1, 3]] {
        let (mut cluster, old, new, key) = moving(None);
        cluster.live(&[&old, &new], 0, 0);
        cluster.kill_all(down);
        assert!(!failed(cluster.run(0, put(&key, "v", None, None))).maybe_applied, "{down:?}");
    }
}

/// The old version can retire before the stranger or the former replica hears of it.
#[test]
fn a_former_replica_answers_no_read_of_a_node_that_retirement_does_not_wait_for() {
    let mut cluster = Cluster::of(5, Placement::bootstrap(members(0..3), 3, 64), None);
    let (old, new) = (cluster.placement.clone(), next(&cluster.placement, 0..4));
    let key = moved(&new, 1).remove(0);
    cluster.kill(0);
    cluster.live(&[&old, &new], 0, 1);
    assert_eq!(cluster.get(4, &key, Consistency::Quorum), [""; 0]);
    cluster.live.1 = 1;
    [1, 2].into_iter().for_each(|node| cluster.show(node));
    assert_eq!(cluster.get(3, &key, Consistency::Quorum), [""; 0], "a member is waited for");
    failed(cluster.run(4, ClientOp::get(key, Consistency::Quorum)));
}
