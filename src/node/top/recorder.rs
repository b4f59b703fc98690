//! The records that all workers and ports of a node share. They stay in memory.

use std::time::Instant;

use super::sizes::Sizes;
use super::slow::SlowLog;
use crate::health::top::traffic::Traffic;

pub(crate) struct Recorder {
    pub(crate) traffic: Traffic,
    pub(crate) sizes: Sizes,
    pub(crate) slow: SlowLog,
}

impl Recorder {
    pub(crate) fn new() -> Self {
        let traffic = Traffic::new(Instant::now());
        Self { traffic, sizes: Sizes::new(), slow: SlowLog::default() }
    }
}
