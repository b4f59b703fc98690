//! Backup and restore beside export and import: their rates, and their memory as the data grows.

use coterie_client::Client;

use super::lab::{self, Lab};
use crate::report::outcome::Bound::{AtLeast, AtMost};
use crate::report::summary::median;

/// Export and backup take seconds, so each figure is the median of this many interleaved runs.
const READ_RUNS: usize = 3;

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let [_, small_backup, _, small_restore] = costs(lab, lab.rows.size.records / 10).await?;
    let [export, backup, import, restore] = costs(lab, lab.rows.size.records).await?;
    lab.judge("rate of backup ÷ export", export.0 / backup.0, AtLeast(0.5))?;
    lab.judge("rate of restore ÷ import", import.0 / restore.0, AtLeast(0.8))?;
    let growth = AtMost(1.25);
    lab.judge("memory of backup ÷ with a tenth", backup.1 / small_backup.1, growth)?;
    lab.judge("memory of restore ÷ with a tenth", restore.1 / small_restore.1, growth)
}

/// The seconds and peak MiB of export, backup, import and restore.
async fn costs(lab: &mut Lab<'_>, keys: usize) -> anyhow::Result<[(f64, f64); 4]> {
    let (system, shape) = (lab.system(), lab.rows.shape());
    let dir = lab.rows.data_set(&system.twin()).empty_dir()?;
    let path = |name: &str, run: usize| format!("{}/{name}-{run}.ndjson", dir.display());
    let (mut source, target) = lab.filled(&system, keys).await?;
    let mut runs =
        [("export", vec![]), ("backup", vec![]), ("import", vec![]), ("restore", vec![])];
    for run in 0..READ_RUNS {
        for (name, costs) in &mut runs[..2] {
            costs.push(lab::command(source.cluster(), &[name, &path(name, run)]).await?);
        }
    }
    drop(source);
    for ((name, costs), from) in runs[2..].iter_mut().zip(["export", "backup"]) {
        let (mut empty, _) = lab.start(&system, &shape).await?;
        costs.push(lab::command(empty.cluster(), &[name, &path(from, 0)]).await?);
        lab::ensure_loaded(&Client::builder().connect(&empty.addresses)?, target.data()).await?;
    }
    let mut medians = [(0.0, 0.0); 4];
    for ((name, costs), middle) in runs.into_iter().zip(&mut medians) {
        let (seconds, mib) = costs.into_iter().unzip();
        *middle = (median(seconds), median(mib));
        lab.report(
            &format!("{name} of {keys}"),
            format!("{:.2} s, {:.0} MiB", middle.0, middle.1),
        )?;
    }
    Ok(medians)
}
