//! What a node reports about its quarantined engines and the delivery from them.
//!
//! While the report has `holds_join`, the membership coordinator does not add this node to the ring.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use coterie_base::sync::lock;
use coterie_proto::{QuarantinedDirectory, ReturnedData};
use coterie_store::removed::DeliveryState;
use coterie_store::{quarantined_engines, removed};

use super::thread::on_thread;
use crate::backup::Backup;

/// Reading it does not touch the disk.
pub(crate) struct DeliveryProgress {
    directory: PathBuf,
    /// The engines that the node had to deliver or delete when it started, oldest first.
    unfinished: Vec<(PathBuf, DeliveryState)>,
    state: Mutex<ReturnedData>,
    /// Held during a refresh, so that an older listing never replaces a newer one.
    listed: tokio::sync::Mutex<Listing>,
}

/// The directories that a report names. Their contents do not change, so each is measured once.
#[derive(Clone, Default)]
struct Listing {
    /// With their bytes.
    engines: Vec<(PathBuf, u64)>,
    /// Those of them at [`DeliveryState::Delivered`].
    delivered: Vec<PathBuf>,
    /// With their number of keys.
    backups: Vec<(PathBuf, u64)>,
}

impl DeliveryProgress {
    /// Lists the data directory. Call it before the node can report to a peer.
    pub(crate) fn new(directory: &Path) -> Self {
        let listing = Listing::default().updated(directory);
        let staged =
            listing.engines.iter().rev().map(|(path, _)| (path.clone(), DeliveryState::of(path)));
        let unfinished: Vec<_> =
            staged.filter(|(_, stage)| *stage != DeliveryState::Kept).collect();
        let is_delivering =
            unfinished.iter().any(|(_, stage)| *stage == DeliveryState::Undelivered);
        let holds_join = !unfinished.is_empty() || !removed::remains(directory).is_empty();
        let mut state = ReturnedData { is_delivering, holds_join, ..ReturnedData::default() };
        listing.show_in(&mut state);
        Self {
            directory: directory.into(),
            unfinished,
            state: state.into(),
            listed: listing.into(),
        }
    }

    /// `None` if there is nothing that an operator should know.
    pub(crate) fn report(&self) -> Option<ReturnedData> {
        let state = lock(&self.state);
        let has_files = state.refused_path.is_some() || !state.quarantined.is_empty();
        (state.is_delivering || state.holds_join || has_files).then(|| state.clone())
    }

    pub(super) fn unfinished(&self) -> &[(PathBuf, DeliveryState)] {
        &self.unfinished
    }

    pub(super) fn delivered(&self) -> u64 {
        lock(&self.state).delivered
    }

    pub(super) fn count_delivered(&self) {
        lock(&self.state).delivered += 1;
    }

    pub(super) fn release_join(&self) {
        lock(&self.state).holds_join = false;
    }

    pub(super) fn end_deliveries(&self) {
        lock(&self.state).is_delivering = false;
    }

    /// Lists the data directory again.
    pub(super) async fn refresh(&self) {
        let mut listed = self.listed.lock().await;
        let (known, directory) = (listed.clone(), self.directory.clone());
        if let Ok(listing) = on_thread(move || Ok(known.updated(&directory))).await {
            listing.show_in(&mut lock(&self.state));
            *listed = listing;
        }
    }
}

impl Listing {
    fn updated(&self, directory: &Path) -> Self {
        let engines = quarantined_engines(directory).unwrap_or_default();
        let keys = |path: &Path| Backup::open(path).map_or(0, |it| it.manifest().totals.keys);
        Self {
            delivered: engines
                .iter()
                .filter(|it| DeliveryState::of(it) == DeliveryState::Delivered)
                .cloned()
                .collect(),
            engines: measured(engines, &self.engines, removed::bytes_under),
            backups: measured(removed::backups(directory), &self.backups, keys),
        }
    }

    /// Of several backups it names the first, and then the next once that one is gone.
    fn show_in(&self, report: &mut ReturnedData) {
        let named = |(path, number): &(PathBuf, u64)| (path.display().to_string(), *number);
        let (path, keys) = self.backups.first().map(named).unzip();
        (report.refused_path, report.refused) = (path, keys.unwrap_or(0));
        let directory = |(path, bytes): &(PathBuf, u64)| QuarantinedDirectory {
            path: path.display().to_string(),
            bytes: *bytes,
            is_deletable: self.delivered.contains(path),
        };
        report.quarantined = self.engines.iter().map(directory).collect();
    }
}

fn measured(
    paths: Vec<PathBuf>,
    known: &[(PathBuf, u64)],
    measure: impl Fn(&Path) -> u64,
) -> Vec<(PathBuf, u64)> {
    let with_number = |path: PathBuf| {
        let cached = known.iter().find(|(known, _)| *known == path);
        let number = cached.map_or_else(|| measure(&path), |(_, number)| *number);
        (path, number)
    };
    paths.into_iter().map(with_number).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn a_kept_engine_delays_no_join_and_is_reported_until_an_operator_deletes_it() {
        let directory = tempfile::tempdir().unwrap();
        assert!(DeliveryProgress::new(directory.path()).report().is_none());
        let engine = directory.path().join("forgotten-2");
        fs::create_dir(&engine).unwrap();
        fs::write(engine.join("0.jnl"), [1; 100]).unwrap();

        let progress = DeliveryProgress::new(directory.path());
        let report = progress.report().unwrap();
        assert!(!report.is_delivering && !report.holds_join);
        let path = engine.display().to_string();
        assert_eq!(
            report.quarantined,
            [QuarantinedDirectory { path, bytes: 100, is_deletable: false }]
        );
        fs::remove_dir_all(engine).unwrap();
        progress.refresh().await;
        assert!(progress.report().is_none());
    }

    #[tokio::test]
    async fn a_delivery_outlasts_its_hold_on_the_join() {
        let directory = tempfile::tempdir().unwrap();
        let engine = directory.path().join("forgotten-2");
        fs::create_dir(&engine).unwrap();
        fs::write(engine.join("UNDELIVERED"), []).unwrap();

        let progress = DeliveryProgress::new(directory.path());
        assert!(progress.report().unwrap().holds_join);
        progress.release_join();
        let report = progress.report().unwrap();
        assert!(report.is_delivering && !report.holds_join && !report.quarantined[0].is_deletable);
        removed::end_delivery(&engine, true).unwrap();
        progress.refresh().await;
        assert!(progress.report().unwrap().quarantined[0].is_deletable);
    }
}
