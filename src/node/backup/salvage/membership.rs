//! Combines what the directories know of their cluster, and decides which of them count as replicas.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::bail;
use coterie_base::{NodeName, Partition};
use coterie_protocol::control::StoredCluster;
use coterie_protocol::ring::Placement;

use super::source::Source;

pub(super) struct Membership {
    /// The description with the longest membership log. `None` if no directory has one.
    pub(super) cluster: Option<StoredCluster>,
    pub(super) partitions: u16,
    /// The placement versions that may have been the oldest live one when the cluster stopped. Only
    /// that one is sure to have received every write, so a partition needs a majority in each.
    versions: Vec<Arc<Placement>>,
    /// For each source, the member whose replicas it holds, or why it does not count as one.
    pub(super) standings: Vec<Result<NodeName, String>>,
}

/// The sources that [`select`] has dropped.
#[derive(Default)]
pub(super) struct Dropped {
    pub(super) warnings: Vec<String>,
    /// A quarantined engine is among them, or may be of another cluster. Any partition may lack its data.
    pub(super) has_quarantined: bool,
}

/// Keeps the sources of one cluster that have something to add.
///
/// # Errors
/// If the directories may belong to different clusters, or none is left.
pub(super) fn select(sources: &mut Vec<Source>) -> anyhow::Result<Dropped> {
    let mut dropped = Dropped::default();
    let chosen = choose_cluster(sources);
    let clusters = sources.iter().filter_map(|source| source.cluster.as_ref());
    let known_ids: Vec<_> =
        clusters.flat_map(|it| it.ids.values().chain(&it.fenced)).copied().collect();
    let mut foreign = Vec::new();
    for source in std::mem::take(sources) {
        let path = source.store.path.display();
        let is_quarantined = source.store.is_quarantined;
        let is_known = source.store.node.as_ref().is_some_and(|(id, _)| known_ids.contains(id));
        match (&source.cluster, &chosen) {
            (Some(own), Some(chosen)) if own.fingerprint != chosen.cluster.fingerprint => {
                if is_quarantined {
                    foreign.push(path.to_string());
                } else if chosen.is_quarantined {
                    dropped.warnings.push(format!(
                        "{path}: its current engine is empty and belongs to another cluster, so \
                         the quarantined data is salvaged instead"
                    ));
                } else {
                    bail!(
                        "{} and {path} belong to different clusters ({} and {}): salvage each \
                         cluster separately",
                        chosen.path.display(),
                        describe(&chosen.cluster),
                        describe(own),
                    );
                }
            }
            (None, _) if !source.has_data() => {
                let problems = source.store.problems.iter().map(|it| format!("; {it}"));
                let problems: String = problems.collect();
                dropped
                    .warnings
                    .push(format!("{path} was skipped: it has no readable data{problems}"));
                dropped.has_quarantined |= is_quarantined;
            }
            (None, Some(chosen)) if !is_known && !is_quarantined => bail!(
                "cannot tell whether {path} belongs to the same cluster as {}, because its \
                 metadata is damaged: salvage it separately",
                chosen.path.display(),
            ),
            (None, Some(_)) if is_quarantined => {
                dropped.warnings.push(format!(
                    "{path} was merged, but its membership is unreadable, so it may be the only \
                     copy of an earlier cluster"
                ));
                dropped.has_quarantined = true;
                sources.push(source);
            }
            _ => sources.push(source),
        }
    }
    if !foreign.is_empty() {
        dropped.has_quarantined = true;
        dropped.warnings.push(format!(
            "quarantined engines of another cluster were skipped. They may hold the only copy of \
             its data, so keep them, and save it with `coterie salvage {} --to DIR --accept-loss`",
            foreign.join(" ")
        ));
    }
    if sources.is_empty() {
        bail!("there is nothing to salvage: {}", dropped.warnings.join("; "));
    }
    Ok(dropped)
}

/// The cluster to salvage, and a source that has it.
struct Chosen {
    cluster: StoredCluster,
    path: PathBuf,
    is_quarantined: bool,
}

/// That of the current engines, unless only quarantined ones have data. Earlier releases bootstrapped
/// an empty cluster once every node had quarantined its engine.
fn choose_cluster(sources: &[Source]) -> Option<Chosen> {
    let is_emptied = !sources.iter().any(|it| !it.store.is_quarantined && it.has_data());
    let rank = |source: &&Source| match source.store.is_quarantined {
        true if is_emptied && source.has_data() => 0,
        false => 1,
        true => 2,
    };
    let source = sources.iter().filter(|it| it.cluster.is_some()).min_by_key(rank)?;
    Some(Chosen {
        cluster: source.cluster.clone()?,
        path: source.store.path.clone(),
        is_quarantined: source.store.is_quarantined,
    })
}

impl Membership {
    /// Combines sources that [`select`] has accepted.
    pub(super) fn new(sources: &[Source]) -> Self {
        let clusters = || sources.iter().filter_map(|source| source.cluster.as_ref());
        let cluster = clusters().max_by_key(|cluster| cluster.admissions).cloned();
        let partitions = match &cluster {
            Some(cluster) => cluster.partitions,
            None => {
                let largest = sources.iter().max_by_key(|source| source.store.last_commit);
                largest.map_or(1, Source::infer_partitions)
            }
        };
        let standings: Vec<_> =
            sources.iter().map(|source| standing(source, cluster.as_ref(), sources)).collect();
        let number = |version: &Arc<Placement>| version.tag.number;
        let newest =
            clusters().max_by_key(|it| (it.versions.first().map(number), it.versions.len()));
        let mut versions = newest.map_or_default(|cluster| cluster.versions.clone());
        // A version cannot have retired unless each of its members had started to read a later one.
        let holds_back = |version: &Arc<Placement>| {
            sources.iter().zip(&standings).any(|(source, standing)| {
                standing.as_ref().is_ok_and(|name| version.member(name).is_some())
                    && source.store.problems.is_empty()
                    && source.cluster.as_ref().is_some_and(|it| it.read_version <= number(version))
            })
        };
        // The versions ascend. None after one that cannot have retired can have been the oldest live one.
        if let Some(last) = versions.iter().position(holds_back) {
            versions.truncate(last + 1);
        }
        Self { cluster, partitions, versions, standings }
    }

    /// The replicas of a partition in each placement version that matters.
    pub(super) fn replicas(&self, partition: Partition) -> Vec<Vec<&NodeName>> {
        let names = self.versions.iter().map(|version| {
            let replicas = version.replicas(partition).iter();
            replicas.map(|&member| &version.members[usize::from(member)].name).collect()
        });
        names.collect()
    }
}

fn standing(
    source: &Source,
    cluster: Option<&StoredCluster>,
    sources: &[Source],
) -> Result<NodeName, String> {
    if source.store.is_quarantined {
        return Err("the node had quarantined this engine".to_owned());
    }
    let (id, name) = source.store.node.as_ref().ok_or("its node is unknown")?;
    let cluster = cluster.ok_or("the cluster's membership is unreadable")?;
    if cluster.fenced.contains(id) {
        return Err("its node ID was replaced or removed".to_owned());
    }
    if cluster.ids.get(name) != Some(id) {
        return Err("its node had not been admitted to the cluster".to_owned());
    }
    // Members remember each other's commit numbers. A higher one than the disk has shows that it was rolled back.
    let remembers_more = |other: &&Source| {
        let heard = other.cluster.as_ref().and_then(|cluster| cluster.commits.get(id));
        heard.is_some_and(|heard| *heard > source.store.last_commit)
    };
    match sources.iter().find(remembers_more) {
        Some(other) => Err(format!(
            "it lacks later writes of {name} that {} knows of",
            other.store.path.display()
        )),
        None => Ok(name.clone()),
    }
}

fn describe(cluster: &StoredCluster) -> String {
    format!("`{}` with fingerprint {:032x}", cluster.name, cluster.fingerprint)
}
