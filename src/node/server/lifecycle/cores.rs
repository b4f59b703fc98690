//! Makes a node's workers and its control core from its configuration.

use std::os::unix::fs::MetadataExt as _;

use bytes::Bytes;
use coterie_base::{Mono, Now, Stamp};
use coterie_protocol::control::{Control, ControlEffect, ControlInput, Identity, SeedKind, Site};
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::wire::FeatureLevel;
use coterie_protocol::worker::{Worker, WorkerOptions};
use coterie_redis as redis;
use coterie_store::Flag;

use super::recovery::traces_of_past;
use crate::config::{Config, Seed};
use crate::gossip::ControlCore;

pub(crate) fn worker(
    settings: &Config,
    index: usize,
    workers: usize,
    identity: &Identity,
    clock: Stamp,
) -> Worker {
    Worker::new(WorkerOptions {
        index,
        workers,
        tuning: settings.tuning(workers),
        recent_keys_bytes_max: settings.recent_keys_bytes() / workers,
        boot: identity.boot,
        clock,
        is_restart: identity.recovered.0 > 0,
        seed: rand::random(),
        defects: seeded_defect().into(),
    })
    .with_interpreter(redis::INTERPRETER)
    .with_min_zones(settings.replication.min_zones)
    .with_sloppy(settings.replication.sloppy)
}

pub(crate) fn control(
    settings: &Config,
    identity: Identity,
    meta: Vec<(Bytes, Bytes)>,
    now: Now,
) -> anyhow::Result<Control> {
    let traces = traces_of_past(settings, &meta);
    let mut control = Control::new(settings.control(), identity, meta, rand::random(), now)?;
    if let Some(limit) = settings.max_feature_level {
        control.limit_feature_level(FeatureLevel(limit));
    }
    if settings.on_kubernetes {
        control.use_detected_zones();
    }
    control.configure_healing(
        u64::try_from(settings.membership.heal_after.as_millis()).unwrap_or(u64::MAX),
    );
    control.configure_recovery(settings.recovery.clone());
    if let Some(traces) = traces {
        control.note_past(traces);
    }
    // The *site* tells a copy of the data directory from its original, so that the copy does not trust the stored
    // addresses of the original's peers. A volume snapshot keeps inode numbers, so the path and the listener count as
    // well.
    let path = settings.node.data.canonicalize()?;
    let inode = std::fs::metadata(&path)?.ino();
    let place = format!("{inode} {} {}", path.display(), settings.listen.internal);
    let directory = xxhash_rust::xxh3::xxh3_64(place.as_bytes());
    let listed: Vec<String> = settings.bootstrap.seeds.iter().map(Seed::to_string).collect();
    let seeds = xxhash_rust::xxh3::xxh3_64(listed.join(",").as_bytes());
    let (site, was_removed) = (Site { seeds, directory }, Flag::Removed.is_set(&path));
    control.describe_start(seed_kind(&settings.bootstrap.seeds), site, was_removed);
    Ok(control)
}

fn seed_kind(seeds: &[Seed]) -> SeedKind {
    if seeds.iter().any(|seed| matches!(seed, Seed::Dns(_))) {
        SeedKind::Dns
    } else if seeds.is_empty() {
        SeedKind::None
    } else {
        SeedKind::Hosts
    }
}

/// The deliberate bug that the environment names, in a build that has such bugs. Tests use it to show that their checks
/// catch the bug in real processes.
pub(crate) fn seeded_defect() -> Option<SeededDefect> {
    let name = std::env::var("COTERIE_SEEDED_DEFECT").ok().filter(|_| SeededDefect::ENABLED)?;
    Some(SeededDefect::named(&name).unwrap_or_else(|| panic!("there is no defect `{name}`")))
}

impl ControlCore for Control {
    fn step(&mut self, now: Now, input: ControlInput, out: &mut Vec<ControlEffect>) {
        Control::step(self, now, input, out);
    }

    fn next_timer(&self) -> Option<Mono> {
        Control::next_timer(self)
    }

    fn settled(&self) -> bool {
        self.is_settled()
    }
}
