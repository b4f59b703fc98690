//! `init`: creates the cluster, once.
//!
//! An empty data directory looks like a lost one, so no node can tell that a cluster is new. Before it asks a node to
//! create one, the command therefore gives an existing cluster time to reach that node, and looks for such a cluster at
//! the other addresses.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::Args;
use coterie_client::{Client, Error, ErrorKind};
use coterie_proto::{InitResponse, StatusResponse};
use futures_util::future::join_all;
use serde_json::json;
use tonic::Code;

use crate::support::args::{Show, some_time};
use crate::support::exit::{Coded, Exit};
use crate::support::nodes::client;
use crate::support::term::Output;
use crate::support::{exit, term};

/// The pause between two attempts.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Nodes that have just been started need this long, which is worth no message.
const QUIET_FOR: Duration = Duration::from_secs(2);
/// The members of an existing cluster dial a lost node at most 2 s apart. If its seeds omit them,
/// their calls are all that it hears of them, so it must have run this long before it is asked.
const LISTEN_FOR: Duration = Duration::from_secs(3);
/// A node learns within this time of a cluster that another `init` has just created.
const JOIN_WITHIN: Duration = Duration::from_secs(2);

/// Create a new cluster from its initial members
#[derive(Args, Debug)]
#[command(after_help = "\
Start the initial members (bootstrap.expect or bootstrap.founders), and run this command once, at
any node. It waits for nodes that are still starting. Restarts, upgrades, and new or replaced nodes
do not need it.

If the node belongs to the cluster already, nothing changes. The command refuses if one of the
node's peers, or another node in --addr, knows a cluster of this name. It cannot see members that
are down, so do not run it on the empty disks of an existing cluster. With security on, it needs the
admin role.

Exit codes: 0 the cluster exists, 1 refused, 4 timed out and nothing was created, 5 the outcome is
unknown (run the command again).

Examples:
  coterie init
  coterie init --addr 10.0.0.10:7400 --timeout 5m")]
pub struct InitArgs {
    /// How long to wait for the initial members
    #[arg(long, value_name = "DURATION", value_parser = some_time, default_value = "60s")]
    timeout: Duration,
    /// Do nothing if this file exists, and create it on success. For scripts that run at every
    /// start: keep the file apart from the nodes' disks
    #[arg(long, value_name = "FILE")]
    marker: Option<PathBuf>,
    #[command(flatten)]
    show: Show,
}

/// Runs the command.
///
/// # Errors
/// If a node refuses, the time runs out, or the marker cannot be read or written.
pub async fn init(args: InitArgs) -> anyhow::Result<Exit> {
    let Some(marker) = &args.marker else { return create(&args).await };
    let name = marker.display();
    if marker.try_exists().with_context(|| format!("cannot look for the marker {name}"))? {
        exit::told(match args.show.output {
            Output::Json => term::json(&json!({ "created": false })),
            Output::Text => {
                term::line(format_args!("The marker {name} exists. Nothing was changed."))
                    .map_err(Into::into)
            }
        })?;
        return Ok(Exit::Ok);
    }
    let exit = create(&args).await?;
    File::create(marker)
        .and_then(|file| file.sync_all())
        .with_context(|| format!("the cluster exists, but the marker {name} cannot be written"))?;
    Ok(exit)
}

async fn create(args: &InitArgs) -> anyhow::Result<Exit> {
    let (client, started) = (client(&args.show.target)?, Instant::now());
    let mut nodes = Candidates { addresses: client.addresses(), pinned: args.show.target.pinned };
    let (mut told, mut is_known) = (String::new(), true);
    let InitResponse { name, cluster_name, created } = loop {
        let error = match nodes.attempt(&client).await {
            Ok(Found::Cluster(response)) => break response,
            Ok(Found::OtherMember { address, cluster_name }) => bail!(
                "no cluster was created, because one exists already: the node at {address} belongs \
                 to {cluster_name:?}, but the one at {} does not. To join it, list a member in \
                 bootstrap.seeds; for a separate cluster, choose another cluster.name",
                nodes.addresses[0]
            ),
            Err(error) if nodes.may_pass(&error) => error,
            Err(error) => return Err(error.into()),
        };
        // One attempt with an unknown outcome may have created the cluster, whatever later attempts report.
        is_known &= error.outcome_is_known();
        let why = describe(&nodes.addresses[0], &error);
        if started.elapsed() >= args.timeout {
            let (exit, outcome) = if is_known {
                (Exit::Degraded, "no cluster was created")
            } else {
                (Exit::Unknown, "it is unknown whether the cluster was created")
            };
            let timeout = humantime::format_duration(args.timeout);
            return Err(Coded::error(exit, format!("{outcome} within {timeout}: {why}")));
        }
        if why != told && started.elapsed() >= QUIET_FOR && args.show.output == Output::Text {
            term::note(&why);
            told = why;
        }
        // With this reason the node takes the command, and only waits for something, so it is asked again.
        if error.reason() != "INIT_WAITS" {
            nodes.addresses.rotate_left(1);
        }
        tokio::time::sleep(RETRY_AFTER).await;
    };
    exit::told(match args.show.output {
        Output::Json => {
            term::json(&json!({ "node": name, "cluster_name": cluster_name, "created": created }))
        }
        Output::Text if created => {
            term::line(format_args!("Created the cluster {cluster_name:?}.")).map_err(Into::into)
        }
        Output::Text => term::line(format_args!(
            "The cluster {cluster_name:?} exists already. Nothing was changed."
        ))
        .map_err(Into::into),
    })?;
    Ok(Exit::Ok)
}

/// What ends the command, apart from an error.
enum Found {
    /// The node that was asked belongs to the cluster.
    Cluster(InitResponse),
    /// It does not, but another candidate does.
    OtherMember { address: String, cluster_name: String },
}

/// The nodes to ask. The first is next.
struct Candidates {
    addresses: Vec<String>,
    pinned: bool,
}

impl Candidates {
    async fn attempt(&mut self, client: &Client) -> Result<Found, Error> {
        let (mut status, mut member) = (client.status(&self.addresses[0]).await?, None);
        if status.cluster_id.is_empty() {
            let uptime = Duration::from_millis(status.uptime_ms);
            tokio::time::sleep(LISTEN_FOR.saturating_sub(uptime)).await;
            member = self.other_member(client, &status.cluster_name).await;
            if member.is_some() {
                tokio::time::sleep(JOIN_WITHIN).await;
            }
            // The node must have answered just before `Init` is sent. If it was paused during the waits above, it would
            // otherwise find the request in its socket when it resumes, perhaps hours later.
            status = client.status(&self.addresses[0]).await?;
        }
        match member.filter(|_| status.cluster_id.is_empty()) {
            Some(address) => Ok(Found::OtherMember { address, cluster_name: status.cluster_name }),
            None => self.ask(client, status).await.map(Found::Cluster),
        }
    }

    /// The address of another candidate that responds, and belongs to a cluster of this name.
    async fn other_member(&self, client: &Client, cluster_name: &str) -> Option<String> {
        let others = &self.addresses[1..];
        let answers = join_all(others.iter().map(|address| client.status(address))).await;
        let index = answers.into_iter().position(|answer| {
            answer.is_ok_and(|it| !it.cluster_id.is_empty() && it.cluster_name == cluster_name)
        })?;
        Some(others[index].clone())
    }

    /// Calls `Admin.Init` at the first candidate, which has just reported `status`.
    async fn ask(
        &mut self,
        client: &Client,
        status: StatusResponse,
    ) -> Result<InitResponse, Error> {
        match client.init(&self.addresses[0]).await {
            // An older release lacks the call, but its status shows that the cluster exists.
            Err(error) if error.code() == Code::Unimplemented && !status.cluster_id.is_empty() => {
                let (name, cluster_name) = (status.name, status.cluster_name);
                Ok(InitResponse { name, cluster_name, created: false })
            }
            // Only an initial member can create the cluster, and this node's peers may include one.
            Err(error) if is_not_initial(&error) && !self.pinned => {
                let others = status.members.into_iter().filter(|it| it.name != status.name);
                for address in others.map(|member| member.client_address) {
                    if !address.is_empty() && !self.addresses.contains(&address) {
                        self.addresses.push(address);
                    }
                }
                Err(error)
            }
            result => result,
        }
    }

    /// Whether waiting, or another node, may help. That includes `Unimplemented`, because another node may run a newer
    /// release.
    fn may_pass(&self, error: &Error) -> bool {
        if is_not_initial(error) {
            return !self.pinned || self.addresses.len() > 1;
        }
        let is_passing = matches!(
            error.kind(),
            ErrorKind::Unreachable | ErrorKind::Unavailable | ErrorKind::Timeout
        );
        is_passing && !error.is_denial() || error.code() == Code::Unimplemented
    }
}

fn is_not_initial(error: &Error) -> bool {
    error.reason() == "NOT_INITIAL_MEMBER"
}

fn describe(address: &str, error: &Error) -> String {
    if error.code() == Code::Unimplemented {
        format!("{address} runs a release without `coterie init`: ask an upgraded node")
    } else if error.is_an_answer() {
        format!("{address}: {}", error.message())
    } else {
        format!("waiting for a node to respond at {address}: {}", error.message())
    }
}
