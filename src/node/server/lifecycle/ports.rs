//! The ports of a node, bound before anything is written to disk.

use std::io::{Error, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};

use socket2::{Domain, Socket, Type};

use crate::config::Listen;

/// Connections that may wait to be accepted. The kernel caps this at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;
/// What each port is for, and its setting.
const CLIENT: Role = ("clients (gRPC)", "listen.client");
const INTERNAL: Role = ("other nodes", "listen.internal");
const ADMIN: Role = ("operators (HTTP)", "listen.admin");
const REDIS: Role = ("Redis clients", "listen.redis");
const REDIS_CLUSTER: Role = ("Redis Cluster clients", "listen.redis_cluster");

type Role = (&'static str, &'static str);

/// All ports, bound but not listening. A conflict shows at once, and a client that calls during a
/// slow start is refused instead of waiting in the listen queue.
pub struct Reserved {
    pub client: ReservedPort,
    pub internal: ReservedPort,
    pub(crate) gossip: UdpSocket,
    pub admin: ReservedPort,
    /// The standalone and the cluster-mode listener.
    pub redis: [Option<ReservedPort>; 2],
}

/// A TCP port that refuses connections until [`ReservedPort::listen`].
pub struct ReservedPort {
    socket: Socket,
    address: SocketAddr,
    role: Role,
}

/// A port cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({protocol}) for {purpose}: {hint} (setting `{setting}`)")]
pub struct PortError {
    address: SocketAddr,
    protocol: &'static str,
    purpose: &'static str,
    setting: &'static str,
    hint: &'static str,
    #[source]
    source: Error,
}

impl Reserved {
    pub fn bind(
        listen: &Listen,
        [standalone, cluster]: [Option<SocketAddr>; 2],
    ) -> Result<Self, PortError> {
        let optional =
            |address: Option<_>, role| address.map(|it| ReservedPort::bind(it, role)).transpose();
        Ok(Self {
            client: ReservedPort::bind(listen.client, CLIENT)?,
            internal: ReservedPort::bind(listen.internal, INTERNAL)?,
            gossip: UdpSocket::bind(listen.internal)
                .map_err(|source| error(listen.internal, "UDP", INTERNAL, source))?,
            admin: ReservedPort::bind(listen.admin, ADMIN)?,
            redis: [optional(standalone, REDIS)?, optional(cluster, REDIS_CLUSTER)?],
        })
    }
}

impl ReservedPort {
    fn bind(address: SocketAddr, role: Role) -> Result<Self, PortError> {
        let bound =
            Socket::new(Domain::for_address(address), Type::STREAM, None).and_then(|socket| {
                socket.set_nonblocking(true)?;
                // Sockets with SO_REUSEADDR can share a port until one listens, so try without it first.
                if socket.bind(&address.into()).is_err() {
                    // Connections of the previous process may still be closing.
                    socket.set_reuse_address(true)?;
                    socket.bind(&address.into())?;
                }
                Ok(Self { socket, address, role })
            });
        bound.map_err(|source| error(address, "TCP", role, source))
    }

    /// Starts to accept connections.
    pub(crate) fn listen(self) -> Result<TcpListener, PortError> {
        // Accepted connections inherit the option, so the next process can bind while they close.
        let listening =
            self.socket.set_reuse_address(true).and_then(|()| self.socket.listen(BACKLOG));
        listening.map_err(|source| error(self.address, "TCP", self.role, source))?;
        Ok(self.socket.into())
    }
}

fn error(address: SocketAddr, protocol: &'static str, role: Role, source: Error) -> PortError {
    let (purpose, setting) = role;
    let hint = match source.kind() {
        ErrorKind::AddrInUse => {
            "another process is using this port, perhaps a running node: stop it, or choose \
             another port"
        }
        ErrorKind::AddrNotAvailable => "this machine does not have that address: choose another",
        ErrorKind::PermissionDenied => {
            "permission denied: choose a port above 1023, or grant the process \
             CAP_NET_BIND_SERVICE"
        }
        _ => "the operating system refused: check the address",
    };
    PortError { address, protocol, purpose, setting, hint, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::free_ports::free_address as free;

    #[test]
    fn a_port_that_a_starting_node_has_reserved_is_refused_at_once() {
        let address = free();
        let _first = ReservedPort::bind(address, CLIENT).unwrap();
        let error = ReservedPort::bind(address, CLIENT).err().unwrap();
        assert_eq!(error.source.kind(), ErrorKind::AddrInUse);
    }

    #[test]
    fn a_port_in_use_is_named_with_its_purpose_and_its_setting() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let admin = taken.local_addr().unwrap();
        let listen = Listen { client: free(), internal: free(), admin, insecure: false };
        let error = Reserved::bind(&listen, [None; 2]).err().unwrap().to_string();
        for part in [&admin.to_string(), "operators (HTTP)", "listen.admin", "another process"] {
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn gossip_and_streams_share_a_number() {
        let listen = Listen { client: free(), internal: free(), admin: free(), insecure: false };
        let ports = Reserved::bind(&listen, [None; 2]).unwrap();
        let streams = ports.internal.listen().unwrap();
        assert_eq!(ports.gossip.local_addr().unwrap(), streams.local_addr().unwrap());
    }
}
