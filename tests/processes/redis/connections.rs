//! Every port notices dead peers, and `status` names one that is full.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::{LONG, Redis, address, open_port};
use crate::cluster::{Cluster, http_get, single_node, until_ready};
use crate::common::{assert_says, eventually};
use crate::open_files::limit_files;
use crate::process::coterie;
use crate::turn;

/// For each open connection of a listener, whether the kernel will probe it within a minute.
#[cfg(target_os = "linux")]
fn are_probed(listener: SocketAddr) -> Vec<bool> {
    const ESTABLISHED: &str = "01";
    const KEEPALIVE_TIMER: &str = "02:";
    let std::net::IpAddr::V4(ip) = listener.ip() else { panic!("{listener}") };
    let local = format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), listener.port());
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let is_probed = |row: Vec<&str>| {
        let ticks = row[5].strip_prefix(KEEPALIVE_TIMER);
        ticks.is_some_and(|ticks| u32::from_str_radix(ticks, 16).unwrap() <= 6_000)
    };
    rows.filter(|row| row[1] == local && row[3] == ESTABLISHED).map(is_probed).collect()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_kernel_probes_the_idle_connections_of_every_port() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 1);
    let place = cluster.place_mut(0);
    let in_cluster_mode = SocketAddr::new(place.client.ip(), place.client.port() + 4);
    open_port(place);
    place.environment.push(("COTERIE__LISTEN__REDIS_CLUSTER", in_cluster_mode.to_string().into()));
    let cluster = cluster.run().await;
    let place = cluster.place(0);
    for listener in [place.client, place.internal, place.admin, address(place), in_cluster_mode] {
        let mut idle = Vec::new();
        eventually(LONG, async || {
            // Some ports close a connection that says nothing.
            if are_probed(listener).is_empty() {
                idle.push(TcpStream::connect(listener).await?);
            }
            let probed = are_probed(listener);
            anyhow::ensure!(probed.contains(&true), "{listener}: {probed:?}");
            Ok(())
        })
        .await;
    }
}

#[tokio::test]
async fn status_names_a_port_for_as_long_as_it_refuses_clients() {
    let (_turn, _dir, mut place) = single_node().await;
    limit_files(&mut place, 256, 256);
    open_port(&mut place);
    let _process = place.spawn().unwrap();
    until_ready(&place, LONG).await;
    let words = ["status", "--addr", &place.client.to_string(), "--exit-when-healthy"];
    coterie(&words).await.exits(0);

    let mut clients = Vec::new();
    for _ in 0..128 {
        clients.push(TcpStream::connect(address(&place)).await.unwrap());
    }
    let refusal = Redis::connect(address(&place)).await.reply().await;
    assert_eq!(refusal, "-ERR max number of clients reached");
    let warning = "refuses new connections to its Redis port, which is at its limit of";
    assert_says(&coterie(&words[..3]).await.exits(4).out, &["DEGRADED", warning]);

    // With the client port full too, only the admin port can tell.
    for _ in 0..128 {
        let mut client = TcpStream::connect(place.client).await.unwrap();
        // The node may have closed it already.
        let _ = client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
        clients.push(client);
    }
    eventually(LONG, async || {
        let (_, body) = http_get(place.admin, "/cluster/status").await.unwrap();
        let status: Value = serde_json::from_str(&body)?;
        let troubles = status["members"][0]["troubles"].to_string();
        anyhow::ensure!(
            troubles.contains("its client port") && troubles.contains(warning),
            "{body}"
        );
        assert_eq!(status["verdict"], json!("degraded"));
        Ok(())
    })
    .await;
    let metrics = async || http_get(place.admin, "/metrics").await.unwrap().1;
    assert_says(&metrics().await, &["coterie_port_refusing{port=\"redis\"} 1\n"]);

    drop(clients);
    coterie(&words).await.exits(0);
    assert_says(&metrics().await, &["coterie_port_refusing{port=\"redis\"} 0\n"]);
}
