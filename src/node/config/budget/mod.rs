//! Divides the node's memory, threads and open files. No other module sizes any of them.
//!
//! ```text
//!  memory limit, memory.budget ─▶ memory ─▶ threads ─▶ files
//!                       CPUs, runtime.threads ─┘         │
//!                         open files limit, cluster size ┘
//! ```
//!
//! The shares add up to no more than the limit, which `tests.rs` checks for a range of machines.

pub mod allocator;
mod files;
mod machine;
pub(super) mod memory;
#[cfg(test)]
mod tests;
mod threads;

use std::num::NonZero;

pub(crate) use self::files::{Files, TooFewFiles};
use self::machine::Machine;
pub(super) use self::memory::BUDGET_MIN;
pub use self::memory::Memory;
pub(crate) use self::memory::Shares;
pub(crate) use self::threads::Threads;
use super::cgroup::Available;
use super::settings::Config;

/// What each part of a node may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    pub memory: Shares,
    pub threads: Threads,
    pub files: Files,
}

impl Budget {
    /// The budget of a node with these settings in this process.
    pub(crate) fn of(settings: &Config) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self::on(Machine { memory: Available::here(), cpus, open_files: files::limit() }, settings)
    }

    /// Like [`Self::of`], for a node that is about to start. It first raises the soft limit on open
    /// files to the hard limit.
    pub fn claim(settings: &Config) -> Result<Self, TooFewFiles> {
        files::raise_limit();
        files::check(files::limit(), cluster_size(settings))?;
        Ok(Self::of(settings))
    }

    /// Logs the budget, and warns of settings that do not fit the machine.
    pub fn log(&self, settings: &Config) {
        tracing::debug!(budget = ?self, "divided memory, threads and open files");
        if let Some(limit) = Available::here().bytes() {
            let budget = settings.memory.budget.unwrap_or(BUDGET_MIN);
            if budget > limit {
                let in_effect = settings.memory.bytes();
                let message = "memory.budget exceeds the memory available to this process";
                tracing::warn!(budget, limit, in_effect, "{message}");
            }
        }
        let Shares { block_cache: cache, record_cache, .. } = self.memory;
        if cache < settings.storage.cache || record_cache < settings.storage.record_cache {
            tracing::warn!(
                cache,
                record_cache,
                "storage.cache and storage.record_cache were reduced to fit the memory available \
                 to this process"
            );
        }
    }

    fn on(machine: Machine, settings: &Config) -> Self {
        let shares = Shares::of(settings.memory.bytes_within(machine.memory));
        let threads = Threads::of(settings.runtime.threads, machine, &shares);
        let files = Files::of(machine.open_files, cluster_size(settings), &threads);
        let has_redis = settings.redis.addresses().iter().any(Option::is_some);
        Self {
            memory: shares.adjusted(&settings.storage, threads.bytes(), machine.memory.bytes()),
            threads,
            files: if has_redis { files.with_redis(machine.open_files) } else { files },
        }
    }
}

/// The size of the cluster, as far as the settings show it.
fn cluster_size(settings: &Config) -> usize {
    settings.bootstrap.founders.len().max(settings.bootstrap.seeds.len())
}
