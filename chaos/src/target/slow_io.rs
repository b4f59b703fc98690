//! Delays one node's fsyncs or blocks its reads, with a preloaded library. Needs a C compiler.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use super::command::run;
use super::local::Local;

/// The library of one cluster, and the file that switches it on.
#[derive(Debug)]
pub struct SlowIo {
    switch: PathBuf,
}

impl SlowIo {
    pub fn new(dir: &Path) -> Self {
        Self { switch: dir.join("slow-io") }
    }

    /// Loads the library at a node's next start. Without `fsync_ms`, it blocks reads instead.
    pub async fn install(
        &self,
        target: &mut Local,
        node: usize,
        fsync_ms: Option<u32>,
    ) -> anyhow::Result<()> {
        let switch = self.switch.to_string_lossy();
        let (source, library) = (format!("{switch}.c"), format!("{switch}.so"));
        fs::write(&source, include_str!("slow_io.c"))
            .with_context(|| format!("cannot write {source}"))?;
        let mode =
            fsync_ms.map_or_else(|| "-UFSYNC_MS".to_owned(), |ms| format!("-DFSYNC_MS={ms}"));
        run(&["cc", "-shared", "-fPIC", &mode, "-o", &library, &source]).await?;
        target.set_variable(node, "LD_PRELOAD", &library);
        target.set_variable(node, "CHAOS_IO_SWITCH", &switch);
        Ok(())
    }

    pub fn start(&self) -> anyhow::Result<()> {
        fs::write(&self.switch, "").context("cannot start the disk fault")
    }

    /// How many calls were delayed or blocked.
    ///
    /// # Errors
    /// If there were fewer than `least`.
    pub fn affected_calls(&self, least: u64) -> anyhow::Result<u64> {
        let calls = fs::metadata(&self.switch)?.len();
        ensure!(calls >= least, "only {calls} system calls were affected");
        Ok(calls)
    }

    pub fn stop(&self) -> anyhow::Result<()> {
        fs::remove_file(&self.switch).context("cannot end the disk fault")
    }
}
