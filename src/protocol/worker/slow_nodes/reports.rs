//! Each member's latest list of suspects. The lists spread by gossip, on pings and their answers.

use coterie_base::{Mono, NodeId, Now, SmallMap};

use super::verdict::Suspicion;
use crate::wire::Report;

/// A report counts, and is passed on, for this long after it arrives. Its author renews it meanwhile.
const LIFE_MS: u64 = 8_000;
/// It is remembered for longer, so that a copy which is still circulating is not taken for a new report.
const MEMORY_MS: u64 = 30_000;
/// In an overloaded cluster, most members have suspects. Messages must not grow with them.
const SPREAD_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct Reports(SmallMap<NodeId, (Report, Mono)>);

impl Reports {
    /// Records what a member suspects now. A member without suspects reports only that change.
    pub fn set(&mut self, by: NodeId, suspects: &[NodeId], now: Now) {
        let last = self.0.get(&by).map(|(report, _)| report);
        if !suspects.is_empty() || last.is_some_and(|it| !it.suspects.is_empty()) {
            // The wall clock orders the reports of successive processes.
            let version = last.map_or(0, |it| it.version.saturating_add(1)).max(now.wall.0);
            self.0.insert(by, (Report { by, version, suspects: suspects.to_vec() }, now.mono));
        }
    }

    pub fn learn(&mut self, report: Report, now: Mono) {
        if self.0.get(&report.by).is_none_or(|(known, _)| known.version < report.version) {
            self.0.insert(report.by, (report, now));
        }
    }

    pub fn forget_old(&mut self, now: Mono) {
        self.0.retain(|_, (_, at)| now < at.after_millis(MEMORY_MS));
    }

    /// The reports for one message. If there are too many, a random run of them.
    pub fn to_spread(&self, now: Mono, random: impl FnOnce() -> u64) -> Vec<Report> {
        let count = self.current(now).count();
        let first = if count > SPREAD_MAX { random() % count as u64 } else { 0 };
        let all = self.current(now).chain(self.current(now));
        all.skip(usize::try_from(first).unwrap_or(0)).take(count.min(SPREAD_MAX)).cloned().collect()
    }

    fn current(&self, now: Mono) -> impl Iterator<Item = &Report> {
        self.0.values().filter(move |(_, at)| now < at.after_millis(LIFE_MS)).map(|(it, _)| it)
    }

    pub fn suspicions(&self, now: Mono) -> impl Iterator<Item = Suspicion> {
        self.current(now).flat_map(|it| it.suspects.iter().map(|&of| Suspicion { by: it.by, of }))
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::Wall;

    use super::*;

    const BY: NodeId = NodeId(1);

    fn at(second: u64) -> Now {
        Now { mono: Mono(second * 1_000_000), wall: Wall(second * 1_000) }
    }

    #[test]
    fn a_stale_copy_neither_undoes_a_withdrawal_nor_outlives_its_author() {
        let (mut author, mut other) = (Reports::default(), Reports::default());
        let mut publish = |suspects: &[NodeId], second| {
            author.set(BY, suspects, at(second));
            author.current(at(second).mono).next().unwrap().clone()
        };
        let (raised, withdrawn) = (publish(&[NodeId(2)], 1), publish(&[], 2));
        let mut learn = |report: &Report, second| {
            other.learn(report.clone(), at(second).mono);
            other.suspicions(at(second).mono).count()
        };
        assert_eq!([learn(&raised, 1), learn(&raised, 8), learn(&raised, 9)], [1, 1, 0]);
        assert_eq!([learn(&withdrawn, 10), learn(&raised, 11)], [0, 0]);
    }
}
