//! Makes a power cut interrupt a sync on every node, with a preloaded library. Needs a C compiler.
//!
//! A sync takes a small part of a node's time, so few cuts would interrupt one by chance. Before a cut,
//! the syncs are therefore slow, and then they hang. A correct node acknowledges nothing more. A node that
//! acknowledges one sync early reports one more batch, which the cut then discards.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use super::command::run;

/// Under load, some node begins a sync within this time.
const SYNC_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(10);

/// The paths of the compiled `stall_syncs.c` and of its two switches.
#[derive(Debug)]
pub struct SyncStall {
    library: String,
    slow: String,
    hung: String,
}

impl SyncStall {
    /// Compiles the library in the run's directory.
    pub async fn build(dir: &Path) -> anyhow::Result<Self> {
        let [source, library, slow, hung] = ["c", "so", "slow", "hung"]
            .map(|ending| format!("{}/stall-syncs.{ending}", dir.display()));
        fs::write(&source, include_str!("stall_syncs.c"))?;
        run(&["cc", "-shared", "-fPIC", "-o", &library, &source]).await?;
        Ok(Self { library, slow, hung })
    }

    /// The variables that load the library into a node.
    pub fn variables(&self) -> [(&'static str, String); 3] {
        [
            ("LD_PRELOAD", self.library.clone()),
            ("CHAOS_SLOW_SYNCS", self.slow.clone()),
            ("CHAOS_HUNG_SYNCS", self.hung.clone()),
        ]
    }

    /// Slows the syncs down for `span`, and then holds them. Returns `span` after the first one hung.
    pub async fn begin(&self, span: Duration) -> anyhow::Result<()> {
        if span.is_zero() {
            return Ok(());
        }
        fs::write(&self.slow, "").context("cannot slow the syncs down")?;
        sleep(span).await;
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
        for switch in [&self.slow, &self.hung] {
            // It is absent unless the stall got that far.
            let _ = fs::remove_file(switch);
        }
    }
}
