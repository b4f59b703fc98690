//! The released settings, and their conversion from and to [`Config`].

use std::path::PathBuf;
use std::time::Duration;

use super::budget::memory::Memory;
use super::error::ConfigError;
use super::redis::Redis;
use super::sections::{
    Advertise, AntiEntropy, Bootstrap, ClockSettings, ClusterSettings, Collection, Effective,
    Hints, Limits, Listen, Log, Membership, NodeSettings, Replication, Runtime, Scrub, Storage,
    Telemetry, Timeouts,
};
use super::settings::Config;
use crate::protocol::control::{Consent, ControlConfig};
use crate::protocol::step::Tuning;
use crate::protocol::zones::MinZones;
use crate::security::SecuritySettings;

/// The settings of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// `[node]`
    pub node: NodeSettings,
    /// `[cluster]`
    pub cluster: ClusterSettings,
    /// `[listen]`
    pub listen: Listen,
    /// `[advertise]`
    pub advertise: Advertise,
    /// `[bootstrap]`
    pub bootstrap: Bootstrap,
    /// `[replication]`
    pub replication: Replication,
    /// `[storage]`
    pub storage: Storage,
    /// `[memory]`
    pub memory: Memory,
    /// `[limits]`
    pub limits: Limits,
    /// `[membership]`
    pub membership: Membership,
    /// `[clock]`
    pub clock: ClockSettings,
    /// `[timeouts]`
    pub timeouts: Timeouts,
    /// `[hints]`
    pub hints: Hints,
    /// `[anti_entropy]`
    pub anti_entropy: AntiEntropy,
    /// `[scrub]`
    pub scrub: Scrub,
    /// `[collection]`
    pub collection: Collection,
    /// `[runtime]`
    pub runtime: Runtime,
    /// `[log]`
    pub log: Log,
    /// `[telemetry]`
    pub telemetry: Telemetry,
    /// `[upgrade]`
    pub upgrade: Upgrade,
    /// `[security]`
    pub security: SecuritySettings,
}

/// Rolling upgrades.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Upgrade {
    /// The highest cluster feature level that this node agrees to; none: the newest.
    pub max_feature_level: Option<u16>,
    extras: Extras,
}

/// The settings that [`Settings`] lacks, because no released struct can gain a field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Extras {
    recovery: Consent,
    redis: Redis,
    min_zones: MinZones,
    heal_after: Duration,
    on_kubernetes: bool,
    pod_grace: Option<Duration>,
}

impl Settings {
    /// Reads all layers: the defaults, `files` in order, the variables of `environment` that are
    /// ours, and `flags` of the form `section.key=value`.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn load(
        files: &[PathBuf],
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &[String],
    ) -> Result<Self, ConfigError> {
        Config::load(files, environment, flags).map(Self::of)
    }

    /// [`Settings::load`] with the environment of this process.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn load_here(files: &[PathBuf], flags: &[String]) -> Result<Self, ConfigError> {
        Config::load_here(files, flags).map(Self::of)
    }

    /// Every setting of [`Settings::load_here`], section by section, with where it came from.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn effective_here(
        files: &[PathBuf],
        flags: &[String],
    ) -> Result<Vec<Effective>, ConfigError> {
        Config::effective_here(files, flags)
    }

    /// Reads one text in the form of a file, over the defaults.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn from_text(text: &str, name: &str) -> Result<Self, ConfigError> {
        Config::from_text(text, name).map(Self::of)
    }

    /// A file with whatever differs from the defaults, under a comment that says what it is for.
    /// Read over the defaults, it gives these settings again.
    #[must_use]
    pub fn to_toml(&self, comment: &str) -> String {
        self.to_config().to_toml(comment)
    }

    /// What a worker is told, one of `workers` that share the node's limits.
    #[must_use]
    pub fn tuning(&self, workers: usize) -> Tuning {
        self.to_config().tuning(workers)
    }

    /// What the control core is told.
    #[must_use]
    pub fn control(&self) -> ControlConfig {
        self.to_config().control()
    }

    fn of(config: Config) -> Self {
        let Config {
            node,
            cluster,
            listen,
            advertise,
            bootstrap,
            replication,
            storage,
            memory,
            limits,
            membership,
            clock,
            timeouts,
            hints,
            anti_entropy,
            scrub,
            collection,
            runtime,
            log,
            telemetry,
            security,
            redis,
            recovery,
            max_feature_level,
            min_zones,
            heal_after,
            on_kubernetes,
            pod_grace,
        } = config;
        let extras = Extras { recovery, redis, min_zones, heal_after, on_kubernetes, pod_grace };
        let upgrade = Upgrade { max_feature_level, extras };
        Self {
            node,
            cluster,
            listen,
            advertise,
            bootstrap,
            replication,
            storage,
            memory,
            limits,
            membership,
            clock,
            timeouts,
            hints,
            anti_entropy,
            scrub,
            collection,
            runtime,
            log,
            telemetry,
            upgrade,
            security,
        }
    }

    pub(crate) fn to_config(&self) -> Config {
        let Self {
            node,
            cluster,
            listen,
            advertise,
            bootstrap,
            replication,
            storage,
            memory,
            limits,
            membership,
            clock,
            timeouts,
            hints,
            anti_entropy,
            scrub,
            collection,
            runtime,
            log,
            telemetry,
            upgrade,
            security,
        } = self.clone();
        let Upgrade { max_feature_level, extras } = upgrade;
        let Extras { recovery, redis, min_zones, heal_after, on_kubernetes, pod_grace } = extras;
        Config {
            node,
            cluster,
            listen,
            advertise,
            bootstrap,
            replication,
            min_zones,
            storage,
            memory,
            limits,
            membership,
            heal_after,
            clock,
            timeouts,
            hints,
            anti_entropy,
            scrub,
            collection,
            runtime,
            log,
            telemetry,
            security,
            redis,
            recovery,
            on_kubernetes,
            pod_grace,
            max_feature_level,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_settings_keep_every_section_and_a_programs_changes() {
        let text = "node.name = 'node-0'\nlisten.redis = '127.0.0.1:6379'\n\
                    recovery.accept_rollback = true\n";
        let mut settings = Settings::from_text(text, "test").unwrap();
        (settings.node.weight, settings.upgrade.max_feature_level) = (7, Some(1));
        let changed = format!("{text}node.weight = 7\nupgrade.max_feature_level = 1");
        assert_eq!(settings.to_config(), Config::from_text(&changed, "test").unwrap());
    }
}
