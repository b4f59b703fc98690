//! Configuration: layers of text in, settings that cannot be wrong out.
//!
//! ```text
//!  config/coterie.toml (compiled in) ◀ files ◀ environment ◀ flags      later ones win
//!                                 │ flattened to section.key, each with its origin
//!                                 ▼
//!         unknown keys refused, values parsed, settings compared with each other
//!                                 │
//!             Config ─────────────┴────────── or every problem that was found
//! ```
//!
//! `config/coterie.toml` is both the default layer and the reference of all settings.

pub mod budget;
mod cgroup;
mod cores;
mod error;
pub mod file;
mod layers;
mod names;
pub(crate) mod otel;
mod redis;
mod sections;
mod settings;
mod slips;
pub mod units;
mod values;
mod write;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use coterie_base::{ColdSort as _, NodeName};
use coterie_client::security::secrets::redact_setting;
pub use coterie_client::security::{Mode as SecurityMode, SecuritySettings};
use coterie_protocol::control::Consent;

pub use self::budget::Memory;
pub use self::error::ConfigError;
use self::layers::Layers;
pub use self::layers::{SECURITY_DIR, ZONE_FILE};
use self::names::{Address, Names};
use self::otel::{METRICS_INTERVAL_MAX, METRICS_INTERVAL_MIN};
pub use self::redis::Redis;
pub(crate) use self::redis::{PipelineOrder, RedisListener};
use self::sections::derived_founders;
pub use self::sections::{
    Advertise, AntiEntropy, Bootstrap, ClockSettings, ClusterSettings, Collection, Effective,
    Hints, Limits, Listen, Log, Membership, NodeSettings, Replication, Runtime, Scrub, Storage,
    Telemetry, Timeouts,
};
pub use self::settings::Config;
use self::values::{
    AUTO, AutoSize, AutoZones, Domain, Filter, HealAfter, Host, Label, LevelLimit, Parse, Ratio,
    Size, Url, duration_text, size_text,
};
pub use self::values::{HEALING_TIME_MAX, LogFormat, Seed, is_heal_after};

/// The largest `limits.value_bytes`.
pub const VALUE_BYTES_MAX: u64 = 16 << 20;
/// The largest `limits.record_bytes`: an answer that shows all siblings still fits a client's
/// [`coterie_client::ANSWER_BYTES_MAX`].
const RECORD_BYTES_MAX: u64 = 48 << 20;
/// What a record holds beside one value: its version vector and the sibling's own fields.
const RECORD_BYTES_BESIDE: u64 = 64 << 10;
/// Bytes a second below which comparing, rebuilding or scrubbing would take for ever.
const RATE_MIN: u64 = 64 << 10;
/// The most initial members. Bootstrap waits until it has seen all of them.
const FOUNDERS_MAX: u64 = 100;
/// The pause between two attempts to resolve a name.
const RETRY_EVERY: Duration = Duration::from_millis(250);

impl Config {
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
        Self::of(&mut Layers::of(files, environment, flags))
    }

    /// [`Config::load`] with the environment of this process.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn load_here(files: &[PathBuf], flags: &[String]) -> Result<Self, ConfigError> {
        Self::load(files, environment_here(), flags)
    }

    /// [`Config::load_here`] that waits up to `limit` for host names to resolve to addresses of
    /// this host. `note` is told once what it waits for.
    pub fn await_here(
        files: &[PathBuf],
        flags: &[String],
        limit: Duration,
        note: impl FnOnce(&str),
    ) -> Result<Self, ConfigError> {
        await_settings(|| Layers::of(files, environment_here(), flags), limit, note)
    }

    /// Every setting of [`Config::load_here`], section by section, with where it came from.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn effective_here(
        files: &[PathBuf],
        flags: &[String],
    ) -> Result<Vec<Effective>, ConfigError> {
        Self::effective(files, environment_here(), flags)
    }

    fn effective(
        files: &[PathBuf],
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &[String],
    ) -> Result<Vec<Effective>, ConfigError> {
        let mut layers = Layers::of(files, environment, flags);
        let literals = Self::of(&mut layers)?.literals().into_iter();
        let with_origin = |(key, value): (&'static str, String)| {
            // The output is a configuration file, so it must not pin a name to today's address.
            // Nor may it turn a size that was given into an automatic one.
            let is_derived = layers.names.is_named(key) || value == values::quoted(AUTO);
            let value = if is_derived { layers.literal(key) } else { value };
            let value = redact_setting(&value).into_owned();
            Effective { key, value, origin: layers.origin(key).clone() }
        };
        Ok(literals.map(with_origin).collect())
    }

    /// Reads one text in the form of a file, over the defaults.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn from_text(text: &str, name: &str) -> Result<Self, ConfigError> {
        let mut layers = Layers::defaults();
        layers.add_text(text, name);
        Self::of(&mut layers)
    }

    fn of(layers: &mut Layers) -> Result<Self, ConfigError> {
        // Without a file's settings, the checks below would report errors that do not exist.
        if layers.lacks_a_file() {
            return Err(ConfigError { problems: std::mem::take(&mut layers.problems) });
        }
        let node = NodeSettings::of(layers);
        let mut security = security(layers);
        let (listen, redis_listen) = Listen::of(layers, security.mode);
        add_listen_name(layers, &mut security.admin_hosts);
        let advertise = Advertise::of(layers, &listen);
        let bootstrap = Bootstrap::of(layers, &node.name);
        let replication = Replication::of(layers, &bootstrap);
        let memory = memory(layers, advertise.internal, &bootstrap);
        let settings = Self {
            node,
            cluster: ClusterSettings { name: layers.get::<NodeName>("cluster.name").into() },
            listen,
            advertise,
            bootstrap,
            replication,
            storage: Storage::of(layers, &memory),
            memory,
            limits: Limits::of(layers),
            membership: Membership {
                auto_join: layers.get("membership.auto_join"),
                settle: duration(layers, "membership.settle", seconds(2), seconds(3600)),
                heal_after: layers.get::<HealAfter>("membership.heal_after").0,
            },
            clock: ClockSettings {
                max_skew: duration(layers, "clock.max_skew", seconds(1), seconds(3600)),
            },
            timeouts: Timeouts::of(layers),
            hints: Hints {
                max_bytes: layers.get::<Size>("hints.max_bytes").0,
                replay_window: layers.number("hints.replay_window", 1, 65_536),
            },
            anti_entropy: AntiEntropy {
                interval: duration(layers, "anti_entropy.interval", seconds(1), seconds(86_400)),
                bytes_per_second: rate(layers, "anti_entropy.bytes_per_second"),
                rebuild_bytes_per_second: rate(layers, "anti_entropy.rebuild_bytes_per_second"),
            },
            scrub: Scrub {
                interval: duration(layers, "scrub.interval", seconds(60), seconds(366 * 86_400)),
                bytes_per_second: rate(layers, "scrub.bytes_per_second"),
            },
            collection: Collection {
                interval: duration(layers, "collection.interval", Duration::ZERO, seconds(604_800)),
                rest: duration(layers, "collection.rest", Duration::ZERO, seconds(60)),
            },
            runtime: Runtime { threads: layers.number("runtime.threads", 0, 256) },
            log: Log {
                level: layers.get::<Filter>("log.level").0,
                format: layers.get("log.format"),
            },
            telemetry: Telemetry {
                otlp_endpoint: layers.get::<Option<Url>>("telemetry.otlp_endpoint").map(|u| u.0),
                sample_ratio: layers.get::<Ratio>("telemetry.sample_ratio").0,
                slow_request: slow_request(layers),
                metrics_interval: metrics_interval(layers),
            },

            max_feature_level: layers.get::<LevelLimit>("upgrade.max_feature_level").0,
            recovery: recovery(layers),
            on_kubernetes: layers.on_kubernetes,
            pod_grace: layers.pod_grace,
            redis: redis(layers, redis_listen),
            security,
        };
        let problems = std::mem::take(&mut layers.problems);
        if problems.is_empty() { Ok(settings) } else { Err(ConfigError { problems }) }
    }
}

/// The files are not read here: `config show` may run where they do not exist.
fn security(layers: &mut Layers) -> SecuritySettings {
    let mut security = SecuritySettings {
        mode: layers.get("security.mode"),
        dir: layers.path("security.dir"),
        ca_file: layers.path("security.ca_file"),
        cert_file: layers.path("security.cert_file"),
        key_file: layers.path("security.key_file"),
        gossip_keys_file: layers.path("security.gossip_keys_file"),
        access_file: layers.path("security.access_file"),
        node_domain: layers.get::<Domain>("security.node_domain").0,
        admin_hosts: layers
            .get::<Vec<Host>>("security.admin_hosts")
            .into_iter()
            .map(|it| it.0)
            .collect(),
    };
    // An operator who names security files and no mode expects a secured node, so the default does not apply.
    let is_chosen = layers.is_set("security.mode") && !layers.has_refused("security.mode");
    if security.names_files() && !is_chosen {
        security.mode = SecurityMode::Enforced;
    }
    if !security.names_files() {
        layers.refuse_unused_security_dir();
    }
    if let Some(why) = security.conflict() {
        let key = if layers.is_set("security.mode") { "security.mode" } else { "security.dir" };
        layers.refuse(key, why);
    }
    security
}

/// The admin port answers to the name on which it listens. [`Listen`] keeps only the address.
fn add_listen_name(layers: &mut Layers, hosts: &mut Vec<String>) {
    if layers.names.is_named("listen.admin")
        && let Address::Name(name) = layers.get("listen.admin")
        && name.host() != "localhost"
        && !hosts.iter().any(|host| host == name.host())
    {
        hosts.push(name.host().to_owned());
    }
}

fn recovery(layers: &mut Layers) -> Consent {
    Consent {
        rollback: layers.get("recovery.accept_rollback"),
        lost: layers.get("recovery.accept_loss"),
    }
}

fn redis(layers: &mut Layers, [standalone, cluster]: [Option<SocketAddr>; 2]) -> Redis {
    // The upper bound keeps a script well within the default replica timeout.
    let (least, most) = (Duration::from_millis(1), Duration::from_millis(100));
    let texts = |labels: Vec<Label>| labels.into_iter().map(|it| it.0).collect::<Vec<_>>();
    let mut listener = |listen, listen_key, advertise_key| RedisListener {
        listen,
        is_auto: is_auto(layers, listen_key),
        advertise: layers.get(advertise_key),
    };
    Redis {
        standalone: listener(standalone, "listen.redis", "advertise.redis"),
        cluster: listener(cluster, "listen.redis_cluster", "advertise.redis_cluster"),
        allow_non_atomic: layers.get("redis.allow_non_atomic"),
        ordered_pipelines: layers.get("redis.ordered_pipelines"),
        concurrent_pipelines: layers.get("redis.concurrent_pipelines"),
        script_time: duration(layers, "redis.script_time", least, most),
        sentinel_names: texts(layers.get("redis.sentinel_names")),
        single_master_clients: texts(layers.get("redis.single_master_clients")),
    }
}

fn is_auto(layers: &Layers, key: &'static str) -> bool {
    layers.literal(key) == values::quoted(AUTO)
}

fn memory(layers: &mut Layers, internal: SocketAddr, bootstrap: &Bootstrap) -> Memory {
    let AutoSize(budget) = layers.get("memory.budget");
    if budget.is_some_and(|budget| budget < budget::BUDGET_MIN) {
        let why = format!("the minimum is {}", size_text(budget::BUDGET_MIN));
        layers.refuse("memory.budget", why);
    }
    let nodes = layers.number("memory.nodes", 0, 1024);
    Memory { budget, nodes, local_nodes: local_nodes(internal, bootstrap) }
}

/// The nodes on this machine, as far as the settings show them. A node that advertises a loopback
/// address shares the machine with its whole cluster.
fn local_nodes(internal: SocketAddr, bootstrap: &Bootstrap) -> u16 {
    if !internal.ip().is_loopback() {
        return 1;
    }
    let own = internal.to_string();
    let others = bootstrap.seeds.iter().filter(|seed| seed.to_string() != own).count();
    u16::try_from(bootstrap.founders.len().max(others + 1)).unwrap_or(u16::MAX)
}

impl Storage {
    fn of(layers: &mut Layers, memory: &Memory) -> Self {
        let shares = memory.shares();
        let (AutoSize(cache), AutoSize(record_cache)) =
            (layers.get("storage.cache"), layers.get("storage.record_cache"));
        Self {
            durability: layers.get("storage.durability"),
            min_free: layers.get::<Size>("storage.min_free").0,
            cache: cache.unwrap_or(shares.block_cache),
            record_cache: record_cache.unwrap_or(shares.record_cache),
        }
    }
}

/// Bytes a second.
fn rate(layers: &mut Layers, key: &'static str) -> u64 {
    let Size(rate) = layers.get(key);
    if rate < RATE_MIN && !layers.has_refused(key) {
        layers.refuse(key, format!("{}: the minimum is 64KiB", size_text(rate)));
    }
    rate.max(RATE_MIN)
}

fn environment_here() -> impl Iterator<Item = (String, String)> {
    let text = |part: std::ffi::OsString| part.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

impl NodeSettings {
    fn of(layers: &mut Layers) -> Self {
        let name = layers.get::<Option<NodeName>>("node.name").unwrap_or_else(|| {
            let why = "every node needs a unique name, for example `node-0`: set it in the file, with \
                 COTERIE__NODE__NAME, or with --set node.name=node-0";
            if !layers.has_refused("node.name") {
                layers.refuse("node.name", why.to_owned());
            }
            stand_in()
        });
        Self {
            name,
            data: layers.data_directory(),
            zone: layers.label("node.zone"),
            weight: layers.number("node.weight", 1, 1000),
        }
    }
}

/// Takes the place of a name that is not known, so that all problems are found at once; settings
/// with a problem are never used.
fn stand_in() -> NodeName {
    NodeName::new("unnamed-0").unwrap_or_else(|_| unreachable!("a plain name"))
}

impl Listen {
    /// Also returns `listen.redis` and `listen.redis_cluster`.
    fn of(layers: &mut Layers, mode: SecurityMode) -> (Self, [Option<SocketAddr>; 2]) {
        // A Redis port that is "auto" stays closed here. `coterie serve` opens it if it finds it free.
        let redis: [(_, Option<Address>); 2] = ["listen.redis", "listen.redis_cluster"]
            .map(|key| (key, if is_auto(layers, key) { None } else { layers.get(key) }));
        let insecure: bool = layers.get("listen.insecure");
        let mut taken: Vec<(&str, SocketAddr)> = Vec::new();
        let mut listen = |key: &'static str, address: Option<Address>| {
            let address = address.unwrap_or_else(|| layers.get(key));
            let address = layers.resolve(address, key, None);
            if !insecure && mode != SecurityMode::Enforced && !is_loopback(address.ip()) {
                let why = "this port requires no TLS and no authentication: enforce security \
                     (docs/security.md), listen on 127.0.0.1, or set listen.insecure = true if the \
                     network is trusted";
                layers.refuse(key, why.to_owned());
            }
            let same = taken.iter().find(|other| other.1.port() == address.port());
            if let Some((other, _)) = same {
                layers.refuse(key, format!("{other} already uses this port"));
            }
            taken.push((key, address));
            address
        };
        let [client, internal, admin] =
            ["listen.client", "listen.internal", "listen.admin"].map(|key| listen(key, None));
        let redis = redis.map(|(key, address)| address.map(|it| listen(key, Some(it))));
        (Self { client, internal, admin, insecure }, redis)
    }
}

/// Also if it is written as an IPv4 address within IPv6.
fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

impl Advertise {
    fn of(layers: &mut Layers, listen: &Listen) -> Self {
        let client = advertised(layers, "advertise.client", "listen.client", listen.client);
        let key = "advertise.internal";
        let internal: Address = advertised(layers, key, "listen.internal", listen.internal);
        // A refused `listen.internal` is only a stand-in.
        let socket = (!layers.has_refused("listen.internal")).then_some(listen.internal);
        Self {
            client,
            internal: layers.resolve(internal, key, socket),
            admin: advertised(layers, "advertise.admin", "listen.admin", listen.admin),
        }
    }
}

fn advertised<T: Parse + From<SocketAddr>>(
    layers: &mut Layers,
    key: &'static str,
    listen_key: &str,
    listen: SocketAddr,
) -> T {
    if let Some(given) = layers.get::<Option<T>>(key) {
        return given;
    }
    if listen.ip().is_unspecified() && !layers.has_refused(key) {
        let why = format!(
            "{listen_key} is {listen}, which is not an address to connect to: set the address at \
             which others reach this node"
        );
        layers.refuse(key, why);
    }
    listen.into()
}

impl Bootstrap {
    fn of(layers: &mut Layers, name: &NodeName) -> Self {
        let expect: u64 = layers.number("bootstrap.expect", 1, FOUNDERS_MAX);
        let mut founders: Vec<NodeName> = layers.get("bootstrap.founders");
        let given = founders.len() as u64;
        founders.cold_sort();
        founders.dedup();
        if founders.len() as u64 != given {
            layers.refuse("bootstrap.founders", "a name is listed twice".to_owned());
        } else if given > FOUNDERS_MAX {
            layers.refuse("bootstrap.founders", format!("at most {FOUNDERS_MAX} are allowed"));
        } else if given > 0 && layers.is_set("bootstrap.expect") && expect != given {
            let why =
                format!("bootstrap.founders names {given} nodes; set only one of the two settings");
            layers.refuse("bootstrap.expect", why);
        } else if given == 0 {
            founders = derived_founders(name, expect).unwrap_or_else(|| {
                let why = format!(
                    "cannot derive the initial members from the node name `{name}`: list them, \
                     or use node names that end in -0, -1 and so on"
                );
                layers.refuse("bootstrap.founders", why);
                vec![name.clone()]
            });
        }
        let (seeds, automatic) = (layers.get("bootstrap.seeds"), layers.get("bootstrap.automatic"));
        Self { founders, seeds, automatic }
    }
}

impl Replication {
    fn of(layers: &mut Layers, bootstrap: &Bootstrap) -> Self {
        let replicas: u8 = layers.number("replication.replicas", 1, 15);
        let founders = bootstrap.founders.len();
        let refused =
            |layers: &Layers, keys: &[&str]| keys.iter().any(|key| layers.has_refused(key));
        let known =
            !refused(layers, &["bootstrap.founders", "bootstrap.expect", "replication.replicas"]);
        if known && founders < usize::from(replicas) {
            let nodes =
                if founders == 1 { "1 node".to_owned() } else { format!("{founders} nodes") };
            let why = format!(
                "each replica needs its own node, but the cluster would start with {nodes} \
                 (bootstrap.expect or bootstrap.founders): start with at least {replicas}, or \
                 set replication.replicas = {founders}"
            );
            layers.refuse("replication.replicas", why);
        }
        Self {
            replicas,
            partitions: layers.number("replication.partitions", 1, 16_384),
            min_zones: layers.get::<AutoZones>("replication.min_zones").0,
            sloppy: layers.get("replication.sloppy"),
        }
    }
}

impl Limits {
    fn of(layers: &mut Layers) -> Self {
        let value = size(layers, "limits.value_bytes", 1, VALUE_BYTES_MAX);
        let least = value + RECORD_BYTES_BESIDE;
        let record = size(layers, "limits.record_bytes", least, RECORD_BYTES_MAX);
        let count = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        Self {
            value_bytes: count(value),
            siblings: layers.number("limits.siblings", 1, 1024),
            record_bytes: count(record),
            in_flight: layers.number("limits.in_flight", 1, 1_000_000),
        }
    }
}

impl Timeouts {
    fn of(layers: &mut Layers) -> Self {
        let (least, most) = (Duration::from_millis(10), seconds(600));
        let request = duration(layers, "timeouts.request", least, most);
        let least = Duration::from_millis(1);
        Self {
            request,
            replica: duration(layers, "timeouts.replica", least, request),
            hedge: duration(layers, "timeouts.hedge", least, request),
        }
    }
}

fn slow_request(layers: &mut Layers) -> Duration {
    duration(layers, "telemetry.slow_request", Duration::from_millis(1), seconds(600))
}

/// None for zero.
fn metrics_interval(layers: &mut Layers) -> Option<Duration> {
    let key = "telemetry.metrics_interval";
    let every = duration(layers, key, Duration::ZERO, METRICS_INTERVAL_MAX);
    if !every.is_zero() && every < METRICS_INTERVAL_MIN {
        layers.refuse(key, format!("{}: use at least 1s, or 0s to disable", duration_text(every)));
    }
    Some(every).filter(|every| !every.is_zero())
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn size(layers: &mut Layers, key: &'static str, low: u64, high: u64) -> u64 {
    let size = layers.get::<Size>(key).0;
    if !(low..=high).contains(&size) {
        let (low, high) = (size_text(low), size_text(high));
        layers.refuse(key, format!("expected {low} to {high}"));
    }
    size.clamp(low, high.max(low))
}

fn duration(layers: &mut Layers, key: &'static str, low: Duration, high: Duration) -> Duration {
    let time: Duration = layers.get(key);
    if !(low..=high).contains(&time) {
        let (low, high) = (duration_text(low), duration_text(high));
        layers.refuse(key, format!("expected {low} to {high}"));
    }
    time.clamp(low, high.max(low))
}

/// Reads the settings until every name resolves to a local address, or `limit` has passed. `note`
/// is told once what is being waited for. Any other problem ends the wait at once.
fn await_settings(
    mut read: impl FnMut() -> Layers,
    limit: Duration,
    note: impl FnOnce(&str),
) -> Result<Config, ConfigError> {
    let (start, mut note) = (Instant::now(), Some(note));
    loop {
        let mut layers = read();
        let settings = Config::of(&mut layers);
        let Names { pending, unresolved, .. } = layers.names;
        let is_invalid = settings.as_ref().is_err_and(|error| error.problems.len() > unresolved);
        if pending.is_empty() || is_invalid || start.elapsed() >= limit {
            return settings;
        }
        if let Some(note) = note.take() {
            note(&pending.join("; "));
        }
        std::thread::sleep(RETRY_EVERY);
    }
}

#[cfg(test)]
mod tests;
