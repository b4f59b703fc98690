//! Makes a power cut interrupt a sync on every node, with a preloaded library. Needs a C compiler.
//!
//! A sync takes a small part of a node's time, so few cuts would interrupt one by chance. Before a cut,
//! the syncs therefore hang. A correct node acknowledges nothing more. A node that acknowledges one sync
//! early reports one more batch, which the cut then discards.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use super::command::run;

/// A write makes some node begin a sync within this time.
const SYNC_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(10);

/// The paths of the compiled `stall_syncs.c` and of its switch.
#[derive(Debug)]
pub struct SyncStall {
    library: String,
    hung: String,
}

impl SyncStall {
    /// Compiles the library in the run's directory.
    pub async fn build(dir: &Path) -> anyhow::Result<Self> {
        let [source, library, hung] =
            ["c", "so", "hung"].map(|ending| format!("{}/stall-syncs.{ending}", dir.display()));
        fs::write(&source, include_str!("stall_syncs.c"))?;
        run(&["cc", "-shared", "-fPIC", "-o", &library, &source]).await?;
        Ok(Self { library, hung })
    }

    /// The variables that load the library into a node.
    pub fn variables(&self) -> [(&'static str, String); 2] {
        [("LD_PRELOAD", self.library.clone()), ("CHAOS_HUNG_SYNCS", self.hung.clone())]
    }

    /// Holds every sync from its first poll on. Returns `span` after the first one hung.
    pub async fn begin(&self, span: Duration) -> anyhow::Result<()> {
        if span.is_zero() {
            return Ok(());
        }
        fs::write(&self.hung, "").context("cannot hold the syncs")?;
        let until = Instant::now() + SYNC_WITHIN;
        while fs::metadata(&self.hung)?.len() == 0 {
            ensure!(Instant::now() < until, "no node began a sync within {SYNC_WITHIN:?}");
            sleep(POLL_EVERY).await;
        }
        sleep(span).await;
        Ok(())
    }

    /// Lets syncs run again.
    pub fn end(&self) {
        // The switch is absent if the syncs were not held.
        let _ = fs::remove_file(&self.hung);
    }
}
