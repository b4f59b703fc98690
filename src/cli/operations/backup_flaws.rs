//! The flags that accept a backup which is not whole, and the refusal without them.

use std::path::Path;

use clap::Args;
use coterie_node::backup::flaws::Flaws;

use crate::support::exit::{Coded, Exit};

/// The flaws of a backup that the user accepts.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Accepted {
    /// Accept a backup that may hold half of a transaction
    #[arg(long)]
    allow_torn: bool,
    /// Accept that acknowledged writes may be missing, and that deleted keys may return
    #[arg(long)]
    pub(crate) accept_loss: bool,
}

impl Accepted {
    /// Fails if the backup in `dir` has a flaw that no flag accepts. `outcome` tells what the command has done.
    pub(crate) fn check(self, dir: &Path, flaws: &Flaws, outcome: &str) -> anyhow::Result<()> {
        self.check_part(dir, flaws, flaws.is_torn(), outcome)
    }

    /// The same for a part of the backup. A part that is not torn may still lack writes.
    pub(crate) fn check_part(
        self,
        dir: &Path,
        flaws: &Flaws,
        is_torn: bool,
        outcome: &str,
    ) -> anyhow::Result<()> {
        let (problem, flags) =
            match (is_torn && !self.allow_torn, flaws.is_incomplete() && !self.accept_loss) {
                (false, false) => return Ok(()),
                (true, false) => ("hold half of a transaction", "--allow-torn"),
                (false, true) => ("lack acknowledged writes and deletes", "--accept-loss"),
                (true, true) => (
                    "hold half of a transaction, and lack acknowledged writes and deletes",
                    "--allow-torn and --accept-loss",
                ),
            };
        let dir = dir.display();
        let message =
            format!("the backup {dir} may {problem}; {outcome}. To accept that, add {flags}");
        Err(Coded::error(Exit::NotWhole, message))
    }
}
