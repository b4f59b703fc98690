//! Holds back new requests while the control core checks the local clock.
//!
//! When its clock jumps, the node cannot tell a wrong clock from a suspension or from a correction of all clocks, and a
//! guess would change TTLs. The check takes one round trip, and the node serves as a replica meanwhile. During its
//! first check it has no cluster time at all, so it also delays the answers that must carry one.

use std::collections::VecDeque;

use coterie_base::{Mono, Now, Partition};

use crate::model::{Action, ExpiryClock};
use crate::wire::{PeerMessage, RegisterMessage};
use crate::worker::interface::WorkerInput;

/// The control core notices a jump within half of this. Afterwards, requests run on the last known time.
const HOLD_MS_MAX: u64 = 1_000;
/// Bounds the memory of forwarded requests, which no admission limit of this node counts.
const HELD_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct ClockGate {
    doubt: Option<Doubt>,
    /// When the gate opens in spite of the doubt.
    until: Mono,
    held: VecDeque<WorkerInput>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    /// No member has been heard yet. Only new TTLs wait, because reads check for this themselves.
    Unverified,
    /// Members are being asked to confirm this process's first cluster time.
    Confirming,
    /// A cluster time was confirmed earlier, but the local clock has jumped since or is being checked again.
    Checking,
}

impl ClockGate {
    /// Whether the caller must [hold](Self::hold) the input. It is large, so this only borrows it.
    pub(super) fn delays(&mut self, input: &WorkerInput, now: Mono) -> bool {
        if self.is_open(now) && self.held.is_empty() {
            return false;
        }
        // An input that passes returns here. One that waits yields its client's deadline, or `None` if it is a peer's
        // message.
        let deadline = match input {
            WorkerInput::Client { op, deadline, .. } if matches!(&op.action, Action::Put(put) if put.ttl_ms.is_some()) => {
                Some(deadline)
            }
            _ if self.doubt == Some(Doubt::Unverified) => return false,
            WorkerInput::Client { deadline, .. }
            | WorkerInput::Register { deadline, .. }
            | WorkerInput::RangePage { deadline, .. }
            | WorkerInput::ScanPage { deadline, .. } => Some(deadline),
            WorkerInput::Message(_, _, message) if is_forwarded(message) => None,
            WorkerInput::Message(_, partition, message)
                if self.doubt == Some(Doubt::Confirming) && needs_time(*partition, message) =>
            {
                None
            }
            _ => return false,
        };
        if let Some(deadline) = deadline {
            // A quarter of its time is left for running it.
            self.until = self.until.min(now.after_micros(deadline.micros_since(now) / 4 * 3));
        }
        true
    }

    pub(super) fn hold(&mut self, input: WorkerInput) {
        self.held.push_back(input);
    }

    /// `clock` is `None` until the worker has a view.
    pub(super) fn update(&mut self, clock: Option<&ExpiryClock>, now: Now) {
        let doubt = match clock {
            Some(ExpiryClock::Unverified) => Some(Doubt::Unverified),
            Some(clock) if clock.awaits_check(now) && clock.is_confirmed() => Some(Doubt::Checking),
            clock => clock.filter(|it| it.awaits_check(now)).map(|_| Doubt::Confirming),
        };
        // A new doubt starts a new wait, unless inputs are held already. Their wait must not grow.
        if std::mem::replace(&mut self.doubt, doubt) != doubt && self.held.is_empty() {
            self.until = now.mono.after_millis(HOLD_MS_MAX);
        }
    }

    /// The oldest request that need not wait any longer.
    pub(super) fn release(&mut self, now: Mono) -> Option<WorkerInput> {
        if self.is_open(now) || self.held.len() > HELD_MAX { self.held.pop_front() } else { None }
    }

    pub(super) fn next_timer(&self) -> Option<Mono> {
        (!self.held.is_empty()).then_some(self.until)
    }

    fn is_open(&self, now: Mono) -> bool {
        self.doubt.is_none() || now >= self.until
    }
}

fn is_forwarded(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Forward(_) | PeerMessage::Register(RegisterMessage::Forward(_)))
}

/// Whether the sender relies on this node's time to check a TTL.
fn needs_time(partition: Partition, message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Read(read) => read.as_digest,
        PeerMessage::Offer(_) | PeerMessage::Register(RegisterMessage::Ask { .. }) => true,
        PeerMessage::OpenSession(_) | PeerMessage::OpenSessions(_) => partition.holds_registers(),
        _ => false,
    }
}
