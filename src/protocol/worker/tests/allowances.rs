//! Requests for a record that exceeds their allowance.

use super::*;

#[test]
fn an_oversized_request_moves_and_changes_nothing_through_any_node() {
    // The size of the second is remembered.
    for bytes in [5_000, 50_000] {
        let (mut cluster, key) = (Cluster::new(4, 3), Key::new("k").unwrap());
        cluster.set(0, &key, "v".repeat(bytes).leak());
        cluster.sent.clear();
        cluster.allowance = Allowance(4096);
        let reads = |cluster: &Cluster| cluster.nodes.iter().map(|it| it.reads).sum::<usize>();
        let before = reads(&cluster);
        for node in 0..4 {
            cluster.start(node, ClientOp::get(key.clone(), Consistency::Quorum));
            for consistency in [Consistency::One, Consistency::Quorum] {
                cluster.start(node, ClientOp::set(key.clone(), "w".into(), consistency));
            }
        }
        assert_eq!((cluster.oversized.len(), cluster.replies.len()), (12, 0));
        assert_eq!(reads(&cluster) == before, bytes == 50_000);
        let has_value =
            |it: &PeerMessage| matches!(it, PeerMessage::Write(_) | PeerMessage::ReadReply { .. });
        assert!(!cluster.sent.iter().any(|sent| has_value(&sent.2)));

        cluster.allowance = cluster.oversized[0].next_allowance();
        for node in 0..4 {
            assert_eq!(cluster.get(node, &key, Consistency::All)[0].len(), bytes);
        }
    }
}
