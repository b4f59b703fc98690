//! Takes a backup during each fault, while the load goes on. `restore` restores them after the run.
//!
//! Every other backup starts with its fault, and meets a cluster that has yet to fail over. The rest
//! start earlier, so that the fault strikes in the middle of their scan.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::caller::Nodes;
use crate::carts::Load;
use crate::history::backups::Backup;
use crate::history::transfers::TransferEvent;
use crate::history::{Recorder, say};
use crate::target::BackupTool;

/// Each backup costs a restore after the run.
const BACKUPS_MAX: u32 = 8;

/// The client that takes the backups.
pub struct Operator {
    pub nodes: Arc<Nodes>,
    pub recorder: Arc<Recorder>,
    /// Speeds up the transfer clients.
    pub hurry_switch: Arc<AtomicBool>,
    /// The `coterie` binary.
    pub program: PathBuf,
    /// The directory of the run.
    pub dir: PathBuf,
}

impl Operator {
    /// `faults` announces when the next fault begins. The load can stop only once its sender is gone.
    pub fn start(self, faults: watch::Receiver<Instant>, seed: u64) -> Load {
        let mut load = Load::default();
        load.spawn(|_| self.run(faults, ChaCha8Rng::seed_from_u64(seed.rotate_left(32))));
        load
    }

    async fn run(self, mut faults: watch::Receiver<Instant>, mut random: ChaCha8Rng) {
        let mut shortest: Option<Duration> = None;
        for number in 1..=BACKUPS_MAX {
            // A slow backup can outlast the next fault, and the load.
            if faults.changed().await.is_err() || faults.has_changed().is_err() {
                return;
            }
            let fault_begins = *faults.borrow_and_update();
            let lead = shortest.filter(|_| number % 2 == 0).unwrap_or_default();
            let lead = lead.mul_f64(random.random());
            sleep_until(fault_begins.checked_sub(lead).unwrap_or(fault_begins)).await;
            let took = self.back_up(number).await;
            shortest = Some(shortest.map_or(took, |it| it.min(took)));
        }
    }

    /// Records the backup, and returns how long it took.
    async fn back_up(&self, number: u32) -> Duration {
        let tool = BackupTool::new(&self.program, &directory(&self.dir, number));
        let members = self.nodes.members();
        let addresses: Vec<&str> = members.iter().map(|&at| self.nodes.client(at).1).collect();
        self.hurry_switch.store(true, Relaxed);
        let began_us = self.recorder.now_us();
        let result = tool.run("backup", &addresses, self.nodes.credentials()).await;
        let ended_us = self.recorder.now_us();
        self.hurry_switch.store(false, Relaxed);
        let error = result.err().map(|error| format!("{error:#}"));
        let took = Duration::from_micros(ended_us - began_us);
        let outcome = if error.is_some() { "failed" } else { "finished" };
        say(ended_us, &format!("backup {number} {outcome} after {:.1} s", took.as_secs_f64()));
        self.recorder.record(&TransferEvent::Backup(Backup { number, began_us, ended_us, error }));
        took
    }
}

/// Holds a backup, and the cluster into which it is restored.
pub fn directory(run: &Path, number: u32) -> PathBuf {
    run.join(format!("backup-{number}"))
}
