//! Disks that lose, damage, delay and refuse what is written to them, under real nodes.
//!
//! | | |
//! |---|---|
//! | `power` | the layer under a node that forgets what was not synced, and the power cut |
//! | `cuts` | power cuts of all nodes at once, and that the layer bites |
//! | `slow` | disks that are slow, full, or fail; clocks that jump |
//! | `hung_reads` | a disk that stops answering reads |
//! | `clocks` | expiry through a node whose wall clock is wrong |
//! | `flips` | one bit of each kind of file is wrong, or the file is cut short |
//!
//! The layer is loaded with `LD_PRELOAD`, so the tests that use it run only on Linux.

#[cfg(target_os = "linux")]
mod clocks;
#[cfg(target_os = "linux")]
mod cuts;
#[cfg(target_os = "linux")]
mod export;
mod flips;
mod hung_reads;
#[cfg(target_os = "linux")]
mod power;
#[cfg(target_os = "linux")]
mod slow;
