//! The queue of inputs for the gossip thread, and its counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use coterie_protocol::control::ControlInput;
use serde::Serialize;
use tokio::sync::mpsc;

/// Control messages waiting for the core; more are dropped. They are few: thousands mean that
/// the core stands still, or that a peer has gone mad.
pub(super) const MESSAGES_MAX: usize = 10_000;

/// What comes to the thread from others.
#[derive(Debug)]
pub enum Mail {
    /// For the control core.
    Input(ControlInput),
    /// The batch with this number is durable.
    Stored(u64),
    /// The batch with this number was refused: nothing of it is stored.
    Refused(u64),
}

/// The way to the thread. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Mailbox {
    sender: mpsc::UnboundedSender<Mail>,
    counters: Arc<Counters>,
}

/// The thread's end of a [`Mailbox`].
#[derive(Debug)]
pub struct Letters {
    receiver: mpsc::UnboundedReceiver<Mail>,
    pub(super) counters: Arc<Counters>,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    messages_waiting: AtomicUsize,
    messages_dropped: AtomicU64,
    pub(super) datagrams_in: AtomicU64,
    pub(super) datagrams_out: AtomicU64,
    pub(super) datagram_bytes_in: AtomicU64,
    pub(super) datagram_bytes_out: AtomicU64,
    pub(super) datagrams_failed: AtomicU64,
    pub(super) lag_max_micros: AtomicU64,
    pub(super) stalls: AtomicU64,
}

/// What the thread has done since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Datagrams received.
    pub datagrams_in: u64,
    /// Datagrams sent.
    pub datagrams_out: u64,
    /// Bytes received.
    pub datagram_bytes_in: u64,
    /// Bytes sent.
    pub datagram_bytes_out: u64,
    /// Datagrams that the kernel did not take.
    pub datagrams_failed: u64,
    /// Control messages waiting now.
    pub messages_waiting: usize,
    /// Control messages dropped because too many were waiting.
    pub messages_dropped: u64,
    /// How late a timer was at worst.
    pub lag_max_micros: u64,
}

impl Mailbox {
    /// A mailbox and the thread's end of it.
    #[must_use]
    pub fn new() -> (Self, Letters) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let counters = Arc::<Counters>::default();
        (Self { sender, counters: counters.clone() }, Letters { receiver, counters })
    }

    /// Hands in mail. Messages of peers are dropped if too many wait; nothing else is.
    pub fn send(&self, mail: Mail) {
        if matches!(mail, Mail::Input(ControlInput::Message(..))) {
            if self.counters.messages_waiting.load(Ordering::Relaxed) >= MESSAGES_MAX {
                self.counters.messages_dropped.fetch_add(1, Ordering::Relaxed);
                return;
            }
            self.counters.messages_waiting.fetch_add(1, Ordering::Relaxed);
        }
        // If the thread is gone, the node is stopping.
        let _ = self.sender.send(mail);
    }

    /// Hands in an input for the control core.
    pub fn input(&self, input: ControlInput) {
        self.send(Mail::Input(input));
    }

    /// How often the thread was more than a second late.
    pub(crate) fn stalls(&self) -> u64 {
        self.counters.stalls.load(Ordering::Relaxed)
    }

    /// What the thread has done.
    #[must_use]
    pub fn report(&self) -> Report {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.counters;
        Report {
            datagrams_in: of(&counters.datagrams_in),
            datagrams_out: of(&counters.datagrams_out),
            datagram_bytes_in: of(&counters.datagram_bytes_in),
            datagram_bytes_out: of(&counters.datagram_bytes_out),
            datagrams_failed: of(&counters.datagrams_failed),
            messages_waiting: counters.messages_waiting.load(Ordering::Relaxed),
            messages_dropped: of(&counters.messages_dropped),
            lag_max_micros: of(&counters.lag_max_micros),
        }
    }
}

impl Letters {
    pub(super) async fn next(&mut self) -> Option<Mail> {
        let mail = self.receiver.recv().await?;
        if matches!(mail, Mail::Input(ControlInput::Message(..))) {
            self.counters.messages_waiting.fetch_sub(1, Ordering::Relaxed);
        }
        Some(mail)
    }
}
