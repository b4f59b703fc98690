//! A backup under load, during which a node is killed.

use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::time::{Instant, sleep, sleep_until};

use super::Director;
use crate::target::Target;

/// The workloads write little. With this much filler, a backup creates its first data file while most of
/// the scan is still ahead.
const FILLER_KEYS: usize = 128;
const FILLER_BYTES: usize = 32 << 10;
/// The backup of a short run takes a fraction of a second, and the kill must fall within it.
const POLL_EVERY: Duration = Duration::from_millis(1);

impl<T: Target> Director<'_, T> {
    /// Kills `node` once the backup writes data. It stays down until the backup has finished.
    pub(super) async fn hold_backup(
        &mut self,
        node: usize,
        until: Instant,
    ) -> anyhow::Result<String> {
        self.has_backed_up = true;
        let (tool, nodes) = (self.target.backup_tool()?, self.nodes.clone());
        for number in 0..FILLER_KEYS {
            let written =
                nodes.client(node).0.set(format!("filler/{number}"), vec![0; FILLER_BYTES]);
            written.await.context("cannot write filler for the backup")?;
        }
        let began = Instant::now();
        // The first address is that of the node that will be killed.
        let mut members = nodes.members();
        members.sort_by_key(|member| *member != node);
        let addresses: Vec<&str> = members.iter().map(|&at| nodes.client(at).1).collect();
        let mut backup = std::pin::pin!(tool.run("backup", &addresses, nodes.credentials()));
        let started = async {
            while !tool.has_started() {
                sleep(POLL_EVERY).await;
            }
        };
        tokio::select! {
            () = started => {}
            finished = &mut backup => {
                finished.map_err(|error| anyhow::Error::msg(self.violated(format!("{error:#}"))))?;
                bail!("the backup finished before a node could be killed");
            }
        }
        let killed = self.target.kill(&[node]).await?;
        if tool.has_finished() {
            bail!("the backup finished before {} was killed", nodes.name(node));
        }
        if let Err(error) = backup.await {
            bail!(self.violated(format!("{error:#}")));
        }
        let took = began.elapsed().as_secs_f64();
        sleep_until(until).await;
        Ok(format!("{killed} during the backup, which finished after {took:.1} s"))
    }
}
