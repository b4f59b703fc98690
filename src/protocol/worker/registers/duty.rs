//! Duties: the loads and stores of single registers that a turn needs. Each runs as a batch without requests.

use std::collections::BTreeMap;

use coterie_base::{RoundNumber, TraceContext};

use crate::model::register::{RegisterKey, RegisterState};
use crate::model::{ClockBase, Record};
use crate::ring::zones::MinZones;

#[derive(Debug)]
pub enum Duty {
    Load(Load),
    /// A quorum must accept the record. If it has a new TTL, this includes the clock that computed the expiry.
    Store(Record, Option<ClockBase>),
}

/// Reads a register, judges its expiry, and makes its state final.
#[derive(Debug)]
pub struct Load {
    /// Whether the turn may change something.
    pub writes: bool,
    /// In a replay, the journal's entry. It is one more candidate for the base.
    pub entry: Option<RegisterState>,
    /// The largest local record that it may load.
    pub bytes_max: usize,
}

/// How a duty has ended. A loaded state is final once its batch is won.
#[derive(Debug)]
pub enum Done {
    Stored,
    Loaded(RegisterState),
    /// The load has found a record of this size, and has not kept it.
    Oversized(usize),
}

/// What all duties of a turn share.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The lowest GC round that the turn's states derive from.
    pub gc_round: RoundNumber,
    pub min_zones: MinZones,
    pub trace: Option<TraceContext>,
}

/// The duties that a turn waits for.
#[derive(Debug, Default)]
pub struct Duties {
    /// Not started yet. A duty waits for the running batch of its key.
    due: BTreeMap<RegisterKey, Duty>,
    running: usize,
}

impl Duties {
    pub fn is_empty(&self) -> bool {
        self.due.is_empty() && self.running == 0
    }

    pub fn add(&mut self, key: RegisterKey, duty: Duty) {
        self.due.insert(key, duty);
    }

    pub fn due_keys(&self) -> Vec<RegisterKey> {
        self.due.keys().cloned().collect()
    }

    /// The caller must run it, and then call [`Self::on_done`].
    pub fn start(&mut self, key: &RegisterKey) -> Option<Duty> {
        self.due.remove(key).inspect(|_| self.running += 1)
    }

    pub fn on_done(&mut self) {
        self.running -= 1;
    }
}
