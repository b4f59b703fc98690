//! An address that refuses connections, for tests.

use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The local end of a connection, which refuses others while the sockets are held.
///
/// A dropped listener would not do: a child that another test is spawning keeps it open until
/// `exec`, and after that anyone can take its port.
pub async fn closed_port() -> (SocketAddr, (TcpListener, TcpStream)) {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let (peer, socket) = (TcpListener::bind(any).await.unwrap(), TcpSocket::new_v4().unwrap());
    // A port that `connect` picks may be shared with other connections.
    socket.bind(any).unwrap();
    let stream = socket.connect(peer.local_addr().unwrap()).await.unwrap();
    (stream.local_addr().unwrap(), (peer, stream))
}
