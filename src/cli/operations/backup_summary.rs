//! The JSON description of a backup, which several commands print.

use coterie_node::backup::flaws::Flaws;
use coterie_node::backup::manifest::Totals;
use coterie_node::backup::{Manifest, Method};
use serde::Serialize;

/// A backup, as `-o json` describes it.
#[derive(Serialize)]
pub(crate) struct Summary<'a> {
    id: &'a str,
    format: u32,
    method: Method,
    cluster_name: &'a str,
    cluster_id: &'a str,
    began_ms: u64,
    finished_ms: u64,
    #[serde(flatten)]
    totals: Totals,
    stored_bytes: u64,
    files: usize,
    partitions: u16,
    /// Whether it is finished, and neither torn nor incomplete.
    whole: bool,
    /// Whether it may hold half of a transaction.
    torn: bool,
    /// Whether every partition was read from a majority of its replicas.
    complete: bool,
    minority_partitions: &'a [u16],
    missing_partitions: &'a [u16],
    changed_groups: &'a [String],
    warnings: Vec<String>,
}

impl<'a> Summary<'a> {
    pub(crate) fn of(manifest: &'a Manifest) -> Self {
        let Manifest { source, incomplete, .. } = manifest;
        let flaws = Flaws::of(manifest);
        Self {
            id: &manifest.id,
            format: manifest.format,
            method: source.method,
            cluster_name: &source.cluster_name,
            cluster_id: &source.cluster_id,
            began_ms: manifest.began_ms,
            finished_ms: manifest.finished_ms,
            totals: manifest.totals,
            stored_bytes: manifest.stored_bytes(),
            files: manifest.files.len(),
            partitions: source.partitions,
            whole: manifest.finished_ms > 0 && flaws.is_whole(),
            torn: flaws.is_torn(),
            complete: incomplete.minority.is_empty() && incomplete.missing.is_empty(),
            minority_partitions: &incomplete.minority,
            missing_partitions: &incomplete.missing,
            changed_groups: &manifest.changed_groups,
            warnings: manifest.all_warnings(),
        }
    }
}
