//! The receiver of what peer connections deliver.

use std::net::SocketAddr;

use bytes::Bytes;

use crate::base::types::{NodeId, NodeName};
use crate::protocol::control::{ControlInput, hello_sender};
use crate::protocol::wire::codec::DecodeError;
use crate::protocol::wire::message::Packet;

/// Where what comes over the streams goes.
pub(crate) trait Inbox: Send + Sync + 'static {
    /// The messages of one read, in order, from one accepted peer. What is left in `batch` is
    /// dropped.
    fn packets(&self, from: NodeId, batch: &mut Vec<Packet>);

    /// For so many microseconds until now, a message to or from a peer was arriving.
    fn link_busy(&self, peer: NodeId, micros: u64);

    /// News for the control core; must not be lost.
    fn control(&self, input: ControlInput);

    /// The hello to greet with just now.
    fn hello(&self) -> Bytes;

    /// An accepted peer as people know it.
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
