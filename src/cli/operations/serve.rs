//! `serve`: one node.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use clap::Args;
use coterie_base::{NodeId, NodeName};
use coterie_client::security;
use coterie_node::config::budget::{Budget, allocator};
use coterie_node::config::{Config, LogFormat, Redis, SecurityMode};
use coterie_node::gossip::SeedError;
use coterie_node::security::Security;
use coterie_node::server::Reserved;
use coterie_node::telemetry::log_queue;
use coterie_node::{server as node, telemetry};
use coterie_store::DataDirectory;
use serde::Serialize;

use super::{dev, local};
use crate::diagnosis::settings::Layers;
use crate::support::exit::{Coded, Exit};
use crate::support::runtime::on_one_thread;
use crate::support::term::Output;
use crate::support::{exit, failure, shutdown, term};

const FIRST_STEPS: &str = "To try Coterie without a configuration, run one of:
  coterie local          three nodes on this machine
  coterie serve --dev    a single node";

/// Run one node
#[derive(Args, Debug)]
#[command(after_help = "\
Settings are applied in this order, and later ones override earlier ones: the built-in defaults,
each --config FILE, environment variables (COTERIE__SECTION__KEY), each --set. SIGTERM or Ctrl-C
shuts the node down gracefully.

A node with an empty data directory joins the cluster of its seeds. A new cluster waits for `coterie
init`. To run several nodes on one machine, use `coterie local`.

Examples:
  coterie serve --dev                                a single node with no configuration
  coterie serve --config coterie-data/node-0.toml
  coterie serve --config base.toml --config node-1.toml --set log.level=debug
  coterie serve --config node-1.toml --check         validate without starting")]
pub struct ServeArgs {
    #[command(flatten)]
    layers: Layers,
    /// Run a single-node cluster for development, with no configuration
    ///
    /// The node listens for clients on 127.0.0.1:7400, and for Redis clients on port 7403 if that is
    /// free. It stores one copy of each key in ./coterie-dev-data. Environment variables and --set
    /// override these settings.
    ///
    /// With COTERIE_DEV_HOST=0.0.0.0, which the container image sets, the client, Redis and admin
    /// ports listen on all interfaces, without authentication.
    #[arg(long, conflicts_with = "config")]
    #[expect(clippy::doc_markdown, reason = "the comment is help text")]
    dev: bool,
    /// Check the settings, security files, ports and data directory without starting the node
    ///
    /// The check writes nothing and does not open the stored data. The exit code is 2 if the node
    /// could not start.
    #[arg(long)]
    check: bool,
    /// Output format of --check
    #[arg(short, long, value_enum, default_value_t, requires = "check")]
    output: Output,
    /// Shut down when standard input is closed, for example by the parent process exiting
    #[arg(long)]
    exit_with_parent: bool,
}

/// Runs the command: reads the settings, then runs the node until it is asked to stop.
///
/// # Errors
/// If the settings are wrong or the node cannot run on.
pub fn serve(args: &ServeArgs) -> anyhow::Result<Exit> {
    let mut settings = args.settings()?;
    let client = settings.listen.client;
    if settings.redis.standalone.is_auto {
        settings.redis.standalone.listen = if_free(&settings, Redis::auto_address(client), "Redis");
    }
    if settings.redis.cluster.is_auto {
        let address = Redis::auto_cluster_address(client);
        settings.redis.cluster.listen = if_free(&settings, address, "Redis Cluster");
    }
    if args.check {
        return check(&settings, args.output);
    }
    if let Some(address) = settings.redis.standalone.listen.filter(|_| args.dev) {
        let secure = settings.security.mode == SecurityMode::Enforced;
        let command = local::redis_cli(dev::reachable(address), secure);
        announce(&settings, &format!("Redis clients: {command}"));
    }
    if let Some(warning) = dev::exposure(&settings).filter(|_| args.dev) {
        announce(&settings, &warning);
    }
    allocator::fit(settings.memory.bytes());
    // From here on SIGTERM is handled, so no thread may block on standard error.
    log_queue::capture_panics();
    let _flush = log_queue::FlushOnDrop;
    match node::run_server(&settings, asked_to_stop(args.exit_with_parent)).map_err(as_usage_error)
    {
        Ok(()) => Ok(Exit::Ok),
        // The node has stopped in order to be rebuilt under a new node ID, which takes a restart.
        Err(error) if error.is::<node::ComesBack>() => Ok(report(&start_again())),
        // The node has already logged the cause.
        Err(error) if error.is::<node::Failed>() => Ok(Exit::Error),
        Err(error) if settings.log.format == LogFormat::Json => {
            telemetry::apart(&settings.log, || tell(&error));
            Ok(exit::of_error(&error))
        }
        Err(error) => Ok(report(&error)),
    }
}

/// The address for a listener that is "auto". If it cannot be used, this says why.
fn if_free(settings: &Config, address: Option<SocketAddr>, port: &str) -> Option<SocketAddr> {
    let (listen, redis) = (&settings.listen, settings.redis.addresses().into_iter().flatten());
    let own: Vec<u16> = redis.chain([listen.internal, listen.admin]).map(|it| it.port()).collect();
    let why = match address {
        None => "it would be above 65535".to_owned(),
        Some(it) if own.contains(&it.port()) || TcpListener::bind(it).is_err() => {
            format!("{it} is in use")
        }
        Some(_) => return address,
    };
    announce(settings, &format!("Running without a {port} port: {why}."));
    None
}

/// Prints a line before the log starts. A JSON log stays JSON.
fn announce(settings: &Config, text: &str) {
    if settings.log.format == LogFormat::Json {
        telemetry::apart(&settings.log, || tracing::info!("{text}"));
    } else {
        term::note(text);
    }
}

/// A security file that cannot be used is a configuration error.
fn as_usage_error(error: anyhow::Error) -> anyhow::Error {
    let Some(cause) = error.downcast_ref::<security::Error>() else { return error };
    let source = Some(cause.clone().into());
    Coded { exit: Exit::Usage, message: error.to_string(), source }.into()
}

/// Prints the error that ends the node, and returns the exit code.
fn report(error: &anyhow::Error) -> Exit {
    log_queue::print(&failure::text(error));
    exit::of_error(error)
}

impl ServeArgs {
    fn settings(&self) -> anyhow::Result<Config> {
        // A node that starts waits for the DNS records of its host names. `--check` reports them at once.
        let load = if self.check { Layers::settings } else { Layers::await_settings };
        if self.dev {
            return load(&dev::layers(&self.layers, dev::host()?));
        }
        match load(&self.layers) {
            Err(error) if self.layers.is_unconfigured() => {
                Err(Coded::error(Exit::Usage, format!("{error}\n\n{FIRST_STEPS}")))
            }
            settings => settings.and_then(require_fixed_directory),
        }
    }
}

/// A path that depends on the working directory only opens an existing node. Otherwise a restart
/// from another directory would start an empty one.
fn require_fixed_directory(settings: Config) -> anyhow::Result<Config> {
    let data = &settings.node.data;
    if data.is_absolute() || DataDirectory::holds_a_node(data) {
        return Ok(settings);
    }
    let message = format!(
        "set node.data to the absolute path of the data directory, for example /var/lib/coterie: \
         `{}` depends on the working directory, and holds no node here",
        data.display()
    );
    Err(Coded::error(Exit::Usage, message))
}

/// Starts this very command again, in this very process: the directory is rebuilt under a new node ID. Returns
/// only if that is not possible.
fn start_again() -> anyhow::Error {
    // `exec` runs no destructors.
    drop(log_queue::FlushOnDrop);
    let advice = "cannot restart automatically; restart this node so that it gets a new node ID \
                  and is rebuilt";
    let Ok(program) = std::env::current_exe() else { return anyhow::anyhow!(advice) };
    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_else(|| program.clone().into());
    anyhow::Error::new(Command::new(&program).arg0(name).args(words).exec()).context(advice)
}

/// The error and its causes, for programs.
fn tell(error: &anyhow::Error) {
    let causes: Vec<String> = error.chain().skip(1).map(ToString::to_string).collect();
    tracing::error!(cause = causes.join(": "), "the node cannot run: {error}");
}

/// What would run.
#[derive(Serialize)]
struct CheckDocument<'a> {
    node: &'a str,
    cluster: &'a str,
    data: &'a Path,
    /// The node ID in the data directory, or `None` if the directory is new.
    disk: Option<String>,
    client: SocketAddr,
    internal: SocketAddr,
    admin: SocketAddr,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis_cluster: Option<SocketAddr>,
    founders: Vec<&'a str>,
    seeds: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// N, if this node bootstraps.
    replicas: u8,
    /// The value of `security.mode`.
    security: &'static str,
    /// When the node's certificate expires, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_expires: Option<String>,
}

/// Looks at everything that would keep the node from running, and says what would run.
fn check(settings: &Config, output: Output) -> anyhow::Result<Exit> {
    let cannot = |error: Box<dyn std::error::Error + Send + Sync>| Coded {
        exit: Exit::Usage,
        message: format!("{} cannot start", settings.node.name),
        source: Some(error),
    };
    let security = Security::load(&settings.security, &settings.node.name)
        .map_err(|error| cannot(error.into()))?;
    let expires = security.map(|security| security.current().expires());
    Budget::claim(settings).map_err(|error| cannot(error.into()))?;
    let disk = look(settings).map_err(cannot)?;
    let redis = settings.redis.addresses();
    drop(Reserved::bind(&settings.listen, redis).map_err(|error| cannot(error.into()))?);
    let warnings = on_one_thread(check_seeds(settings))?;
    let (node, listen) = (&settings.node, &settings.listen);
    let found = CheckDocument {
        node: node.name.as_str(),
        cluster: &settings.cluster.name,
        data: &node.data,
        disk: disk.map(|id| id.to_string()),
        client: listen.client,
        internal: listen.internal,
        admin: listen.admin,
        redis: settings.redis.standalone.listen,
        redis_cluster: settings.redis.cluster.listen,
        founders: settings.bootstrap.founders.iter().map(NodeName::as_str).collect(),
        seeds: settings.bootstrap.seeds.iter().map(ToString::to_string).collect(),
        warnings,
        replicas: settings.replication.replicas,
        security: settings.security.mode.name(),
        certificate_expires: expires.map(|at| humantime::format_rfc3339_seconds(at).to_string()),
    };
    match output {
        Output::Json => term::json(&found)?,
        Output::Text => print(&found)?,
    }
    Ok(Exit::Ok)
}

/// Names each seed that cannot be used now. It fails only if every seed has another IP version than this node, because
/// other errors, such as a missing DNS record, may pass.
async fn check_seeds(settings: &Config) -> anyhow::Result<Vec<String>> {
    let (seeds, mut warnings, mut hopeless) = (node::seeds(settings), Vec::new(), 0);
    for seed in &seeds {
        if let Err(error) = seed.resolve(settings.listen.internal).await {
            hopeless += usize::from(matches!(error, SeedError::OtherVersion { .. }));
            warnings.push(format!("cannot use the seed {seed}: {error}"));
        }
    }
    if hopeless > 0 && hopeless == seeds.len() {
        return Err(Coded::error(Exit::Usage, warnings.join("\n")));
    }
    Ok(warnings)
}

/// The node ID in the data directory, if there is one. It fails if the node could not run on that directory, which
/// includes going from enforced security straight to none.
fn look(settings: &Config) -> Result<Option<NodeId>, Box<dyn std::error::Error + Send + Sync>> {
    let (node, cluster) = (&settings.node, &settings.cluster.name);
    let id = DataDirectory::look(&node.data, &node.name)?;
    node::enforced::check(settings)?;
    match DataDirectory::noted_cluster(&node.data)? {
        Some(found) if found != *cluster => Err(format!(
            "the data directory {} belongs to cluster `{found}`, but cluster.name is `{cluster}`: \
             correct node.data or cluster.name",
            node.data.display()
        )
        .into()),
        _ => Ok(id),
    }
}

fn print(found: &CheckDocument) -> anyhow::Result<()> {
    let place = found.data.display();
    let data = match &found.disk {
        Some(id) => format!("{place} (node ID {id})"),
        None => format!("{place} (will be created)"),
    };
    let seeds = if found.seeds.is_empty() { "none".to_owned() } else { found.seeds.join(", ") };
    let (scheme, security) = match &found.certificate_expires {
        Some(at) => ("https", format!("{} (the certificate expires at {at})", found.security)),
        None => ("http", found.security.to_owned()),
    };
    let cluster_mode = found.redis_cluster.map(|address| format!("{address} (cluster mode)"));
    term::line("The node can start with these settings:")?;
    for (what, told) in [
        ("node", format!("{} in cluster {}", found.node, found.cluster)),
        ("data", data),
        ("clients", found.client.to_string()),
        ("internal", found.internal.to_string()),
        ("admin", format!("{scheme}://{}", found.admin)),
        ("redis", found.redis.map_or_default(|address| address.to_string())),
        ("redis", cluster_mode.unwrap_or_default()),
        ("security", security),
        ("bootstrap", found.founders.join(", ")),
        ("seeds", seeds),
        (
            "replicas",
            format!("{} (applies only when a new cluster is bootstrapped)", found.replicas),
        ),
    ] {
        if !told.is_empty() {
            term::line(format_args!("  {what:<10}{told}"))?;
        }
    }
    found.warnings.iter().for_each(|warning| term::note(format_args!("warning: {warning}")));
    Ok(())
}

/// Ends at SIGINT, SIGTERM or, if that was asked for, the end of the parent.
async fn asked_to_stop(exit_with_parent: bool) {
    let mut signals = match shutdown::Signals::install() {
        Ok(signals) => signals,
        Err(error) => {
            // Without handlers the signals end the process by themselves, and nothing
            // acknowledged is lost by that.
            log_queue::print(&failure::text(&error));
            return std::future::pending().await;
        }
    };
    let why = tokio::select! {
        signal = signals.next() => signal,
        never = shutdown::ignore_hangups() => match never {},
        () = shutdown::parent_gone(), if exit_with_parent => "standard input was closed by the \
             parent process",
    };
    tracing::info!(why, "asked to stop");
}
