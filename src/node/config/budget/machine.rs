//! The resources that a budget divides.

use crate::config::cgroup::Available;

/// What the system gives this process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Machine {
    pub memory: Available,
    pub cpus: usize,
    pub open_files: usize,
}
