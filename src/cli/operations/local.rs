//! `local`: a cluster in the foreground.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use coterie_base::text::some_of;
use serde::Serialize;

use crate::harness::cluster::{
    Cluster, Durability, POLL_INTERVAL, Place, Plan, RedisPorts, SecurityFiles,
};
use crate::support::exit::{Coded, Exit};
use crate::support::term::Output;
use crate::support::{shutdown, term};

/// Nodes on one machine find each other in a second or two; recovery of much data takes longer.
const READY_WITHIN: Duration = Duration::from_secs(120);
/// The nodes share the CPUs, so each adds to that time.
const READY_PER_NODE: Duration = Duration::from_secs(3);
/// The only source of `listen.redis` for this command, which rewrites the nodes' files.
const REDIS_VARIABLE: &str = "COTERIE__LISTEN__REDIS";

/// Run a cluster on this machine until Ctrl-C
#[derive(Args, Debug)]
#[command(after_help = "\
Node i listens for clients on PORT + 10*i. It uses the next port for other nodes, and the one
after that for admin HTTP. Its configuration is DIR/node-i.toml, its data is in DIR/node-i, and
its log is DIR/node-i.log. To run one node separately, pass its file to
`coterie serve --config`.

Node i also serves Redis clients on PORT + 10*i + 3, if that port is free. To move these ports, set
COTERIE__LISTEN__REDIS to the address of node 0. To keep them closed, set it to an empty value.

The replication factor is 3, or the number of nodes if there are fewer. Data is kept between runs,
and the cluster cannot be resized: for a different --nodes, use another directory.

With --secure, the certificates, keys and admin token are in DIR/security, which the
`coterie security` commands can update. The cluster stays secured while that directory exists.

Examples:
  coterie local                                  three nodes on ports 7400 to 7423
  coterie local --secure                         with TLS and a token; prints how to connect
  coterie local --nodes 5 --data /tmp/five
  coterie local --nodes 6 --zones 3
  coterie set greeting hello                     in another terminal")]
pub struct LocalArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    nodes: u16,
    /// Spread the nodes of a new cluster over this many zones, named a, b, c and so on
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=25))]
    zones: Option<u16>,
    /// Directory for configuration, data and logs
    #[arg(long, value_name = "DIR", default_value = "./coterie-data")]
    data: PathBuf,
    /// Client port of node 0
    #[arg(long, default_value_t = 7400)]
    port: u16,
    /// How durable a write must be before it is acknowledged
    #[arg(long, value_enum, default_value_t)]
    durability: Durability,
    /// Require TLS and credentials, and create the certificates and an admin token
    #[arg(long)]
    secure: bool,
    /// Output format of the node list
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

/// A node for programs.
#[derive(Debug, Serialize)]
struct NodeDocument {
    name: String,
    process: Option<u32>,
    client: String,
    internal: String,
    admin: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<char>,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token_file: Option<PathBuf>,
}

/// The Redis ports that the nodes are about to open.
#[derive(Default)]
struct RedisAddresses {
    /// By node.
    open: Vec<Option<SocketAddr>>,
    /// Describes each automatic port that is not available.
    taken: Vec<String>,
}

/// Runs the command.
///
/// # Errors
/// If a port is in use, a directory cannot be written or a node does not start.
pub async fn local(args: LocalArgs) -> anyhow::Result<Exit> {
    if args.zones > Some(args.nodes) {
        return Err(Coded::error(Exit::Usage, "--zones cannot exceed --nodes"));
    }
    let dir = std::path::absolute(&args.data)?;
    let mut plan = Plan::new(args.nodes, dir, args.port, args.durability)?;
    plan.secure = is_secure(&plan, args.secure)?;
    plan.redis = redis_ports()?;
    if let Some(warning) = plan.check_size()? {
        term::note(warning);
    }
    plan.set_zones(args.zones)?;
    let mut stop = shutdown::Signals::install()?;
    // Once the nodes run, their own Redis ports would look taken.
    let redis = RedisAddresses::probe(&plan)?;
    let mut cluster = Cluster::start(plan)?;
    let ran = run(&mut cluster, &redis, args.output, &mut stop).await;
    let killed = cluster.stop().await;
    for name in &killed {
        term::note(format_args!("{name} did not stop in time and was killed"));
    }
    ran.map(|()| if killed.is_empty() { Exit::Ok } else { Exit::Error })
}

/// Never runs in plaintext when there is a sign that security was wanted.
fn is_secure(plan: &Plan, asked: bool) -> anyhow::Result<bool> {
    let mut names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    if let Some(name) = names.find(|name| name.starts_with("COTERIE__SECURITY__")) {
        let message =
            format!("{name} does not apply to a local cluster: unset it, and use --secure");
        return Err(Coded::error(Exit::Usage, message));
    }
    let was_secure = plan.security_files().exist();
    if was_secure && !asked {
        let dir = plan.security_dir();
        term::note(format_args!("The cluster is secured, because {} exists.", dir.display()));
    }
    Ok(asked || was_secure)
}

fn redis_ports() -> anyhow::Result<RedisPorts> {
    let Some(value) = std::env::var_os(REDIS_VARIABLE) else { return Ok(RedisPorts::Auto) };
    match &*value.to_string_lossy() {
        "" => Ok(RedisPorts::Closed),
        "auto" => Ok(RedisPorts::Auto),
        address => address.parse().map(RedisPorts::From).map_err(|_| {
            let message = format!(
                "{REDIS_VARIABLE} must be empty, auto, or the IP address and port of node 0, such \
                 as 127.0.0.1:6379"
            );
            Coded::error(Exit::Usage, message)
        }),
    }
}

impl RedisAddresses {
    /// Fails if a port that the user chose is not available.
    fn probe(plan: &Plan) -> anyhow::Result<Self> {
        let mut found = Self::default();
        for node in (0..plan.nodes).filter(|_| plan.redis != RedisPorts::Closed) {
            let wanted = plan.redis_address(node);
            let open = wanted.filter(|address| TcpListener::bind(address).is_ok());
            if open.is_none() {
                let port =
                    wanted.map_or_else(|| "above 65535".to_owned(), |it| it.port().to_string());
                found.taken.push(format!("{port} (node-{node})"));
            }
            found.open.push(open);
        }
        anyhow::ensure!(
            plan.redis == RedisPorts::Auto || found.taken.is_empty(),
            "Redis ports are not available: {}. Choose others with {REDIS_VARIABLE}",
            some_of(&found.taken, ", ")
        );
        Ok(found)
    }

    fn of(&self, node: usize) -> Option<SocketAddr> {
        self.open.get(node).copied().flatten()
    }
}

async fn run(
    cluster: &mut Cluster,
    redis: &RedisAddresses,
    output: Output,
    stop: &mut shutdown::Signals,
) -> anyhow::Result<()> {
    print_addresses(cluster, redis, output)?;
    let secure = cluster.layout().secure;
    let command = redis.open.iter().flatten().next().map(|address| redis_cli(*address, secure));
    match (output, command) {
        (Output::Text, command) if secure => print_how_to_connect(cluster, command)?,
        (Output::Text, Some(command)) => term::line(format_args!("Redis clients: {command}"))?,
        (Output::Text, None) | (Output::Json, _) => {}
    }
    if !redis.taken.is_empty() {
        let ports = some_of(&redis.taken, ", ");
        term::note(format_args!("Running without these Redis ports, which are in use: {ports}."));
    }
    let replicas = u64::from(cluster.layout().replicas());
    if replicas < 3 {
        term::note(format_args!(
            "Warning: with fewer than 3 nodes, the cluster cannot tolerate a node failure. Each \
             key has {}.",
            term::count(replicas, "replica")
        ));
    }
    tokio::select! {
        signal = stop.next() => term::note(format_args!("{signal}: stopping")),
        failed = supervise(cluster, output) => failed?,
    }
    Ok(())
}

/// Reports readiness and every node that exits. Returns only with an error.
async fn supervise(cluster: &mut Cluster, output: Output) -> anyhow::Result<()> {
    let limit = READY_WITHIN + READY_PER_NODE * cluster.layout().nodes.into();
    let took = cluster.wait_ready(limit).await?;
    let told = format!("ready after {}. Press Ctrl-C to stop.", term::span(took));
    match output {
        Output::Text => term::line(told)?,
        Output::Json => term::note(told),
    }
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        while let Some(exit) = cluster.unexpected_exit() {
            term::note(exit);
            if cluster.running().next().is_none() {
                anyhow::bail!("all nodes have exited");
            }
            term::note("The other nodes are still running.");
        }
    }
}

/// A line for each node: its process and its addresses.
///
/// # Errors
/// If standard output is closed.
pub fn print_nodes(cluster: &Cluster, output: Output) -> anyhow::Result<()> {
    print_addresses(cluster, &RedisAddresses::default(), output)
}

fn print_addresses(
    cluster: &Cluster,
    redis: &RedisAddresses,
    output: Output,
) -> anyhow::Result<()> {
    let files = cluster.layout().secure.then(|| cluster.layout().security_files());
    let zone = |node: usize| cluster.layout().zone(u16::try_from(node).ok()?);
    if output == Output::Json {
        let document = |(node, (place, process)): (usize, (&Place, Option<u32>))| NodeDocument {
            name: place.name.clone(),
            process,
            client: place.client.to_string(),
            internal: place.internal.to_string(),
            admin: place.admin.to_string(),
            zone: zone(node),
            redis: redis.of(node),
            ca_file: files.as_ref().map(SecurityFiles::ca_file),
            token_file: files.as_ref().map(SecurityFiles::token_file),
        };
        return term::json(&cluster.places().enumerate().map(document).collect::<Vec<_>>());
    }
    let scheme = if files.is_some() { "https" } else { "http" };
    for (node, (place, process)) in cluster.places().enumerate() {
        let process = process.map_or_else(|| "-".to_owned(), |id| id.to_string());
        let zone = zone(node).map_or_default(|zone| format!("  zone {zone}"));
        let redis = redis.of(node).map_or_default(|address| format!("  redis {address}"));
        term::line(format_args!(
            "{}{zone}  process {process}  clients {}  internal {}  admin {scheme}://{}{redis}",
            place.name, place.client, place.internal, place.admin
        ))?;
    }
    term::line(format_args!("console: {}", cluster.console_url(0)))?;
    term::line(format_args!("data, configuration and logs: {}", cluster.layout().dir.display()))?;
    Ok(())
}

/// Prints lines to paste into a shell. They name the token's file, and not the token.
fn print_how_to_connect(cluster: &Cluster, redis_cli: Option<String>) -> anyhow::Result<()> {
    let (files, first) = (cluster.layout().security_files(), cluster.place(0));
    let [ca, token] = [files.ca_file(), files.token_file()]
        .map(|path| crate::support::suggestion::shell_word(path.as_os_str().as_encoded_bytes()));
    let header = r#"-H "authorization: Bearer $(cat "$COTERIE_TOKEN_FILE")""#;
    let lines = [
        String::new(),
        "To connect as the user admin, run in another terminal:".to_owned(),
        format!("  export COTERIE_ADDR={}", cluster.addresses().join(",")),
        format!("  export COTERIE_CA_FILE={ca}"),
        format!("  export COTERIE_TOKEN_FILE={token}"),
        "  coterie set greeting hello".to_owned(),
        format!("  grpcurl -cacert \"$COTERIE_CA_FILE\" {header} {} list", first.client),
        format!("  curl --cacert \"$COTERIE_CA_FILE\" {header} https://{}/metrics", first.admin),
    ];
    let redis_cli = redis_cli.map(|command| format!("  {command}"));
    for line in lines.into_iter().chain(redis_cli).chain([String::new()]) {
        term::line(line)?;
    }
    Ok(())
}

/// A command that connects to a Redis port. If `secure`, it reads the files that `coterie` reads.
pub(crate) fn redis_cli(address: SocketAddr, secure: bool) -> String {
    let command = format!("redis-cli -h {} -p {}", address.ip(), address.port());
    if !secure {
        return command;
    }
    // Unlike an argument, the variable does not show in the process list.
    format!(
        r#"REDISCLI_AUTH="$(cat "$COTERIE_TOKEN_FILE")" {command} --tls --cacert "$COTERIE_CA_FILE""#
    )
}
