//! The state of a run.

use coterie_base::{SmallMap, SmallSet};
use rand::rngs::ChaCha8Rng;

use crate::model::clock::{SECOND, Time};
use crate::world::state::World;

/// The nodes that a run can start.
pub(super) const HOSTS: usize = 24;
pub(super) const HEAL_AFTER: Time = 6 * SECOND;

/// The world, and what people know of it.
pub(super) struct Cluster {
    pub world: World,
    pub rng: ChaCha8Rng,
    pub hosts: Hosts,
    pub watch: Watch,
}

/// The machines.
#[derive(Default)]
pub(super) struct Hosts {
    /// How many have been set up.
    pub used: usize,
    /// Those that are being repaired. The operator cannot start them, but they may return.
    pub away: SmallSet<usize>,
    /// Those whose disks are destroyed or rolled back.
    pub lost: SmallSet<usize>,
}

/// What the checks of membership remember.
#[derive(Default)]
pub(super) struct Watch {
    pub last_look: Time,
    /// For how long healing could have replaced each member that is down.
    pub exposed: SmallMap<usize, Time>,
    /// The members that healing had taken out at the last look.
    pub out: SmallSet<usize>,
    /// Since when each node has served although it is no member.
    pub strays: SmallMap<usize, Time>,
}

impl Cluster {
    /// Lets time pass, as the nodes count it. The checks that hold at all times run every half second.
    pub(super) fn run(&mut self, time: Time) -> Result<(), String> {
        let end = self.world.time + self.world.paced(time);
        while self.world.time < end {
            let until = end.min(self.world.time + self.world.paced(SECOND / 2));
            while self.world.next(until).is_some() {}
            self.check_delay()?;
            self.check_strays()?;
        }
        Ok(())
    }

    pub(super) fn say(&mut self, line: impl FnOnce() -> String) {
        self.world.trace.say(self.world.time, None, line);
    }
}
