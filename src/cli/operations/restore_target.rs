//! What `restore` requires of a cluster before its first write.

use std::time::Duration;

use coterie_client::Client;
use coterie_node::backup::compare::{Holds, compare};
use coterie_node::backup::lineage::Relation;
use coterie_node::backup::restore_marker::Mark;
use coterie_node::backup::restore_target::Restore;
use coterie_node::backup::{Backup, BackupEntry, KeySpace};
use coterie_proto::StatusResponse;

use super::backup::wait_for_hints;
use super::backup_flaws::Accepted;
use crate::support::exit::{Coded, Exit};
use crate::support::term;
use crate::support::term::ProgressMeter;

/// Without a flag, a restore goes into a new cluster, or resumes there. Anywhere else it could bring back deleted keys,
/// which a scan does not show. So `relation` rules out the backup's own cluster, and `mark`, the state of the key that
/// a restore writes first and deletes last, rules out a finished restore.
pub(crate) async fn require_new(
    restore: &Restore,
    backup: &Backup,
    status: &StatusResponse,
    relation: Relation,
    mark: Mark,
) -> anyhow::Result<()> {
    let progress = ProgressMeter::start("checking the cluster", Some(status.partitions.into()), "");
    let show = |done: u32| progress.show(done.into(), "partitions");
    let holds = compare(restore, status.partitions.try_into()?, backup, show).await;
    progress.finish();
    // `Holds` says whether the cluster has none of the selected data, some of it, or data that the backup lacks.
    let problem = match (holds?, relation, mark) {
        (Holds::Other(entry), ..) => return Err(other_data(status, &entry)),
        (_, Relation::Same, _) => "the backup was taken from this cluster, so a restore would",
        (_, Relation::Unknown, _) => {
            "the backup may be from this cluster before its members changed, so a restore could"
        }
        (_, Relation::Other, Mark::Unfinished)
        | (Holds::Nothing, Relation::Other, Mark::Absent) => {
            return Ok(());
        }
        // The marker's tombstone may have been collected, so selected data without a marker counts as finished.
        (_, Relation::Other, Mark::Finished) | (Holds::Selected, Relation::Other, Mark::Absent) => {
            "this backup, or a part of it, has already been restored into the cluster, so another \
             restore could"
        }
    };
    anyhow::bail!(
        "{problem} bring back keys that were deleted since; nothing was written. Restore into a \
         new cluster, or use --missing-only or --overwrite"
    )
}

/// A key that looks missing may have a write that is still in a hint, which the restored value would hide.
pub(crate) async fn require_delivered_hints(
    client: &Client,
    patience: Duration,
    accepted: Accepted,
) -> anyhow::Result<()> {
    let pending = wait_for_hints(client, patience).await?;
    let Some(causes) = pending.causes() else { return Ok(()) };
    // `hides_writes` means that so many replicas await hints that a quorum read can miss an acknowledged write. With
    // fewer, only writes that no majority has stored are at risk, so a warning is enough.
    if pending.hides_writes && !accepted.accept_loss {
        let message = format!(
            "{causes}, so a restored value could hide an acknowledged write; nothing was written. \
             Try again once the cluster is healthy, or add --accept-loss"
        );
        return Err(Coded::error(Exit::Degraded, message));
    }
    term::note(format_args!(
        "warning: {causes}; a write that a majority lacks can later replace a restored value, or conflict \
         with it. To find conflicts, repeat this with --dry-run once the cluster is healthy"
    ));
    Ok(())
}

fn other_data(status: &StatusResponse, entry: &BackupEntry) -> anyhow::Error {
    let noun = if entry.space == KeySpace::Registers { "the register " } else { "" };
    let database = match entry.database() {
        0 => String::new(),
        database => format!(" in database {database}"),
    };
    anyhow::anyhow!(
        "the cluster {} holds data that is not in this backup, such as the value of \
         {noun}`{}`{database}; nothing was written. Restore into an empty cluster, use \
         --missing-only to add the keys that it lacks, or use --overwrite to replace the keys that \
         are in the backup",
        status.cluster_name,
        entry.name().escape_ascii(),
    )
}
