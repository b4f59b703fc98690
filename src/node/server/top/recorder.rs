//! The records that all workers and ports of a node share. They stay in memory.

use std::sync::Arc;
use std::time::Instant;

use coterie_health::top::slow_log::SlowLog;
use coterie_health::top::traffic::Traffic;

use super::sizes::Sizes;

pub(crate) struct Recorder {
    pub(crate) traffic: Traffic,
    pub(crate) sizes: Sizes,
    pub(crate) slow: Arc<SlowLog>,
}

impl Recorder {
    pub(crate) fn new() -> Self {
        let traffic = Traffic::new(Instant::now());
        Self { traffic, sizes: Sizes::new(), slow: Arc::<SlowLog>::default() }
    }
}
