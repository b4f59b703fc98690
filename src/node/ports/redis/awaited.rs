//! Which client hosts wait for an absent master, instead of being redirected. A host is known by its IP address.
//!
//! node-redis 4 and 5 forget the sharded channels of a node that a refreshed map lacks. They refresh only
//! after MOVED. So each master announces the hosts of such subscribers, and while it restarts, no node
//! redirects those hosts. Their commands for its slots wait, as with a Redis master that restarts.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use coterie_base::SmallMap;
use xxhash_rust::xxh3::xxh3_64;

/// A longer absence is no restart, and keys matter more than channels. Redis fails over after 15 s.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Bounds an announcement to about 1 KiB.
pub(super) const HOSTS_MAX: usize = 256;

/// The hosts that each master has announced last, and when.
#[derive(Default)]
pub(super) struct Awaited(SmallMap<String, (Instant, Vec<u32>)>);

/// Identifies a client's host in an announcement.
pub(super) fn host_tag(address: IpAddr) -> u32 {
    let [a, b, c, d, ..] = xxh3_64(address.to_canonical().to_string().as_bytes()).to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

impl Awaited {
    /// Takes the masters of the map, each with its hosts. Returns the hosts that wait for other members.
    pub(super) fn update(
        &mut self,
        now: Instant,
        present: Vec<(String, Vec<u32>)>,
        is_member: impl Fn(&str) -> bool,
    ) -> Vec<u32> {
        // A master that has returned keeps its hosts, because they may not have subscribed again yet.
        self.0.retain(|name, (seen, _)| now - *seen < WAIT_MAX && is_member(name));
        let absent = self.0.iter().filter(|(name, _)| present.iter().all(|it| it.0 != **name));
        let waiting = absent.flat_map(|(_, (_, hosts))| hosts).copied().collect();
        for (name, hosts) in present.into_iter().filter(|it| !it.1.is_empty()) {
            self.0.insert(name, (now, hosts));
        }
        waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_wait_until_their_master_returns_leaves_or_takes_too_long() {
        let both = || vec![("a".to_owned(), vec![1]), ("b".to_owned(), vec![2])];
        let (mut awaited, now) = (Awaited::default(), Instant::now());
        for (later, masters, is_member) in
            [(now, 2, true), (now, 1, false), (now + WAIT_MAX, 1, true)]
        {
            assert!(awaited.update(now, both(), |_| true).is_empty());
            assert_eq!(awaited.update(now, both()[..1].to_vec(), |_| true), [2]);
            assert!(awaited.update(later, both()[..masters].to_vec(), |_| is_member).is_empty());
        }
    }

    #[test]
    fn hosts_wait_again_if_their_master_goes_before_they_have_subscribed_anew() {
        let (mut awaited, now) = (Awaited::default(), Instant::now());
        let mut waiting = |hosts: Option<Vec<u32>>| {
            awaited
                .update(now, hosts.map(|it| ("a".to_owned(), it)).into_iter().collect(), |_| true)
        };
        let seen = [Some(vec![1]), None, Some(vec![]), None].map(&mut waiting);
        assert_eq!(seen, [vec![], vec![1], vec![], vec![1]]);
    }
}
