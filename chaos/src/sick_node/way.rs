//! The ways in which a node is sick: how each is injected, confirmed and healed.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use tokio::time::{Instant, sleep, sleep_until};

use crate::fault::Fault;
use crate::nemesis::{Watch, reported_skew};
use crate::scenario::Network;
use crate::target::{Local, SlowIo, Target as _};

/// The sick node. The nodes before it are sound.
pub const SICK: usize = 2;
pub const SICK_NAME: &str = "node-2";
/// Shorter than the default replica timeout, so that no timeout reveals the stutter.
const STUTTER_PAUSE: Duration = Duration::from_millis(200);
const STUTTER_RUN: Duration = Duration::from_millis(300);
/// Background work alone could account for fewer delayed or blocked system calls.
const AFFECTED_CALLS_MIN: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Way {
    /// SIGKILL. This is the baseline, so naming it adds a row to the control
    Dead,
    /// Every fsync takes 2 s longer
    #[value(name = "fsync-2s")]
    Fsync2s,
    /// Every fsync takes 100 ms longer
    #[value(name = "fsync-100ms")]
    Fsync100ms,
    /// The node's caches are cold, and no disk read returns
    HungReads,
    /// 10% of the packets to and from its peers are lost
    LossyLink,
    /// Packets to and from its peers take 50 ms longer
    SlowLink,
    /// SIGSTOP
    Frozen,
    /// The process is stopped for 200 ms of every 500 ms
    Stutter,
    /// The clock steps forward by an hour
    ClockAhead,
    /// The clock steps back by an hour
    ClockBehind,
    /// The disk has 8 MiB left
    FullDisk,
}

/// A way's mechanism and parameters.
#[derive(Debug)]
pub enum Sickness {
    Dead,
    SlowFsync(SlowIo, u32),
    HungReads(SlowIo),
    Link(Network),
    Frozen,
    Stutter,
    Clock(i64),
    FullDisk,
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().expect("no way is hidden").get_name())
    }
}

impl Sickness {
    pub fn new(way: Way, dir: &Path) -> Self {
        let sound = Network::default();
        match way {
            Way::Dead => Self::Dead,
            Way::Fsync2s => Self::SlowFsync(SlowIo::new(dir), 2000),
            Way::Fsync100ms => Self::SlowFsync(SlowIo::new(dir), 100),
            Way::HungReads => Self::HungReads(SlowIo::new(dir)),
            Way::LossyLink => Self::Link(Network { loss_percent: 10.0, ..sound }),
            Way::SlowLink => Self::Link(Network { delay: Duration::from_millis(50), ..sound }),
            Way::Frozen => Self::Frozen,
            Way::Stutter => Self::Stutter,
            Way::ClockAhead => Self::Clock(3600),
            Way::ClockBehind => Self::Clock(-3600),
            Way::FullDisk => Self::FullDisk,
        }
    }

    /// Runs before the nodes start.
    pub async fn prepare(&self, target: &mut Local) -> anyhow::Result<()> {
        match self {
            Self::SlowFsync(io, ms) => io.install(target, SICK, Some(*ms)).await,
            Self::HungReads(io) => {
                // With any delay, even zero, the node treats the page cache as cold.
                target.set_variable(SICK, "COTERIE_READ_DELAY", "0ms");
                // Takeovers and the first scrub would otherwise load every block of so little data.
                target.set_variable(SICK, "COTERIE__STORAGE__CACHE", "64KiB");
                io.install(target, SICK, None).await
            }
            Self::Clock(_) => target.offers(Fault::ClockJump).map_err(anyhow::Error::msg),
            Self::FullDisk => target.offers(Fault::FullDisk).map_err(anyhow::Error::msg),
            Self::Dead | Self::Link(_) | Self::Frozen | Self::Stutter => Ok(()),
        }
    }

    /// Makes the node sick. At `until`, it returns the evidence that the fault took effect.
    pub async fn hold(
        &self,
        target: &mut Local,
        watch: &Watch,
        until: Instant,
    ) -> anyhow::Result<String> {
        match self {
            Self::Dead => {
                let seen = target.kill(&[SICK]).await?;
                sleep_until(until).await;
                Ok(seen)
            }
            Self::SlowFsync(io, ms) => {
                io.start()?;
                sleep_until(until).await;
                Ok(format!("{} fsyncs took {ms} ms longer", io.affected_calls(AFFECTED_CALLS_MIN)?))
            }
            Self::HungReads(io) => {
                io.start()?;
                sleep_until(until).await;
                Ok(format!("{} threads hung in a read", io.affected_calls(AFFECTED_CALLS_MIN)?))
            }
            Self::Link(network) => {
                target.divert_links(SICK).await?;
                target.shape(Some(*network)).await?;
                sleep_until(until).await;
                target.shaped(*network).await
            }
            Self::Frozen => {
                let seen = target.pause(SICK).await?;
                let silent = watch.is_silent_until(SICK, until).await?;
                Ok(format!("{seen}, and did not respond for {silent:.1?}"))
            }
            Self::Stutter => {
                let mut pauses = 0;
                while Instant::now() < until {
                    target.pause(SICK).await?;
                    sleep(STUTTER_PAUSE).await;
                    target.resume(SICK).await?;
                    sleep(STUTTER_RUN).await;
                    pauses += 1;
                }
                Ok(format!("the kernel reported the process as stopped {pauses} times"))
            }
            Self::Clock(ahead_s) => {
                target.set_clock(SICK, *ahead_s).await?;
                sleep_until(until).await;
                let skew = reported_skew(&target.admin_address(SICK)?, None, *ahead_s).await;
                skew.context("the node reports no clock skew")
            }
            Self::FullDisk => {
                let seen = target.fill(SICK).await?;
                sleep_until(until).await;
                let status = watch.status(SICK).await?;
                ensure!(!status.ready, "{seen}, but the node is still ready");
                Ok(format!("{seen}; the node says: {}", status.not_ready_because))
            }
        }
    }

    pub async fn heal(&self, target: &mut Local) -> anyhow::Result<()> {
        match self {
            Self::Dead => target.start(SICK).await,
            Self::SlowFsync(io, _) | Self::HungReads(io) => io.stop(),
            Self::Link(_) => target.shape(None).await,
            Self::Frozen | Self::Stutter => target.resume(SICK).await,
            Self::Clock(_) => target.set_clock(SICK, 0).await,
            Self::FullDisk => target.unfill(SICK).await,
        }
    }
}
