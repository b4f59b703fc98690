//! The pages of queries.

use coterie_base::item;

use super::*;
use crate::model::{Direction, RangeQuery, RangeScan};

/// What a store would answer.
pub(super) fn read(disk: &Disk, space: Space, scan: &RangeScan) -> Page {
    let all = super::page(disk, space, &scan.prefix(), Bytes::new(), usize::MAX);
    scan.page_of(all.entries.into_iter().filter(|it| scan.keys.contains(&it.0)))
}

fn item_key(sort: &str) -> Key {
    item::encode(b"cart", sort.as_bytes()).unwrap()
}

fn with_items(sorts: &[&str]) -> Cluster {
    with_items_and_defect(sorts, None)
}

fn with_items_and_defect(sorts: &[&str], defect: Option<SeededDefect>) -> Cluster {
    let mut cluster = Cluster::of(3, Placement::bootstrap(members(0..3), 3, 64), defect);
    sorts.iter().for_each(|sort| _ = cluster.set(0, &item_key(sort), "value"));
    cluster
}

/// The sort keys in a page that node 0 reads from all replicas. `None` if there is no page.
fn page(cluster: &mut Cluster, direction: Direction, count_max: u32) -> Option<String> {
    ask(cluster, Consistency::All, direction, count_max);
    sorts(cluster)
}

fn ask(cluster: &mut Cluster, consistency: Consistency, direction: Direction, count_max: u32) {
    let keys = item::keys_with_prefix(b"cart", b"");
    let query = Box::new(RangeQuery {
        partition: item_key("").partition(64),
        scan: RangeScan { keys, direction, count_max, bytes_max: 1 << 20 },
        consistency,
        allowance: cluster.allowance,
    });
    let deadline = cluster.now.mono.after_micros(SECOND);
    cluster.input(0, WorkerInput::RangePage { ticket: Ticket(0), query, deadline });
    cluster.deliver();
}

fn sorts(cluster: &mut Cluster) -> Option<String> {
    let entries = cluster.pages.pop()?.ok()?.entries;
    let sorts = entries.iter().flat_map(|it| item::decode(it.0.bytes()).unwrap().sort);
    Some(sorts.map(char::from).collect())
}

#[test]
fn a_page_has_the_items_that_any_replica_has_and_repairs_the_others() {
    for (direction, expected) in [(Direction::Forward, "abc"), (Direction::Backward, "dcb")] {
        for stale in 0..3 {
            let mut cluster = with_items(&["a", "b", "c", "d"]);
            cluster.erase(stale, &item_key("b"));
            assert_eq!(page(&mut cluster, direction, 3).unwrap(), expected);
            assert!(cluster.stored(stale, &item_key("b")).is_some(), "{direction:?} {stale}");
        }
    }
}

#[test]
fn a_page_ends_where_the_shortest_one_does() {
    for (direction, missed, defect, right, wrong) in [
        (Direction::Forward, "b", SeededDefect::ShortReadForward, "ab", "abc"),
        (Direction::Backward, "c", SeededDefect::ShortReadBackward, "dc", "dcb"),
    ] {
        for (defect, expected) in [(None, right), (Some(defect), wrong)] {
            let mut cluster = with_items_and_defect(&["a", "b", "c", "d"], defect);
            cluster.erase(0, &item_key(missed));
            assert_eq!(page(&mut cluster, direction, 2).unwrap(), expected);
        }
    }
}

#[test]
fn replicas_that_agree_cost_one_message_each_way() {
    let mut cluster = with_items(&["a", "b"]);
    cluster.sent.clear();
    assert_eq!(page(&mut cluster, Direction::Backward, 9).unwrap(), "ba");
    let is_heartbeat = |it: &PeerMessage| matches!(it, PeerMessage::Heartbeat(_));
    assert_eq!(cluster.sent.iter().filter(|it| !is_heartbeat(&it.2)).count(), 4);
}

#[test]
fn a_silent_replica_delays_a_page_only_until_the_hedge() {
    for silent in 1..3 {
        let mut cluster = with_items(&["a", "b"]);
        cluster.nodes[silent].down = true;
        ask(&mut cluster, Consistency::Quorum, Direction::Forward, 9);
        cluster.pass(SECOND / 50);
        assert_eq!(sorts(&mut cluster).unwrap(), "ab");
    }
}

#[test]
fn a_record_above_the_allowance_refuses_the_page_with_its_size() {
    for lacks_local_copy in [false, true] {
        let mut cluster = with_items(&["a"]);
        if lacks_local_copy {
            cluster.erase(0, &item_key("a"));
        }
        cluster.allowance = Allowance(8);
        assert_eq!(page(&mut cluster, Direction::Forward, 9), None);
        cluster.allowance = cluster.oversized.pop().unwrap().next_allowance();
        assert_eq!(page(&mut cluster, Direction::Forward, 9).unwrap(), "a");
    }
}
