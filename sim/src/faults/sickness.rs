//! Faults under which one node goes on running, but badly.

use rand::{Rng, RngExt};

use crate::model::clock::{SECOND, Time};
use crate::model::disk::DiskWeather;
use crate::model::network::BadLinks;
use crate::world::state::World;

/// Times are in the nodes' time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sickness {
    /// Every fsync takes about this long.
    SlowCommits(Time),
    HungReads,
    /// Its links lose this many messages in a thousand.
    LossyLinks(u32),
    /// Its links delay every message by this much.
    SlowLinks(Time),
}

impl Sickness {
    pub(crate) fn draw(rng: &mut impl Rng) -> Self {
        match rng.random_range(0..5) {
            0 | 1 => Self::SlowCommits((SECOND / 20) << rng.random_range(0..9)),
            2 => Self::HungReads,
            3 => Self::LossyLinks(rng.random_range(300..=400)),
            _ => Self::SlowLinks((SECOND / 20) << rng.random_range(0..5)),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::SlowCommits(_) => "slow commits",
            Self::HungReads => "hung reads",
            Self::LossyLinks(_) => "lossy links",
            Self::SlowLinks(_) => "slow links",
        }
    }
}

impl World {
    pub(crate) fn sicken(&mut self, node: usize, sickness: Sickness) {
        self.trace.say(self.time, Some(node), || format!("{sickness:?}"));
        match sickness {
            Sickness::SlowCommits(time) => {
                let (sync_min, sync_max) = (self.paced(time), self.paced(time + time / 4));
                self.nodes[node].disk.weather =
                    DiskWeather { sync_min, sync_max, ..DiskWeather::calm() };
            }
            Sickness::HungReads => _ = self.nodes[node].hung_reads.get_or_insert_default(),
            Sickness::LossyLinks(loss) => self.network.bad_links[node].loss = loss,
            Sickness::SlowLinks(time) => self.network.bad_links[node].delay = self.paced(time),
        }
    }

    pub(crate) fn cure(&mut self, node: usize) {
        self.nodes[node].disk.weather = DiskWeather::calm();
        self.network.bad_links[node] = BadLinks::default();
        for answer in self.nodes[node].hung_reads.take().unwrap_or_default() {
            self.schedule(0, answer);
        }
    }
}
