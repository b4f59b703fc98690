//! The settings as TOML literals, which `coterie config show` prints.

use coterie_base::SmallMap;

use super::sections::derived_founders;
use super::settings::Config;
use super::values::{AUTO, LogFormat, duration_text, list, quoted, size_text};

/// The default of `bootstrap.expect`, as in `config/coterie.toml`.
const EXPECT: usize = 3;

impl Config {
    /// Every key, section by section, with its value as TOML writes it.
    pub(super) fn literals(&self) -> Vec<(&'static str, String)> {
        let (node, limits, listen) = (&self.node, &self.limits, &self.listen);
        let size = |bytes| quoted(&size_text(bytes));
        let shares = self.memory.shares();
        let unless = |share, bytes| if bytes == share { quoted(AUTO) } else { size(bytes) };
        let mut all = vec![
            ("node.name", quoted(node.name.as_str())),
            ("node.data", quoted(&node.data.to_string_lossy())),
            ("node.zone", quoted(&node.zone)),
            ("node.weight", node.weight.to_string()),
            ("cluster.name", quoted(&self.cluster.name)),
            ("listen.client", quoted(&listen.client.to_string())),
            ("listen.internal", quoted(&listen.internal.to_string())),
            ("listen.admin", quoted(&listen.admin.to_string())),
        ];
        all.extend(self.redis.listen_literals());
        all.push(("listen.insecure", listen.insecure.to_string()));
        all.extend(self.advertise_literals());
        all.extend(self.redis.advertise_literals());
        all.extend(self.bootstrap_literals());
        all.extend([
            ("membership.auto_join", self.membership.auto_join.to_string()),
            ("membership.settle", quoted(&duration_text(self.membership.settle))),
            ("membership.heal_after", self.heal_after_literal()),
            ("replication.replicas", self.replication.replicas.to_string()),
            ("replication.partitions", self.replication.partitions.to_string()),
            (
                "replication.min_zones",
                self.replication
                    .min_zones
                    .map_or_else(|| quoted(AUTO), |it| it.count().to_string()),
            ),
            ("replication.sloppy", self.replication.sloppy.to_string()),
            ("storage.durability", quoted(self.storage.durability.name())),
            ("storage.min_free", size(self.storage.min_free)),
            ("storage.cache", unless(shares.block_cache, self.storage.cache)),
            ("storage.record_cache", unless(shares.record_cache, self.storage.record_cache)),
            ("memory.budget", self.memory.budget.map_or_else(|| quoted(AUTO), size)),
            ("memory.nodes", self.memory.nodes.to_string()),
            ("limits.value_bytes", size(limits.value_bytes as u64)),
            ("limits.siblings", limits.siblings.to_string()),
            ("limits.record_bytes", size(limits.record_bytes as u64)),
            ("limits.in_flight", limits.in_flight.to_string()),
            ("clock.max_skew", quoted(&duration_text(self.clock.max_skew))),
            ("timeouts.request", quoted(&duration_text(self.timeouts.request))),
            ("timeouts.replica", quoted(&duration_text(self.timeouts.replica))),
            ("timeouts.hedge", quoted(&duration_text(self.timeouts.hedge))),
            ("hints.max_bytes", size(self.hints.max_bytes)),
            ("hints.replay_window", self.hints.replay_window.to_string()),
            ("anti_entropy.interval", quoted(&duration_text(self.anti_entropy.interval))),
            ("anti_entropy.bytes_per_second", size(self.anti_entropy.bytes_per_second)),
            (
                "anti_entropy.rebuild_bytes_per_second",
                size(self.anti_entropy.rebuild_bytes_per_second),
            ),
            ("scrub.interval", quoted(&duration_text(self.scrub.interval))),
            ("scrub.bytes_per_second", size(self.scrub.bytes_per_second)),
            ("collection.interval", quoted(&duration_text(self.collection.interval))),
            ("collection.rest", quoted(&duration_text(self.collection.rest))),
            ("runtime.threads", self.runtime.threads.to_string()),
            ("log.level", quoted(&self.log.level)),
            ("log.format", quoted(format(self.log.format))),
        ]);
        let endpoint = self.telemetry.otlp_endpoint.as_deref().unwrap_or_default();
        all.push(("telemetry.otlp_endpoint", quoted(endpoint)));
        all.push(("telemetry.sample_ratio", ratio(self.telemetry.sample_ratio)));
        all.push(("telemetry.slow_request", quoted(&duration_text(self.telemetry.slow_request))));
        let every = self.telemetry.metrics_interval.unwrap_or_default();
        all.push(("telemetry.metrics_interval", quoted(&duration_text(every))));
        let limit = self.max_feature_level.map(|level| level.to_string());
        all.push(("upgrade.max_feature_level", limit.unwrap_or_else(|| quoted("newest"))));
        let recovery = &self.recovery;
        all.push(("recovery.accept_rollback", recovery.rollback.to_string()));
        all.push(("recovery.accept_loss", list(&recovery.lost)));
        all.extend(self.redis.literals());
        all.extend(self.security_literals());
        all
    }

    fn security_literals(&self) -> Vec<(&'static str, String)> {
        let security = &self.security;
        let paths = [("security.dir", security.dir.as_ref())].into_iter().chain(security.files());
        let mut all = vec![("security.mode", quoted(security.mode.name()))];
        for (key, path) in paths {
            all.push((key, quoted(&path.map_or_default(|path| path.to_string_lossy()))));
        }
        all.push(("security.node_domain", quoted(&security.node_domain)));
        all.push(("security.admin_hosts", list(&security.admin_hosts)));
        all
    }

    fn heal_after_literal(&self) -> String {
        if self.membership.heal_after.is_zero() {
            quoted("off")
        } else {
            quoted(&duration_text(self.membership.heal_after))
        }
    }

    /// Empty where it follows from `[listen]`.
    fn advertise_literals(&self) -> [(&'static str, String); 3] {
        let (ours, listen) = (&self.advertise, &self.listen);
        let literal = |own: String, listen: String| {
            if own == listen { quoted("") } else { quoted(&own) }
        };
        let (client, admin) = (ours.client.to_string(), ours.admin.to_string());
        [
            ("advertise.client", literal(client, listen.client.to_string())),
            ("advertise.internal", literal(ours.internal.to_string(), listen.internal.to_string())),
            ("advertise.admin", literal(admin, listen.admin.to_string())),
        ]
    }

    /// The founders by number where their names allow it, else by name.
    fn bootstrap_literals(&self) -> SmallMap<&'static str, String> {
        let founders = &self.bootstrap.founders;
        let derived = derived_founders(&self.node.name, founders.len() as u64);
        let (expect, names) = if derived.as_ref() == Some(founders) {
            (founders.len(), &[][..])
        } else {
            (EXPECT, &founders[..])
        };
        SmallMap::from([
            ("bootstrap.expect", expect.to_string()),
            ("bootstrap.founders", list(names)),
            ("bootstrap.seeds", list(&self.bootstrap.seeds)),
            ("bootstrap.automatic", self.bootstrap.automatic.to_string()),
        ])
    }
}

fn format(format: LogFormat) -> &'static str {
    match format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    }
}

fn ratio(ratio: f64) -> String {
    let text = ratio.to_string();
    if text.contains('.') { text } else { format!("{text}.0") }
}
