//! Network latency between the nodes of a cluster, from a relay in front of each internal port.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::cluster::Cluster;

/// Delays the streams of a planned cluster by `delay` in each direction. Gossip is not delayed.
pub async fn delay_streams(cluster: &mut Cluster, delay: Duration) {
    let relay_of = |internal: SocketAddr| SocketAddr::new(internal.ip(), internal.port() + 8);
    for node in 0..cluster.size() {
        let place = cluster.place_mut(node);
        let at = relay_of(place.internal);
        place.seeds.iter_mut().for_each(|seed| *seed = relay_of(*seed));
        place.environment.push(("COTERIE__ADVERTISE__INTERNAL", at.to_string().into()));
        let (tcp, udp) = (TcpListener::bind(at).await.unwrap(), UdpSocket::bind(at).await.unwrap());
        tokio::spawn(relay(tcp, udp, place.internal, delay));
    }
}

async fn relay(tcp: TcpListener, udp: UdpSocket, to: SocketAddr, delay: Duration) {
    let mut datagram = vec![0; 64 << 10];
    loop {
        tokio::select! {
            Ok(length) = udp.recv(&mut datagram) => {
                let _ = udp.send_to(&datagram[..length], to).await;
            }
            Ok((near, _)) = tcp.accept() => {
                let Ok(far) = TcpStream::connect(to).await else { continue };
                near.set_nodelay(true).and(far.set_nodelay(true)).unwrap();
                let (near, far) = (near.into_split(), far.into_split());
                tokio::spawn(copy(near.0, far.1, delay));
                tokio::spawn(copy(far.0, near.1, delay));
            }
        }
    }
}

/// Forwards the bytes and the end of a stream, each `delay` after it arrived.
async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut in_transit) = mpsc::unbounded_channel();
    let read = async move {
        loop {
            let mut bytes = Vec::with_capacity(16 << 10);
            let length = from.read_buf(&mut bytes).await.unwrap_or(0);
            if sender.send((Instant::now() + delay, bytes)).is_err() || length == 0 {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, bytes)) = in_transit.recv().await {
            sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}
