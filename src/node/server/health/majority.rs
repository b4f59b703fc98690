//! Whether a node is on the side of an outage that clients should use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use coterie_base::sync::lock;
use coterie_base::{NodeId, Partition, SmallSet};
use coterie_proto::{MemberStatus, NodeReport};
use coterie_protocol::control::Control;
use coterie_protocol::model::majority;
use coterie_protocol::ring::{Member, Placement};
use coterie_protocol::wire::PlacementTag;

/// Reports are collected at most once a second.
const CACHED_FOR: Duration = Duration::from_millis(250);

/// Whether this process has ever reached a majority of the members while it was ready.
///
/// It is never reset. Otherwise a load balancer would drop the survivors of an outage, which can
/// still serve some requests.
#[derive(Default)]
pub(crate) struct MajorityLatch(AtomicBool);

impl MajorityLatch {
    /// Sets the latch if the core reaches a majority now, and returns whether it is set.
    pub(crate) fn update(&self, core: &Control) -> bool {
        if !self.0.load(Ordering::Relaxed) && core.is_settled() {
            self.0.store(true, Ordering::Relaxed);
        }
        self.0.load(Ordering::Relaxed)
    }
}

/// Caches the counting of quorums, because every probe and every refused Redis command asks.
#[derive(Default)]
pub(crate) struct QuorumCache {
    has_most: Mutex<Option<(Reach, Instant, bool)>>,
    is_cut_off: Mutex<Option<(Reach, bool)>>,
}

/// The live placement versions, and the node IDs of the reachable members.
type Reach = (Vec<PlacementTag>, Vec<String>);

fn reach(live: &[Arc<Placement>], members: &[MemberStatus]) -> Reach {
    let up = members.iter().filter(|it| it.home && it.reachable);
    (live.iter().map(|it| it.tag).collect(), up.map(|it| it.node_id.clone()).collect())
}

impl QuorumCache {
    pub(crate) fn is_cut_off(&self, live: &[Arc<Placement>], members: &[MemberStatus]) -> bool {
        let (reach, mut cached) = (reach(live, members), lock(&self.is_cut_off));
        cached.take_if(|(before, _)| *before != reach);
        cached.get_or_insert_with(|| (reach, is_cut_off(live, members))).1
    }

    pub(crate) fn has_most(
        &self,
        live: &[Arc<Placement>],
        members: Vec<MemberStatus>,
        reports: impl FnOnce() -> Vec<(NodeId, NodeReport)>,
    ) -> bool {
        let reach = reach(live, &members);
        let (mut up, down): (Vec<_>, Vec<_>) =
            members.into_iter().filter(|it| it.home).partition(|it| it.reachable);
        let mut cached = lock(&self.has_most);
        cached.take_if(|(before, at, _)| *before != reach || at.elapsed() > CACHED_FOR);
        let compute = || {
            // A replica that restarts during an outage has no vote until a majority confirms it.
            for (id, reported) in reports() {
                if !down.is_empty() && reported.replica.is_some_and(|it| !it.is_confirmed) {
                    let id = id.to_string();
                    up.retain(|member| member.node_id != id);
                }
            }
            let voters: Vec<String> = up.into_iter().map(|it| it.name).collect();
            (reach, Instant::now(), has_most_quorums(live, &voters))
        };
        cached.get_or_insert_with(compute).2
    }
}

/// Whether the `reached` members have a quorum for more partitions than all others together.
///
/// Then a client cannot do better across a network partition. A count of members does not tell,
/// because zones and weights give them unequal shares.
fn has_most_quorums(live: &[Arc<Placement>], reached: &[String]) -> bool {
    let (ours, theirs) = count_quorums(live, reached);
    ours > theirs
}

/// Whether clients would clearly do better with the members that this node cannot reach.
///
/// Those may be dead instead. So neither a tie nor the loss of half of the members counts, as long
/// as this side has a quorum for some partition.
fn is_cut_off(live: &[Arc<Placement>], members: &[MemberStatus]) -> bool {
    let missing = missing_members(live, members).len();
    if missing == 0 {
        return false;
    }
    let reached = members.iter().filter(|it| it.home && it.reachable);
    let reached: Vec<_> = reached.map(|it| it.name.clone()).collect();
    let (ours, theirs) = count_quorums(live, &reached);
    theirs > ours && (ours == 0 || reached.len() < missing)
}

/// The ring members that this node does not reach, sorted. `members` alone does not tell, because
/// it drops a member as soon as a replacement connects.
pub(crate) fn missing_members(live: &[Arc<Placement>], members: &[MemberStatus]) -> Vec<String> {
    let ring = live.iter().flat_map(|it| &it.members);
    let mut names: SmallSet<&str> = ring.map(|it| it.name.as_str()).collect();
    for member in members.iter().filter(|it| it.home && it.reachable) {
        names.remove(member.name.as_str());
    }
    names.into_iter().map(String::from).collect()
}

/// For how many partitions the `reached` members have a quorum, and for how many the others do.
fn count_quorums(live: &[Arc<Placement>], reached: &[String]) -> (usize, usize) {
    let is_reached = |member: &Member| reached.iter().any(|name| name == member.name.as_str());
    let sides: Vec<Vec<bool>> =
        live.iter().map(|it| it.members.iter().map(is_reached).collect()).collect();
    let quorums = |side: bool| {
        let has_quorum = |partition: &u16| {
            live.iter().zip(&sides).all(|(version, sides)| {
                let replicas = version.replicas(Partition(*partition));
                let on_side = replicas.iter().filter(|&&at| sides[usize::from(at)] == side);
                on_side.count() >= majority(replicas.len())
            })
        };
        (0..live.first().map_or(0, |it| it.partitions)).filter(has_quorum).count()
    };
    (quorums(true), quorums(false))
}

/// Why a ready node does not pass `/servingz` yet.
pub(crate) fn no_majority(live: &[Arc<Placement>], members: &[MemberStatus]) -> String {
    format!(
        "the node has not reached a majority of the members since it started; it cannot reach {}",
        missing_members(live, members).join(", ")
    )
}

#[cfg(test)]
mod tests {
    use coterie_base::NodeName;

    use super::*;

    fn name(at: usize) -> String {
        format!("node-{at}")
    }

    fn ring(zones: &str, replicas: u8) -> [Arc<Placement>; 1] {
        let members = zones.char_indices().map(|(at, zone)| Member {
            name: NodeName::new(&name(at)).unwrap(),
            zone: zone.into(),
            weight: 1,
        });
        [Arc::new(Placement::bootstrap(members.collect(), replicas, 64))]
    }

    #[test]
    fn only_the_clearly_weaker_side_is_cut_off() {
        for (zones, replicas, side, expected) in [
            ("a", 1, 0..1, false),
            ("aa", 1, 0..1, false),
            ("aa", 2, 0..1, false),
            ("aaa", 3, 0..1, true),
            ("aaa", 3, 0..2, false),
            ("aaaa", 3, 0..1, true),
            ("aaaa", 3, 0..2, false),
            ("aaaa", 3, 2..4, false),
            ("abcc", 3, 2..4, true),
            ("aaaaa", 3, 0..2, true),
            ("aaaaa", 3, 2..5, false),
            ("abccc", 3, 0..2, false),
            ("abccc", 3, 2..5, true),
        ] {
            let member = |at: usize| MemberStatus {
                name: name(at),
                home: true,
                reachable: side.contains(&at),
                ..MemberStatus::default()
            };
            let members: Vec<_> = (0..zones.len()).map(member).collect();
            assert_eq!(is_cut_off(&ring(zones, replicas), &members), expected, "{zones} {side:?}");
            // The same if the others have lost their disks, and their replacements wait.
            let replace =
                |it: MemberStatus| MemberStatus { home: it.reachable, reachable: true, ..it };
            let members: Vec<_> = members.into_iter().map(replace).collect();
            assert_eq!(is_cut_off(&ring(zones, replicas), &members), expected, "{zones} {side:?}");
        }
    }

    #[test]
    fn the_side_with_more_quorums_serves_whatever_its_size() {
        // Each node's zone, the replication factor, and the nodes that reach each other.
        for (zones, replicas, side, serves) in [
            ("abcc", 3, 0..2, true),
            ("abccc", 3, 0..2, true),
            ("abccc", 3, 2..5, false),
            ("abc", 3, 0..1, false),
            ("abcde", 3, 0..3, true),
            ("abcde", 3, 0..2, false),
            ("abc", 2, 0..2, true),
        ] {
            let live = ring(zones, replicas);
            let reached: Vec<_> = side.map(name).collect();
            assert_eq!(has_most_quorums(&live, &reached), serves, "{zones} {reached:?}");
        }
    }
}
