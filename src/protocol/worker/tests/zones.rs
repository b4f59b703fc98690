//! What the optimisations and rules for zones must not break.

use std::assert_matches;

use super::forwarding::first_forward;
use super::*;
use crate::model::BOUNDED;
use crate::model::register::{Ballot, RegisterKey};
use crate::ring::zones::MinZones;

#[test]
fn a_bounded_page_fails_if_any_replica_that_it_asks_has_a_larger_record() {
    for slot in 0..2 {
        let (mut cluster, key) = (Cluster::new(3, 3), key("huge"));
        let replicas = cluster.replicas(&key);
        cluster.plant(replicas[slot], &key, &"x".repeat(5_000));
        let (partition, after, filter) = (key.partition(64), Bytes::new(), ScanFilter::default());
        let (consistency, bytes_max) = (Consistency::Quorum, BOUNDED + 1_000);
        let query = ScanQuery { partition, after, bytes_max, consistency, partial: false, filter };
        let deadline = cluster.now.mono.after_micros(SECOND);
        cluster.input(replicas[0], WorkerInput::ScanPage { ticket: Ticket(0), query, deadline });
        cluster.deliver();
        assert_matches!(cluster.pages[..], [Err(_)], "slot {slot}: {:?}", cluster.pages);
    }
}

#[test]
fn a_sick_node_forwards_a_write_with_its_need_for_two_zones() {
    let zoned = members(0..3).into_iter().map(|it| Member { zone: it.name.to_string(), ..it });
    let mut cluster = Cluster::of(3, Placement::bootstrap(zoned.collect(), 3, 64), None);
    cluster.workers[0].cx.env.min_zones = Some(MinZones::Two);
    cluster.set(0, &key("k"), "healthy");
    let cx = &mut cluster.workers[0].cx;
    cx.rpc.peers.set_slow(vec![id(0)], &cx.env);
    cluster.sent.clear();
    cluster.set(0, &key("k"), "sick");
    let (from, _, forward) = first_forward(&cluster);
    assert_eq!((from, forward.min_zones), (0, MinZones::Two));
}

#[test]
fn a_corrected_register_tree_is_reported_to_the_other_replicas() {
    let mut cluster = Cluster::new(2, 2).comparing();
    cluster.pass(SECOND);
    let record = RecordId::own(Partition(3).registers(), &RegisterKey::promise());
    let sealed = Ballot(1).promise().seal(record.partition, &record.key);
    cluster.nodes[0].disk.insert((Space::Records, record.store_key()), sealed.stored().clone());
    cluster.scrub(0, record.partition);
    cluster.pass(5 * SECOND);
    let is_notice =
        |it: &PeerMessage| matches!(it, PeerMessage::Sync { ask, .. } if ask.is_loss_notice());
    let notices = cluster.sent.iter().filter(|it| is_notice(&it.2)).count();
    assert_eq!((cluster.stats(0).trees_rebuilt, notices), (1, 1));
}

#[test]
fn a_configured_replay_window_applies_to_a_near_node() {
    let mut cluster = Cluster::new(4, 3);
    cluster.tune(3, Tuning { replay_window: 200, ..Tuning::default() });
    cluster.kill(1);
    let keys: Vec<Key> = numbered("k").filter(|it| cluster.stranger(it) == 3).take(250).collect();
    for key in &keys {
        cluster.set(0, key, "v");
    }
    cluster.restart(1);
    cluster.pass(5 * SECOND);
    let is_hint = |it: &PeerMessage| matches!(it, PeerMessage::Write(write) if write.from_hint);
    let sent = cluster.sent.iter().skip_while(|it| !is_hint(&it.2));
    let unanswered = sent.take_while(|it| it.0 != 1).filter(|it| is_hint(&it.2)).count();
    assert_eq!(unanswered, 200, "{:?}", cluster.stats(3));
}

/// A cluster in which node `n` is in the zone with the `n`th letter, and a key.
fn in_zones(zones: &str, replicas: u8, defect: Option<SeededDefect>) -> (Cluster, Key) {
    let members = members(0..zones.len()).into_iter().zip(zones.chars());
    let zoned = members.map(|(member, zone)| Member { zone: zone.to_string(), ..member });
    (
        Cluster::of(zones.len(), Placement::bootstrap(zoned.collect(), replicas, 64), defect),
        key("k"),
    )
}

#[test]
fn a_cut_off_zone_of_three_acknowledges_no_write_unless_min_zones_is_1() {
    for (setting, defect, is_written) in [
        (None, None, false),
        (Some(MinZones::One), None, true),
        (None, Some(SeededDefect::IgnoreZones), true),
    ] {
        let (mut cluster, key) = in_zones("aabbcc", 3, defect);
        cluster.kill_all(0..4);
        for via in [4, 5] {
            cluster.workers[via].cx.env.min_zones = setting;
            let refusal = failed(cluster.run(via, put(&key, "v", None, None)));
            assert_eq!((refusal.maybe_applied, refusal.sloppy_would_work), (false, is_written));
            let outcome = cluster.run(via, sloppy(put(&key, "v", None, None)));
            assert_eq!(matches!(outcome, Outcome::Written(_)), is_written, "{outcome:?}");
        }
        assert_eq!(cluster.zone_failures.len(), if is_written { 0 } else { 2 });
    }
}

#[test]
fn a_majority_in_one_zone_of_three_is_not_enough() {
    let (mut cluster, key) = in_zones("aaabc", 5, None);
    cluster.kill(4);
    cluster.set(0, &key, "two zones");
    cluster.kill(3);
    assert!(!failed(cluster.run(0, put(&key, "one zone", None, None))).maybe_applied);
    assert_eq!(cluster.zone_failures, [ZoneShortage::Unreachable]);
}

#[test]
fn the_default_refuses_no_write_for_the_loss_of_one_zone() {
    for (zones, lost) in [("aabbcc", 4..6), ("aabb", 2..4), ("aaaa", 3..4)] {
        let (mut cluster, _) = in_zones(zones, 3, None);
        cluster.kill_all(lost);
        for key in numbered("k").take(20) {
            let outcome = cluster.run(0, sloppy(put(&key, "v", None, None)));
            assert_matches!(outcome, Outcome::Written(_), "{zones}: {outcome:?}");
        }
    }
}
