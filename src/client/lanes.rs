//! The queues in which calls to one node wait for an automatic batch.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use coterie_base::sync::lock;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;

use super::batch_kind::{Gets, Kind, Sets};
use super::node_clock::Limits;

/// A queue of this many calls is sent at once, beside the RPCs in flight. A node starts this many
/// reads of a batch together.
const CALLS_MAX: usize = 32;
/// The longest wait in a queue. The RPCs in flight then count as slow, and delay no further calls.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// The queues of one node. Reads have their own, so that they never wait for a disk.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    pub(super) reads: Lane<Gets>,
    pub(super) writes: Lane<Sets>,
}

pub(super) struct Lane<K: Kind>(Mutex<LaneState<K>>);

struct LaneState<K: Kind> {
    /// The [`Flight`]s of the current epoch.
    in_flight: usize,
    /// Rises when the flights turn out to be slow, so that they no longer count.
    epoch: u64,
    queue: Option<Queue<K>>,
}

struct Queue<K: Kind> {
    calls: Vec<Waiting<K>>,
    /// Hands the calls and their flight's epoch to the task that sends them.
    start: oneshot::Sender<(Vec<Waiting<K>>, u64)>,
}

pub(super) struct Waiting<K: Kind> {
    pub(super) options: K,
    pub(super) entry: K::Entry,
    pub(super) limits: Limits,
    pub(super) reply: Reply<K>,
}

/// `None` tells the caller to send a plain RPC.
pub(super) type Reply<K> = oneshot::Sender<Option<Result<<K as Kind>::Answer, Status>>>;

/// Receives what [`Queue::start`] sends.
pub(super) type Started<K> = oneshot::Receiver<(Vec<Waiting<K>>, u64)>;

/// An RPC in flight. Later calls queue until it is dropped.
pub(super) struct Flight<'a, K: Kind> {
    lane: &'a Lane<K>,
    epoch: u64,
}

/// The outcome of [`Lane::enter`].
pub(super) enum Entered<'a, K: Kind> {
    /// The lane was idle, so the caller sends a plain RPC.
    Idle(Flight<'a, K>),
    /// The call waits for this reply. If it began a queue, the caller must start a task to send that.
    Queued(oneshot::Receiver<Option<Result<K::Answer, Status>>>, Option<Started<K>>),
}

impl<K: Kind> Lane<K> {
    pub(super) fn enter(
        &self,
        limits: Limits,
        to_entry: impl FnOnce() -> (K, K::Entry),
    ) -> Entered<'_, K> {
        let mut state = lock(&self.0);
        if state.in_flight == 0 {
            state.in_flight = 1;
            return Entered::Idle(Flight { lane: self, epoch: state.epoch });
        }
        let ((options, entry), (reply, answer)) = (to_entry(), oneshot::channel());
        Entered::Queued(answer, state.push(Waiting { options, entry, limits, reply }))
    }

    /// Waits for a queue's turn, and returns its calls.
    pub(super) async fn turn(
        &self,
        mut started: Started<K>,
    ) -> Option<(Vec<Waiting<K>>, Flight<'_, K>)> {
        let queue = if let Ok(queue) = timeout(WAIT_MAX, &mut started).await {
            queue.ok()
        } else {
            let mut state = lock(&self.0);
            // A flight may have ended and started the queue just before the lock was taken. Otherwise the flights are
            // slow, and a new epoch lets the queue start without them.
            started.try_recv().ok().or_else(|| {
                (state.in_flight, state.epoch) = (0, state.epoch + 1);
                state.start_queue();
                started.try_recv().ok()
            })
        };
        queue.map(|(calls, epoch)| (calls, Flight { lane: self, epoch }))
    }
}

impl<K: Kind> LaneState<K> {
    /// Queues a call. If it begins a new queue, the result needs a task that sends it.
    fn push(&mut self, call: Waiting<K>) -> Option<Started<K>> {
        let mut started = None;
        let queue = self.queue.get_or_insert_with(|| {
            let (start, receiver) = oneshot::channel();
            started = Some(receiver);
            Queue { calls: Vec::with_capacity(CALLS_MAX / 2), start }
        });
        queue.calls.push(call);
        if queue.calls.len() == CALLS_MAX {
            self.start_queue();
        }
        started
    }

    fn start_queue(&mut self) {
        let Some(Queue { calls, start }) = self.queue.take() else { return };
        match start.send((calls, self.epoch)) {
            Ok(()) => self.in_flight += 1,
            Err((calls, _)) => send_alone::<K>(calls.into_iter().map(|call| call.reply)),
        }
    }
}

impl<K: Kind> Drop for Flight<'_, K> {
    fn drop(&mut self) {
        let mut state = lock(&self.lane.0);
        if state.epoch == self.epoch {
            state.in_flight -= 1;
            if state.in_flight == 0 {
                state.start_queue();
            }
        }
    }
}

pub(super) fn send_alone<K: Kind>(replies: impl IntoIterator<Item = Reply<K>>) {
    for reply in replies {
        // A cancelled call needs no reply.
        let _ = reply.send(None);
    }
}

impl<K: Kind> Default for Lane<K> {
    fn default() -> Self {
        Self(Mutex::new(LaneState { in_flight: 0, epoch: 0, queue: None }))
    }
}

impl<K: Kind> fmt::Debug for Lane<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lane").finish_non_exhaustive()
    }
}
