//! The init container of a pod: copies the zone label of its Kubernetes node to a file.
//!
//! Variables select the lookup, and the command is `coterie --version`, so a pod still starts after
//! a rollback to an older image. A failure keeps the last zone, and never keeps the pod from starting.

use std::env::var;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use coterie_client::security::{Roots, client_config, connect};
use coterie_node::config::ZONE_FILE;
use coterie_store::replace_file;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::support::runtime::on_one_thread;
use crate::support::term;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const DEFAULT_LABEL: &str = "topology.kubernetes.io/zone";
/// A new pod's role binding and network policy can take seconds to apply.
const RETRY_FOR: Duration = Duration::from_secs(10);
const RETRY_EVERY: Duration = Duration::from_millis(500);
const ATTEMPT_MAX: Duration = Duration::from_secs(4);

/// Does nothing unless the environment names a node and a file.
pub(crate) fn run_if_asked() {
    let (Ok(node), Ok(file)) = (var("COTERIE_ZONE_OF_NODE"), var(ZONE_FILE)) else { return };
    let label = var("COTERIE_ZONE_LABEL").unwrap_or_else(|_| DEFAULT_LABEL.to_owned());
    let saved = on_one_thread(look_up(&node, &label)).and_then(|zone| {
        save(&file, &zone).with_context(|| format!("cannot write {file}"))?;
        Ok(zone)
    });
    term::note(match saved {
        Ok(zone) if zone.is_empty() => format!("{node} has no label {label}, and so no zone"),
        Ok(zone) => format!("{node} is in zone {zone}"),
        Err(error) => format!("warning: this pod keeps its last zone, if it has one: {error:#}"),
    });
}

async fn look_up(node: &str, label: &str) -> anyhow::Result<String> {
    let start = Instant::now();
    loop {
        let attempt = tokio::time::timeout(ATTEMPT_MAX, fetch(node, label)).await;
        let zone = attempt.unwrap_or_else(|_| Err(anyhow::anyhow!("timed out")));
        if zone.is_ok() || start.elapsed() > RETRY_FOR {
            return zone.with_context(|| format!("cannot get {node} from the Kubernetes API"));
        }
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

async fn fetch(node: &str, label: &str) -> anyhow::Result<String> {
    let host = var("KUBERNETES_SERVICE_HOST").context("KUBERNETES_SERVICE_HOST")?;
    let port: u16 = var("KUBERNETES_SERVICE_PORT").context("KUBERNETES_SERVICE_PORT")?.parse()?;
    let read = |name: &str| {
        let path = format!("{ACCOUNT}/{name}");
        std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
    };
    let (token, roots) = (read("token")?, Roots::from_pem(read("ca.crt")?.as_bytes())?);
    let stream = TcpStream::connect((host.as_str(), port)).await?;
    let stream =
        connect(stream, client_config(&roots, None, &[]), ServerName::try_from(host)?).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake::<_, String>(TokioIo::new(stream)).await?;
    tokio::spawn(connection.map(drop).boxed());
    let request = Request::get(format!("/api/v1/nodes/{node}"))
        .header(header::HOST, "kubernetes.default.svc")
        .header(header::AUTHORIZATION, format!("Bearer {}", token.trim()))
        .body(String::new())?;
    let body = sender.send_request(request).await?.into_body().collect().await?;
    zone_in(&body.to_bytes(), label)
}

/// The value of a label in the API's response, which is a `Node` or a `Status`. Empty if absent.
fn zone_in(body: &[u8], label: &str) -> anyhow::Result<String> {
    let object: Value = serde_json::from_slice(body).context("the response is not JSON")?;
    let why = object["message"].as_str().unwrap_or("the response is not a node");
    ensure!(object["kind"].as_str() == Some("Node"), "{why}");
    Ok(object["metadata"]["labels"][label].as_str().unwrap_or_default().to_owned())
}

/// A full disk or a crash leaves the old zone in place.
fn save(file: &str, zone: &str) -> std::io::Result<()> {
    if std::fs::read_to_string(file).is_ok_and(|old| old == zone) {
        return Ok(());
    }
    replace_file(file.as_ref(), zone.as_bytes())
}

#[cfg(test)]
mod tests {
    use coterie_node::config::Config;

    use super::*;

    #[test]
    fn a_refusal_is_not_mistaken_for_a_node_without_a_zone() {
        let node = br#"{"kind": "Node", "metadata": {"labels": {"rack": "r1"}}}"#;
        assert_eq!(zone_in(node, "rack").unwrap(), "r1");
        assert_eq!(zone_in(node, DEFAULT_LABEL).unwrap(), "");
        let refusal = br#"{"kind": "Status", "metadata": {}, "message": "forbidden"}"#;
        assert_eq!(zone_in(refusal, "rack").unwrap_err().to_string(), "forbidden");
        assert!(zone_in(b"Bad Gateway", "rack").is_err());
    }

    #[test]
    fn the_saved_zone_is_only_a_default() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("zone").display().to_string();
        let zone = |flag: &str| {
            let flags = ["node.name=node-0", "node.data=data", "bootstrap.seeds=127.0.0.1:1", flag];
            let environment = [(ZONE_FILE.to_owned(), file.clone())];
            Config::load(&[], environment, &flags.map(String::from)).unwrap().node.zone
        };
        assert_eq!(zone("node.weight=1"), "");
        save(&file, "east").unwrap();
        assert_eq!(zone("node.weight=1"), "east");
        assert_eq!(zone("node.zone=west"), "west");
    }
}
