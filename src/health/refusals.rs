//! The recent refusals of the Redis port, which `status` shows. They are no fault of the cluster.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use coterie_base::sync::lock;
use coterie_base::{ColdSort as _, SmallMap};
use coterie_proto::RedisRefusal;

const RECENT: Duration = Duration::from_secs(3600);
/// A longer list would push the rest of `status` off the screen.
pub const LISTED_MAX: usize = 8;

/// One node's refusals by reason and command. Both have a bounded number of values.
#[derive(Default)]
pub struct RecentRefusals(Mutex<SmallMap<(String, String), (Instant, RedisRefusal)>>);

impl RecentRefusals {
    /// Returns whether it starts a count.
    pub fn add(&self, refusal: RedisRefusal) -> bool {
        let (key, mut all) = ((refusal.reason.clone(), refusal.command.clone()), lock(&self.0));
        let count =
            all.get(&key).filter(|it| it.0.elapsed() < RECENT).map_or(0, |it| it.1.count) + 1;
        all.insert(key, (Instant::now(), RedisRefusal { count, ..refusal }));
        count == 1
    }

    pub fn list(&self) -> Vec<RedisRefusal> {
        let all = lock(&self.0);
        merge(all.values().filter(|it| it.0.elapsed() < RECENT).map(|(at, refusal)| RedisRefusal {
            age_ms: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
            ..refusal.clone()
        }))
    }
}

/// Adds up those with the same reason and command. The latest come first, but each reason has an
/// entry before any has a second.
pub(crate) fn merge(all: impl Iterator<Item = RedisRefusal>) -> Vec<RedisRefusal> {
    let mut all: Vec<RedisRefusal> = all.collect();
    all.cold_sort_by_key(|it| it.age_ms);
    let mut merged = Vec::<(usize, RedisRefusal)>::new();
    for refusal in all {
        let of_reason =
            merged.iter_mut().map(|it| &mut it.1).filter(|it| it.reason == refusal.reason);
        let mut of_reason: Vec<_> = of_reason.collect();
        let rank = of_reason.len();
        match of_reason.iter_mut().find(|it| it.command == refusal.command) {
            Some(latest) => latest.count = latest.count.saturating_add(refusal.count),
            None => merged.push((rank, refusal)),
        }
    }
    // Refusals that client libraries provoke routinely come last, so that they crowd out no others.
    merged.cold_sort_by_key(|(rank, it)| (it.is_probe, *rank));
    merged.into_iter().take(LISTED_MAX).map(|it| it.1).collect()
}
