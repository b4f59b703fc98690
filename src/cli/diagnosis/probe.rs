//! `probe`: a liveness check for containers, which needs no credentials.

use std::time::Duration;

use clap::Args;
use coterie_client::Client;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::args::Target;
use crate::support::exit::{Coded, Exit};
use crate::support::{args, term};

/// Shorter than the timeout of the image's health check, so that Docker records the cause.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Check that a node responds on its client port, without credentials
#[derive(Args, Debug)]
#[command(after_help = "\
The command calls the gRPC health service in plaintext, which works in every security mode. It is
the health check of the container image. A node that responds passes even if it is not ready. To
check the cluster, use `coterie status`.

Exit codes: 0 the node responds, 4 it does not.

Examples:
  coterie probe
  coterie probe --addr 10.0.0.10:7400")]
pub struct ProbeArgs {
    /// Client address of the node [default: the first address that other commands use]
    #[arg(long, value_name = "HOST:PORT", value_parser = args::address)]
    addr: Option<String>,
}

/// Runs the command.
///
/// # Errors
/// If the node does not respond.
pub async fn probe(args: ProbeArgs) -> anyhow::Result<Exit> {
    let address = match args.addr {
        Some(address) => address,
        None => Target::default().addresses()?.into_iter().next().unwrap_or_default(),
    };
    let address = address.trim_start_matches("https://");
    let failed = |cause: String| Coded {
        exit: Exit::Degraded,
        message: format!("no node responded at {address}"),
        source: Some(cause.into()),
    };
    let mut health = HealthClient::new(Client::builder().channel(address)?);
    let response = tokio::time::timeout(TIMEOUT, health.check(HealthCheckRequest::default()))
        .await
        .map_err(|_| failed(format!("timed out after {TIMEOUT:?}")))?
        .map_err(|status| failed(status.message().to_owned()))?;
    let is_ready = response.get_ref().status() == ServingStatus::Serving;
    let state = if is_ready { "and is ready" } else { "but is not ready" };
    term::line(format_args!("The node at {address} responds, {state}."))?;
    Ok(Exit::Ok)
}
