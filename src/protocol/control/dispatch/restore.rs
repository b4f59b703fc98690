//! Builds the components from the configuration and the stored entries.

use bytes::Bytes;
use coterie_base::{ColdSort as _, Now};

use super::Control;
use crate::control::admission::acceptor::Acceptor;
use crate::control::admission::log_pages::LogPages;
use crate::control::admission::paxos::{ADMISSION_PREFIX, VOTE_KEY, Vote};
use crate::control::admission::proposer::Admissions;
use crate::control::bootstrap::{Bootstrap, PROMISE_KEY};
use crate::control::clocks::Clocks;
use crate::control::cluster::{BOOTSTRAPPED_KEY, Cluster};
use crate::control::connections::discovery::{
    Discovery, LOCATION_KEY, Location, PEER_PREFIX, SeedKind, Site,
};
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::failure_detection::detector::FailureDetector;
use crate::control::healing::policy::HEALS_KEY;
use crate::control::interface::{ControlConfig, ControlError, Identity, check_config};
use crate::control::membership::Membership;
use crate::control::pacing::Pacing;
use crate::control::recovery::Recovery;
use crate::control::recovery::consent::EXPIRED_KEY;
use crate::control::recovery::fencing::{NEW_ID_KEY, Replacement};
use crate::control::recovery::late::{LATE_KEY, LateRollback};
use crate::control::recovery::marks::{CONFIRMED_KEY, Confirmed, MARK_PREFIX, Marks};
use crate::control::recovery::rollback::RollbackDetector;
use crate::control::recovery::starts::{STARTS_KEY, Starts};
use crate::control::recovery::witnesses::{WITNESSES_KEY, Witnesses};
use crate::control::topology::planner::{PLAN_KEY, Plan, Planner};
use crate::control::topology::state::{StoredRing, Topology};
use crate::control::topology::view::ViewPublisher;
use crate::control::upgrade::{FEATURE_KEY, Upgrade};
use crate::control::wire::admission::Admission;
use crate::control::wire::encoding::whole;
use crate::control::wire::features::Steps;
use crate::control::wire::messages::{Promise, decode_record};
use crate::wire::FeatureLevel;

impl Control {
    /// Restores a core from `durable`: the entries of [`Meta`](crate::step::Space::Meta) whose keys
    /// begin with `control/`. They must be sorted by key, so that the membership log is replayed in order.
    ///
    /// # Errors
    /// [`ControlError`]: a configuration or a data directory that cannot be used.
    pub fn new(
        config: ControlConfig,
        identity: Identity,
        durable: Vec<(Bytes, Bytes)>,
        seed: u64,
        now: Now,
    ) -> Result<Self, ControlError> {
        let mut config = config;
        config.founders.cold_sort();
        config.founders.dedup();
        check_config(&config)?;
        let mut env = Env::new(config, identity, seed, now);
        let mut control = Self {
            peers: Peers::default(),
            topology: Topology::default(),
            upgrade: Upgrade::new(env.config.supported_level),
            discovery: Discovery::default(),
            detector: FailureDetector::new(&mut env),
            clocks: Clocks::new(env.config.skew_ms_max),
            bootstrap: Bootstrap::new(&env),
            admissions: Admissions::default(),
            recovery: Recovery::new(env.identity.id),
            planner: Planner::default(),
            membership: Membership::default(),
            log_pages: LogPages::default(),
            view: ViewPublisher::default(),
            pacing: Pacing::default(),
            env,
        };
        control.restore(durable)?;
        Ok(control)
    }

    /// Describes the configured seeds and the data directory. Call it before the first step.
    /// `was_removed` says that an earlier node ID of that directory was removed from its cluster.
    pub fn describe_start(&mut self, seeds: SeedKind, site: Site, was_removed: bool) {
        self.env.was_removed = was_removed;
        self.discovery.describe_start(seeds, site);
    }

    /// Detected zones have no typos, so a new one needs no confirmation. But nobody has asked for
    /// them, so a ring without zones stays that way when nodes join.
    pub fn use_detected_zones(&mut self) {
        self.env.zones_are_detected = true;
    }

    /// Stops this node from agreeing to a level above `limit`. Call it before the first step.
    /// The node still follows a cluster that is already above the limit.
    pub fn limit_feature_level(&mut self, limit: FeatureLevel) {
        self.upgrade.set_limit(limit);
    }

    /// Enables a seeded defect from now on.
    pub fn seed_defect(&mut self, defect: crate::defect::SeededDefect) {
        self.env.defects.insert(defect);
        self.topology.seed_defect(defect);
    }

    fn restore(&mut self, durable: Vec<(Bytes, Bytes)>) -> Result<(), ControlError> {
        let env = &mut self.env;
        let (mut cluster, mut admissions, mut ring) = (None, Vec::new(), StoredRing::default());
        let (mut location, mut records, mut witnesses) = (None, Vec::new(), None);
        let (mut marks, mut starts) = (Marks::default(), Starts::new(env.identity.id));
        for (key, value) in durable {
            let damaged = || ControlError::Damaged(String::from_utf8_lossy(&key).into_owned());
            if key == PROMISE_KEY {
                self.bootstrap.restore(env, whole(&value, Promise::decode).ok_or_else(damaged)?);
            } else if key == BOOTSTRAPPED_KEY {
                let (name, record) = Cluster::decode_stored(&value).ok_or_else(damaged)?;
                if name != env.config.cluster_name {
                    return Err(ControlError::OtherCluster(env.config.cluster_name.clone()));
                }
                cluster = Some(Cluster::read(record, &name).ok_or_else(damaged)?);
            } else if key.starts_with(ADMISSION_PREFIX) {
                admissions.push(whole(&value, Admission::decode).ok_or_else(damaged)?);
            } else if key == VOTE_KEY {
                let vote = whole(&value, Vote::decode).ok_or_else(damaged)?;
                self.admissions = Admissions::new(Acceptor::new(vote));
            } else if key == NEW_ID_KEY {
                self.recovery
                    .fencing
                    .restore(env, whole(&value, Replacement::decode).ok_or_else(damaged)?);
            } else if key == EXPIRED_KEY {
                self.recovery.expiry.restore_expired();
            } else if key == CONFIRMED_KEY {
                marks.was_confirmed(whole(&value, Confirmed::decode).ok_or_else(damaged)?);
            } else if key == WITNESSES_KEY {
                witnesses = Some(whole(&value, Witnesses::decode).ok_or_else(damaged)?);
            } else if key == LATE_KEY {
                self.recovery.late = whole(&value, LateRollback::decode).ok_or_else(damaged)?;
            } else if key == STARTS_KEY {
                starts = whole(&value, Starts::decode).ok_or_else(damaged)?;
            } else if key == FEATURE_KEY {
                self.upgrade.restore(whole(&value, Steps::decode).ok_or_else(damaged)?)?;
            } else if key == HEALS_KEY {
                self.membership.healer.policy.restore_new_cluster();
            } else if key == LOCATION_KEY {
                location = Some(whole(&value, Location::decode).ok_or_else(damaged)?);
            } else if key == PLAN_KEY {
                self.planner.restore(whole(&value, Plan::decode).ok_or_else(damaged)?);
            } else if ring.read(&key, &value).ok_or_else(damaged)? {
                // The entry belongs to the ring, and `read` has taken it.
            } else if key.starts_with(MARK_PREFIX) {
                marks.restore(&key, &value).ok_or_else(damaged)?;
            } else if key.starts_with(PEER_PREFIX) {
                let record = whole(&value, decode_record).ok_or_else(damaged)?;
                if record.descriptor.id != env.identity.id {
                    records.push(record);
                }
            }
        }
        self.discovery.restore(env, location, records);
        let id = env.identity.id;
        // An older release does not update the witnesses, so they count only if the last confirmed process stored them.
        let witnesses = witnesses.filter(|it| it.are_of(id, marks.last_confirmed()));
        self.recovery.rollback = RollbackDetector::new(marks, starts.still_of(id), witnesses);
        let Some(mut cluster) = cluster else { return Ok(()) };
        for admission in admissions {
            let number = admission.number;
            if !cluster.admit(admission) {
                return Err(ControlError::Damaged(format!("control/admission/{number}")));
            }
        }
        cluster.check_owner(&env.identity)?;
        self.bootstrap.finish();
        let missing = || ControlError::Damaged("control/oldest".to_owned());
        self.topology.install(env, cluster, ring).ok_or_else(missing)
    }
}
