//! TCP proxies between clients and nodes, which can hold back what the clients send.
//!
//! A proxy has accepted those bytes, so a client cannot take them back by closing its connection.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// The pause after each held segment. A node that read a request together with its cancellation, or with
/// the end of the connection, would not start it.
const SEGMENT_GAP: Duration = Duration::from_millis(100);
const SEGMENT_BYTES: usize = 64 * 1024;

/// A proxy in front of one node. Dropping it closes its connections.
#[derive(Debug)]
pub struct Proxy {
    pub address: String,
    gate: Arc<watch::Sender<Gate>>,
    _task: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Gate {
    is_closed: bool,
    /// The segments that were held back, and that have not been passed on yet.
    held: usize,
    /// Those that the node has accepted since the gate last closed.
    delivered: usize,
}

impl Proxy {
    /// Listens on a free port of 127.0.0.1.
    pub async fn start(node: String) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, gate) = (listener.local_addr()?.to_string(), Arc::default());
        let mut task = JoinSet::new();
        task.spawn(accept(listener, node, Arc::clone(&gate)));
        Ok(Self { address, gate, _task: task })
    }

    /// Holds back all that clients send from now on. Responses still pass.
    pub fn hold(&self) {
        self.gate.send_modify(|gate| (gate.is_closed, gate.delivered) = (true, 0));
    }

    /// Delivers what was held back, and returns the number of segments.
    pub async fn release(&self) -> usize {
        self.gate.send_modify(|gate| gate.is_closed = false);
        self.gate.subscribe().wait_for(|gate| gate.held == 0).await.map_or(0, |gate| gate.delivered)
    }
}

async fn accept(listener: TcpListener, node: String, gate: Arc<watch::Sender<Gate>>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        connections.spawn(relay(client, node.clone(), gate.clone()));
    }
}

async fn relay(
    mut client: TcpStream,
    node: String,
    gate: Arc<watch::Sender<Gate>>,
) -> io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_node, mut to_node)) =
        (client.split(), node.split());
    let (sender, mut segments) = mpsc::unbounded_channel();
    let gate = &gate;
    let read = async move {
        let mut buffer = BytesMut::with_capacity(SEGMENT_BYTES);
        while from_client.read_buf(&mut buffer).await.is_ok_and(|bytes| bytes > 0) {
            let is_held = gate.send_if_modified(|gate| {
                gate.held += usize::from(gate.is_closed);
                gate.is_closed
            });
            let _ = sender.send((buffer.split(), is_held));
            buffer.reserve(SEGMENT_BYTES);
        }
    };
    let write = async {
        while let Some((segment, is_held)) = segments.recv().await {
            if is_held {
                let _ = gate.subscribe().wait_for(|gate| !gate.is_closed).await.map(drop);
            }
            let is_written = to_node.write_all(&segment).await.is_ok();
            if is_held {
                tokio::time::sleep(SEGMENT_GAP).await;
                gate.send_modify(|gate| {
                    gate.held -= 1;
                    gate.delivered += usize::from(is_written);
                });
            }
        }
        let _ = to_node.shutdown().await;
    };
    let respond = async {
        let _ = tokio::io::copy(&mut from_node, &mut to_client).await;
        let _ = to_client.shutdown().await;
        // The client may be gone, and the node must not notice that before it has read everything.
        let _ = tokio::io::copy(&mut from_node, &mut tokio::io::sink()).await;
    };
    tokio::join!(read, write, respond);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn held_bytes_arrive_after_the_release_although_the_client_has_closed() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let proxy = Proxy::start(listener.local_addr().unwrap().to_string()).await.unwrap();
        let mut client = TcpStream::connect(&proxy.address).await.unwrap();
        let (mut node, _) = listener.accept().await.unwrap();
        proxy.hold();
        client.write_all(b"late").await.unwrap();
        drop(client);
        proxy.gate.subscribe().wait_for(|gate| gate.held > 0).await.map(drop).unwrap();
        assert_eq!(node.try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert_eq!(proxy.release().await, 1);
        let mut received = Vec::new();
        node.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"late");
    }
}
