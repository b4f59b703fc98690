//! Recovers a quarantined engine at startup, once the operator has accepted the loss, and reports
//! what is missing.
//!
//! After a loss, a node quarantines its engine and *waits* under a new node ID to be rebuilt. With
//! `recovery.accept_rollback`, it takes what is readable from that engine instead. The *control entries* are the
//! control core's durable state, such as the membership.

use std::path::Path;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use coterie_base::text::{count, some_of};
use coterie_base::{Boot, CommitNumber, Generation, Key, NodeId, Partition, SmallSet};
use coterie_protocol::control;
use coterie_protocol::control::{
    Control, ControlError, Identity, META_PREFIX, Recovered, StoredCluster, Traces,
};
use coterie_protocol::model::register::belongs_to;
use coterie_protocol::stored::partition_key;
use coterie_store as store;
use coterie_store::{
    DataDirectory, Flag, OfflineStore, Opened, Recovery, Resources, Space, Store as _, StoreOptions,
};

use crate::config::Config;
use crate::gossip::SystemClock;

/// How much of the records is checked against the configured number of partitions.
const SAMPLE_BYTES: usize = 16 << 20;

type Entries = Vec<(Bytes, Bytes)>;

/// A quarantined engine that may be recovered.
struct Source {
    store: OfflineStore,
    control: Entries,
}

/// What can be read of a range of a source's entries.
#[derive(Default)]
struct Survey {
    entries: u64,
    has_unreadable_blocks: bool,
}

/// Makes a waiting directory a rolled-back copy of its former disk, with everything that is readable.
/// `current` are its control entries. It must be opened again afterwards.
pub(super) fn recover(
    settings: &Config,
    opened: Opened,
    current: &[(Bytes, Bytes)],
    options: &StoreOptions,
    resources: Resources,
) -> anyhow::Result<()> {
    // A current engine with data is never replaced. That data has survived the loss of the membership, or an earlier
    // start has recovered it.
    for space in [Space::Records, Space::Hints] {
        if !opened.store.scan(space, b"", b"", 1)?.entries.is_empty() {
            return Ok(());
        }
    }
    let source = choose_source(settings, current)?;
    let survey = source.as_ref().map(|source| Survey::of(&source.store, Space::Records, b""));
    let survey = survey.unwrap_or_default();
    let node = Recovered {
        name: &settings.node.name,
        waiting: opened.directory.id(),
        id: NodeId(rand::random()),
        partitions: settings.control().partitions,
        now: SystemClock::start().now().wall,
    };
    let mut old = source.as_ref().map_or(&[][..], |source| &source.control);
    let former_id = source.as_ref().and_then(|source| source.store.former_id);
    // The source is outdated if the directory had another node ID between that quarantine and its last loss.
    let is_outdated = former_id.is_some_and(|id| Some(id) != control::predecessor(current));
    // The engine's control entries normally replace the current ones. They are dropped if the directory knows its
    // cluster from a later time, or if the control core cannot start from them.
    if is_outdated && control::knows_cluster(current) || !is_usable(settings, old, node.id)? {
        old = &[];
    }
    let recovery = Recovery {
        source: source.as_ref().map(|source| &source.store),
        has_intact_blocks: !survey.has_unreadable_blocks,
        control: control::recovered_entries(old, current, &node),
    };
    recovery.run(opened, options, resources).context("cannot recover the quarantined engine")?;
    match &source {
        Some(Source { store, .. }) => {
            let cluster =
                StoredCluster::read(old, None).or_else(|| StoredCluster::read(current, None));
            let mut problems = problems(store, &survey, cluster.as_ref(), node.partitions);
            if is_outdated {
                problems.push(
                    "it is from an earlier quarantine, and lacks every later write".to_owned(),
                );
            }
            report(store, &survey, &problems);
        }
        None => tracing::warn!(
            "recovered nothing, because the data directory has no readable engine. All of this \
             node's data is missing, unless other replicas have it"
        ),
    }
    Ok(())
}

/// Fails if a directory that has forgotten its cluster has records of a ring with another number of
/// partitions. A cluster that it bootstraps would not find them.
pub(super) fn check_partitions(
    settings: &Config,
    opened: &Opened,
    control: &[(Bytes, Bytes)],
) -> anyhow::Result<()> {
    if control::knows_cluster(control) {
        return Ok(());
    }
    let partitions = settings.control().partitions;
    for (stored, _) in opened.store.scan(Space::Records, b"", b"", SAMPLE_BYTES)?.entries {
        let Some((partition, key)) = stored.split_first_chunk() else { continue };
        let partition = Partition(u16::from_be_bytes(*partition));
        let Ok(key) = Key::new(stored.slice_ref(key)) else { continue };
        ensure!(
            belongs_to(&key, partition, partitions),
            "the recovered records are not from a cluster with {partitions} partitions: set \
             replication.partitions to the value that the cluster was bootstrapped with"
        );
    }
    Ok(())
}

/// What a data directory with the control entries `current` shows of its past, if it has one.
pub(super) fn traces_of_past(settings: &Config, current: &[(Bytes, Bytes)]) -> Option<Traces> {
    let directory = &settings.node.data;
    // With consent, the node joins any cluster.
    let needs_fingerprint = !control::knows_cluster(current) && !settings.recovery.rollback;
    DataDirectory::has_past(directory).then(|| Traces {
        was_resized: Flag::Resized.is_set(directory),
        fingerprint: if needs_fingerprint { former_cluster(directory) } else { None },
        has_older_format: DataDirectory::has_older_format(directory),
    })
}

/// The fingerprint in the newest quarantined engine whose membership is readable.
fn former_cluster(directory: &Path) -> Option<u128> {
    let engines = store::quarantined_engines(directory).unwrap_or_default();
    let mut entries = engines.iter().map(|engine| OfflineStore::read_meta(engine, META_PREFIX));
    control::own_fingerprint(&entries.find(|it| control::knows_cluster(it))?)
}

/// The newest quarantined engine that has data, or else the newest that knows the cluster.
fn choose_source(settings: &Config, current: &[(Bytes, Bytes)]) -> anyhow::Result<Option<Source>> {
    let mut without_data = None;
    let engines = store::quarantined_engines(&settings.node.data);
    for engine in engines.context("listing the data directory")? {
        tracing::info!("reading {} to recover it", engine.display());
        let store = OfflineStore::open_quarantined(&engine)?;
        let control: Entries = store.scan(Space::Meta, META_PREFIX).collect();
        // The engine of a removed node or of another cluster is never recovered.
        if !control::may_recover(&control, current) {
            continue;
        }
        let has_data =
            [Space::Records, Space::Hints].iter().any(|it| store.scan(*it, b"").next().is_some());
        if has_data {
            return Ok(Some(Source { store, control }));
        }
        if without_data.is_none() && control::knows_cluster(&control) {
            without_data = Some(Source { store, control });
        }
    }
    Ok(without_data)
}

/// Whether the control core can start from these entries. Damage may have taken some that it needs.
fn is_usable(settings: &Config, entries: &[(Bytes, Bytes)], id: NodeId) -> anyhow::Result<bool> {
    let identity = Identity {
        id,
        name: settings.node.name.clone(),
        generation: Generation(1),
        boot: Boot(0),
        recovered: CommitNumber(0),
    };
    let now = SystemClock::start().now();
    match Control::new(settings.control(), identity, entries.to_vec(), 0, now) {
        Ok(_) => Ok(true),
        Err(ControlError::Damaged(_)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl Survey {
    fn of(store: &OfflineStore, space: Space, prefix: &[u8]) -> Self {
        let mut scan = store.scan(space, prefix);
        let entries = scan.by_ref().count() as u64;
        Self { entries, has_unreadable_blocks: scan.has_skipped_blocks() }
    }
}

/// Why writes may be missing. `configured` is the number of partitions if the cluster is unknown.
fn problems(
    store: &OfflineStore,
    survey: &Survey,
    cluster: Option<&StoredCluster>,
    configured: u16,
) -> Vec<String> {
    let mut problems = store.problems.clone();
    if survey.has_unreadable_blocks {
        let partitions =
            unreadable_partitions(store, cluster.map_or(configured, |it| it.partitions));
        problems
            .push(format!("these partitions have corrupt blocks: {}", some_of(&partitions, ", ")));
    }
    for (space, name) in [(Space::Hints, "hints"), (Space::Meta, "metadata")] {
        if Survey::of(store, space, b"").has_unreadable_blocks {
            problems.push(format!("a table of its {name} has corrupt blocks"));
        }
    }
    if cluster.is_none() {
        problems.push("the cluster's membership is unreadable".to_owned());
    }
    problems
}

fn report(store: &OfflineStore, survey: &Survey, problems: &[String]) {
    let missing = if problems.is_empty() {
        "Nothing is missing from it".to_owned()
    } else {
        format!(
            "Writes may be missing: {}. Unless other replicas have them, their keys are absent or \
             have older values, and deleted keys may be back",
            problems.join("; ")
        )
    };
    let records = count(survey.entries, "record");
    tracing::warn!("recovered {records} from {}. {missing}", store.path.display());
}

/// The partitions whose keys or registers are in a corrupt block.
fn unreadable_partitions(store: &OfflineStore, partitions: u16) -> Vec<String> {
    let is_unreadable = |partition: Partition| {
        Survey::of(store, Space::Records, &partition_key(b"", partition)).has_unreadable_blocks
    };
    let all = (0..partitions).map(Partition).flat_map(|it| [it, it.registers()]);
    let unreadable: SmallSet<u16> =
        all.filter(|it| is_unreadable(*it)).map(|it| it.ordinary().0).collect();
    unreadable.iter().map(u16::to_string).collect()
}
