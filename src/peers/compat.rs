//! The released interface of peer connections, which carries envelopes instead of packets.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::net::TcpListener;

use super::inbox::PacketInbox;
use super::link::Wake;
use super::registry::Peers;
use crate::protocol::codec::DecodeError;
use crate::protocol::control::{ControlInput, hello_sender};
use crate::protocol::message::{Envelope, Packet};
use crate::types::{NodeId, NodeName};

/// Where what comes over the streams goes.
pub trait Inbox: Send + Sync + 'static {
    /// The messages of one read, in order, from one accepted peer. What is left in `batch` is
    /// dropped.
    fn messages(&self, from: NodeId, batch: &mut Vec<Envelope>);

    /// Like [`Inbox::messages`], for all kinds of messages. By default, those that no envelope can
    /// hold are dropped.
    #[doc(hidden)]
    fn packets(&self, from: NodeId, batch: &mut Vec<Packet>) {
        self.messages(from, &mut batch.drain(..).filter_map(Envelope::of).collect());
    }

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

impl Peers {
    /// Begins to take in streams. To be called once, before [`Self::connect`].
    pub fn start(&self, listener: TcpListener, inbox: Weak<dyn Inbox>) {
        self.start_with(listener, Box::new(move || Some(Arc::new(Adapter(inbox.upgrade()?)))));
    }

    /// Queues a message for a peer. The writer must be woken if this says so.
    pub fn send(&self, to: NodeId, envelope: &Envelope) -> Option<Wake> {
        self.send_packet(to, &envelope.clone().into())
    }
}

struct Adapter(Arc<dyn Inbox>);

impl PacketInbox for Adapter {
    fn packets(&self, from: NodeId, batch: &mut Vec<Packet>) {
        self.0.packets(from, batch);
    }

    fn control(&self, input: ControlInput) {
        self.0.control(input);
    }

    fn hello(&self) -> Bytes {
        self.0.hello()
    }

    fn name(&self, peer: NodeId) -> String {
        self.0.name(peer)
    }

    fn sender(&self, hello: Bytes) -> Result<(NodeName, SocketAddr), DecodeError> {
        self.0.sender(hello)
    }
}
