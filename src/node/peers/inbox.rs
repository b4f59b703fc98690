//! The receiver of what peer connections deliver.

use std::net::SocketAddr;

use bytes::Bytes;
use coterie_base::{NodeId, NodeName};
use coterie_protocol::codec::DecodeError;
use coterie_protocol::control::{ControlInput, hello_sender};
use coterie_protocol::wire::Packet;

/// Receives the messages and events of all streams.
pub(crate) trait Inbox: Send + Sync + 'static {
    /// The messages of one read, in order, from one accepted peer. What is left in `batch` is
    /// dropped.
    fn packets(&self, from: NodeId, batch: &mut Vec<Packet>);

    /// For so many microseconds until now, a message to or from a peer was arriving.
    fn link_busy(&self, peer: NodeId, micros: u64);

    /// Passes an event to the control core. It must not be dropped.
    fn control(&self, input: ControlInput);

    /// This node's current hello.
    fn hello(&self) -> Bytes;

    /// The name of an accepted peer, for log messages.
    fn name(&self, peer: NodeId) -> String;

    /// The name and the gossip address that a hello claims. A secured node checks the name against
    /// the peer's certificate.
    ///
    /// # Errors
    /// If the hello cannot be decoded.
    fn sender(&self, hello: Bytes) -> Result<(NodeName, SocketAddr), DecodeError> {
        hello_sender(hello)
    }
}
