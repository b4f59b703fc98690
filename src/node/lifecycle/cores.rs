//! The cores of a real node: joins the core's own types to what the drivers ask of them.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use bytes::Bytes;

use super::recovery::traces_of_past;
use super::run::{Servers, run_node};
use super::start::Startup;
use crate::api::backend::MemberStatus;
use crate::config::{Config, Seed};
use crate::gossip::ControlCore;
use crate::node::handle::NodeHandle;
use crate::node::health::reports::Reports;
use crate::protocol::control::{
    ChangeReport, Control, ControlEffect, ControlInput, FeatureReport, Identity, NotReady,
    SeedKind, Site,
};
use crate::protocol::defect::SeededDefect;
use crate::protocol::feature::FeatureLevel;
use crate::protocol::placement::Placement;
use crate::protocol::worker::{Worker, WorkerOptions};
use crate::types::{Mono, NodeId, Now, Stamp, Wall};
use crate::{api, http, redis};

/// Runs one node as the configuration says, until `shutdown` or until it fails: see [`run_node`].
///
/// # Errors
/// Why it could not start, or had to stop; each says what to do.
pub(crate) fn run_server(
    settings: &Config,
    shutdown: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let servers: Servers<NodeHandle<Worker, Control>> = Servers {
        grpc: Box::new(|listener, node, settings, close| {
            let settings = api::Settings::from_config(settings);
            Box::pin(async move {
                api::serve_node(listener, node, settings, close.cancelled_owned()).await;
                Ok(())
            })
        }),
        admin: Box::new(|listener, node, settings, close| {
            let hosts = http::Hosts::of(settings);
            Box::pin(async move {
                Ok(http::serve_to(hosts, listener, node, close.cancelled_owned()).await?)
            })
        }),
    };
    let cores = |start: Startup| {
        let Startup { identity, workers, clock, meta, now } = start;
        let make = |index| worker(settings, index, workers, &identity, clock);
        Ok(((0..workers).map(make).collect(), control(settings, identity, meta, now)?))
    };
    run_node(settings, cores, servers, shutdown)
}

pub(crate) fn worker(
    settings: &Config,
    index: usize,
    workers: usize,
    identity: &Identity,
    clock: Stamp,
) -> Worker {
    Worker::with_options(WorkerOptions {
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
    .with_min_zones(settings.min_zones)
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
    control.configure_healing(u64::try_from(settings.heal_after.as_millis()).unwrap_or(u64::MAX));
    control.configure_recovery(settings.recovery.clone());
    if let Some(traces) = traces {
        control.note_past(traces);
    }
    // A volume snapshot keeps inode numbers, so the path and the listener count as well.
    let path = settings.node.data.canonicalize()?;
    let inode = std::fs::metadata(&path)?.ino();
    let place = format!("{inode} {} {}", path.display(), settings.listen.internal);
    let directory = xxhash_rust::xxh3::xxh3_64(place.as_bytes());
    let listed: Vec<String> = settings.bootstrap.seeds.iter().map(Seed::to_string).collect();
    let seeds = xxhash_rust::xxh3::xxh3_64(listed.join(",").as_bytes());
    control.describe_start(seed_kind(&settings.bootstrap.seeds), Site { seeds, directory });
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

/// The defect that the environment asks for, by its variant's name: so that what watches a cluster
/// from outside can be tested on real processes, too, and any defect hunted by any number of seeds.
pub(crate) fn seeded_defect() -> Option<SeededDefect> {
    let name = std::env::var("COTERIE_SEEDED_DEFECT").ok().filter(|_| SeededDefect::ENABLED)?;
    let found = SeededDefect::ALL
        .iter()
        .copied()
        .find(|defect| format!("{defect:?}").eq_ignore_ascii_case(&name));
    Some(found.unwrap_or_else(|| panic!("there is no defect `{name}`")))
}

impl ControlCore for Control {
    fn step(&mut self, now: Now, input: ControlInput, out: &mut Vec<ControlEffect>) {
        Control::step(self, now, input, out);
    }

    fn next_timer(&self) -> Option<Mono> {
        Control::next_timer(self)
    }

    fn hello(&self, now: Now) -> Bytes {
        Control::hello(self, now)
    }

    fn settled(&self) -> bool {
        self.is_settled()
    }
}

impl Reports for Control {
    fn members(&self, now: Now) -> Vec<MemberStatus> {
        Control::members(self, now).into_iter().map(MemberStatus::new).collect()
    }

    fn reaches_all_members(&self) -> bool {
        Control::reaches_all_members(self)
    }

    fn not_ready(&self, _: Now) -> Option<String> {
        Control::not_ready(self)
    }

    fn why_not_ready(&self, _: Now) -> Option<NotReady> {
        Control::why_not_ready(self)
    }

    fn has_placement(&self) -> bool {
        self.cluster().is_some()
    }

    fn placements(&self) -> Vec<Arc<Placement>> {
        self.live_placements()
    }

    fn is_confirmed(&self) -> bool {
        self.conditions().confirmed
    }

    fn began_anew(&self) -> Option<(Wall, NodeId)> {
        Control::began_anew(self)
    }

    fn change(&self, now: Now) -> ChangeReport {
        self.change_report(now)
    }

    fn features(&self) -> FeatureReport {
        self.feature_report()
    }

    fn clock_skew_ms(&self, now: Now) -> u64 {
        Control::clock_skew_ms(self, now)
    }

    fn membership_changes(&self) -> usize {
        Control::membership_changes(self)
    }

    fn only_heard(&self, now: Now) -> Vec<String> {
        Control::only_heard(self, now)
    }

    fn needs_rebuild_reports(&self) -> bool {
        Control::needs_rebuild_reports(self)
    }

    fn on_rebuild_reports(&mut self, in_sync: BTreeSet<NodeId>) {
        Control::on_rebuild_reports(self, in_sync);
    }

    fn gossip_report(&self, now: Now) -> serde_json::Value {
        // A report has only text for keys: nothing in it cannot be written.
        serde_json::to_value(Control::gossip_report(self, now)).unwrap_or_default()
    }
}
