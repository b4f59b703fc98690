//! Derives the slow nodes from the suspects of all members, so that all reach the same verdict.

use coterie_base::{ColdSort as _, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspicion {
    pub by: NodeId,
    pub of: NodeId,
}

/// Returns the slow nodes, sorted.
///
/// The node that most members suspect is slow, and its own suspects are dismissed: to a node with a bad
/// link, the others look slow. One witness is enough only if the suspicion is mutual, which picks one end
/// of a single bad link. If half of the members would be slow, none stands out.
pub fn slow_nodes(mut all: Vec<Suspicion>, members: usize) -> Vec<NodeId> {
    let mut slow = Vec::new();
    while let Some(node) = most_suspected(&all) {
        slow.push(node);
        // A single node can always be slow, even in a cluster of two.
        if slow.len() > 1 && 2 * slow.len() >= members {
            return Vec::new();
        }
        all.retain(|it| it.by != node && it.of != node);
    }
    slow.cold_sort();
    slow
}

fn most_suspected(all: &[Suspicion]) -> Option<NodeId> {
    let mut suspects: Vec<NodeId> = all.iter().map(|it| it.of).collect();
    suspects.cold_sort();
    let is_mutual =
        |it: &&Suspicion| it.by != it.of && all.contains(&Suspicion { by: it.of, of: it.by });
    // The first arm needs at least two witnesses. Otherwise the higher node ID of a mutual suspicion is picked, so that
    // all members choose the same end of the link.
    match suspects.chunk_by(PartialEq::eq).max_by_key(|same| same.len())? {
        [node, _, ..] => Some(*node),
        _ => all.iter().filter(is_mutual).map(|it| it.of).max(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(pairs: &[(u128, u128)], members: usize) -> Vec<u128> {
        let all = pairs.iter().map(|&(by, of)| Suspicion { by: NodeId(by), of: NodeId(of) });
        slow_nodes(all.collect(), members).iter().map(|node| node.0).collect()
    }

    #[test]
    fn a_slow_node_cannot_blame_the_others() {
        assert_eq!(verdict(&[(2, 1), (3, 1), (1, 2), (1, 3)], 3), [1]);
        assert!(verdict(&[(1, 2), (1, 3), (1, 1)], 3).is_empty());
    }

    #[test]
    fn one_end_of_a_bad_link_is_slow() {
        assert_eq!(verdict(&[(1, 2), (2, 1)], 3), [2]);
    }

    #[test]
    fn neither_of_two_distant_halves_is_slow() {
        let across = [(1, 3), (1, 4), (2, 3), (2, 4), (3, 1), (3, 2), (4, 1), (4, 2)];
        assert!(verdict(&across, 4).is_empty());
    }
}
