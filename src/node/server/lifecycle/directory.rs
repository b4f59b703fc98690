//! Opens a node's data directory, and deals with one that is damaged or was removed from its cluster.
//!
//! *Consent* is the setting `recovery.accept_rollback`. It expires once the node has been part of a majority, so that a
//! setting which was left on does not accept a later loss.

use std::path::Path;

use anyhow::Context as _;
use bytes::Bytes;
use coterie_base::NodeId;
use coterie_protocol::control;
use coterie_protocol::control::META_PREFIX;
use coterie_store as store;
use coterie_store::removed::DeliveryState;
use coterie_store::{DataDirectory, Flag, OfflineStore, Opened, Resources, StoreOptions, removed};

use super::recovery;
use crate::config::Config;
use crate::config::budget::Budget;
use crate::gossip::SystemClock;

/// An open data directory.
pub(super) struct Directory {
    pub opened: Opened,
    /// The control core's durable state, sorted by key.
    pub meta: Vec<(Bytes, Bytes)>,
}

/// What every opening of one start has in common.
struct Opener<'a> {
    settings: &'a Config,
    options: StoreOptions,
    resources: Resources,
    /// `recovery.accept_rollback` is set, but may have been left on after an earlier recovery.
    is_consent_stale: bool,
}

impl Directory {
    /// Opens the directory of the node. This may take long.
    pub(super) fn open(settings: &Config) -> anyhow::Result<Self> {
        let opener = Opener::new(settings);
        let path = &settings.node.data;
        let mut directory = opener.open()?;
        let id = directory.opened.directory.id();
        if control::was_removed(&directory.meta, id) {
            // Before the engine goes, or a decommissioned directory could pass for a new one.
            Flag::Removed.set(path, true).with_context(|| {
                format!("cannot record this node's removal in {}", path.display())
            })?;
            if let Err(error) = removed::note_removal(path) {
                tracing::warn!(
                    %error,
                    "failed to record the removal in the data directory, so this node does not \
                     deliver its unsent writes"
                );
            }
            let quarantined = store::quarantine_all(directory.opened)?;
            tracing::warn!(
                "node ID {id} was removed from the cluster; its data is quarantined in {}; this \
                 node starts empty with a new ID",
                quarantined.display(),
            );
            // The loss is deliberate and was just logged, so it is not logged again.
            return opener.open_quietly().map(|(directory, _)| directory);
        }
        // Recovery needs the operator's fresh consent, and a directory that once held data and now waits without it.
        if settings.recovery.rollback
            && !opener.is_consent_stale
            && DataDirectory::has_past(path)
            && control::needs_recovery(&directory.meta, &settings.node.name, id)
        {
            let Self { opened, meta } = directory;
            recovery::recover(settings, opened, &meta, &opener.options, opener.resources)?;
            directory = opener.open()?;
            recovery::check_partitions(settings, &directory.opened, &directory.meta)?;
        }
        // If the engine is unreadable at the next start, this flag still shows that the setting was already on.
        if let Err(error) = Flag::Consent.set(path, settings.recovery.rollback) {
            tracing::warn!(%error, "failed to record the recovery setting in the data directory");
        }
        warn_of_quarantined_engines(path);
        Ok(directory)
    }
}

impl<'a> Opener<'a> {
    fn new(settings: &'a Config) -> Self {
        let budget = Budget::of(settings);
        let options = StoreOptions {
            cache_bytes: budget.memory.block_cache,
            min_free: settings.storage.min_free,
        };
        let resources = Resources {
            memtable_bytes: budget.memory.memtables,
            cache_growth_max: budget.memory.block_cache_growth_max(&settings.memory),
            open_files: budget.files.tables,
        };
        let path = &settings.node.data;
        let mut is_consent_stale = false;
        if settings.recovery.rollback {
            // Read before the engine may be quarantined.
            let entries = OfflineStore::read_meta(&DataDirectory::engine_in(path), META_PREFIX);
            is_consent_stale = control::is_consent_stale(&entries, Flag::Consent.is_set(path));
            // An expired consent must not accept a new loss, so a corrupt block must not quarantine the engine.
            if control::has_consent_expired(&entries) {
                store::forget_corrupt_block(path);
            }
        }
        Self { settings, options, resources, is_consent_stale }
    }

    /// Opens the directory, and logs a loss.
    fn open(&self) -> anyhow::Result<Directory> {
        let (directory, loss) = self.open_quietly()?;
        if let Some(loss) = loss {
            tracing::warn!(
                "{loss}: acknowledged writes are missing from this node's disk; it gets a new \
                 node ID ({}) and is rebuilt from the other replicas",
                directory.opened.directory.id()
            );
        }
        Ok(directory)
    }

    fn open_quietly(&self) -> anyhow::Result<(Directory, Option<store::Loss>)> {
        let Config { node, cluster, recovery, .. } = self.settings;
        let since = SystemClock::start().now().wall;
        let partitions = self.settings.control().partitions;
        // The store calls this after a loss. The changes give the disk a new node ID, and mark all of its data as lost.
        let begin = |durable: &[(Bytes, Bytes)], has_past, before| {
            let id = NodeId(rand::random());
            let mut changes = control::forget(durable, has_past, before, id, partitions, since);
            changes.extend(self.is_consent_stale.then(control::expired_consent));
            (id, changes)
        };
        let open =
            if recovery.rollback { store::open_for_recovery } else { store::open_or_rebuild };
        let (mut opened, loss) =
            open(&node.data, &node.name, &self.options, self.resources, &begin)?;
        let meta = store::scan_meta(&*opened.store, META_PREFIX).with_context(|| {
            format!(
                "cannot read the data directory {}. {}",
                node.data.display(),
                store::IF_NOT_RESTORED
            )
        })?;
        // The engine records a new node ID first, and the identity file follows here. A crash in between therefore
        // cannot leave the new ID without the record of the loss.
        if let Some(id) = control::goes_on_as(&meta) {
            if id != opened.directory.id() {
                opened.directory.take_node_id(id)?;
            }
            // If it has forgotten its cluster too, a trace must keep it from bootstrapping.
            if !control::knows_cluster(&meta) && !DataDirectory::has_past(&node.data) {
                DataDirectory::note_cluster(&node.data, &cluster.name)
                    .context("recording the cluster's name in the data directory")?;
            }
        }
        Ok((Directory { opened, meta }, loss))
    }
}

fn warn_of_quarantined_engines(directory: &Path) {
    let engines = store::quarantined_engines(directory).unwrap_or_default();
    for engine in engines.iter().filter(|engine| DeliveryState::of(engine) == DeliveryState::Kept) {
        tracing::warn!(
            "{0} is a quarantined engine, which may hold the last copy of some data. Keep it until \
             you have checked the cluster's data, or move it to another volume to free space. \
             `coterie salvage {0}` reads it",
            engine.display(),
        );
    }
}
