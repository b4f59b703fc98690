//! The loop of one connection: read commands, run them in rounds, write the replies.
//!
//! Many clients write a whole pipeline before they read. The loop therefore goes on while replies are
//! unread, up to a limit. At the limit it buffers further requests, and gives up on a client that
//! neither sends nor reads. Every command that was read runs, even if its reply cannot be delivered.
//!
//! Its input and its commands are on the task's [`tab`]. A large read, plan or message first needs room in
//! the pool. Without that, the connection runs the commands that it has, and then waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coterie_base::metrics::{Limit, Reason};
use coterie_redis::parser::Parsed;
use coterie_redis::{Error, ErrorKind, parser};
use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::transport::server::Connected as _;

use super::input::{Input, READ_BYTES};
use super::node::{Node, out_of_memory};
use super::output::{KEPT_BYTES_MAX, Output};
use super::session::{SMALL_REQUEST_BYTES, Session};
use crate::ports::admission::memory::{Charge, ChargeStage, Need, Pool, SMALL_BYTES, tab};
use crate::ports::node::NodeApi;
use crate::ports::transport::connection::Connection as Stream;

/// The replies that a connection may leave unread before it has to wait.
const UNREAD_BYTES_MAX: usize = 32 << 20;
/// A client at that limit is disconnected after this long without traffic.
const STALL_MAX: Duration = Duration::from_secs(10);
/// Closing a socket with unread input resets it, which can discard the last replies.
const LINGER: Duration = Duration::from_millis(500);
/// Between rounds, a connection reads on while it holds less than this, so that the rounds are full.
const TOP_UP_BYTES: usize = 512 << 10;
/// A request of a client that has not authenticated.
const STRANGER_BYTES_MAX: usize = 16 << 10;
/// A large request is read in steps of what has arrived of it, within these bounds.
const STEP_BYTES: (usize, usize) = (48 << 10, 256 << 10);
/// An upload that has kept the node waiting for this long loses its turn for memory.
const PROMPT_WITHIN: Duration = Duration::from_millis(250);
/// Messages go to the output in batches of this size.
const BATCH_BYTES: usize = 64 << 10;
/// A connection that is not in the pool's queue looks for room this often.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

struct Connection<'a, B> {
    node: &'a Node<B>,
    session: Session<'a, B>,
    input: Input<'a>,
    output: Output<'a>,
    room: Room,
}

/// The connection's wait for memory.
#[derive(Default)]
struct Room {
    /// What this pass of the loop has lacked for its input, and for a message.
    for_input: usize,
    for_message: usize,
    waits_since: Option<Instant>,
    /// What the last wait has gained. It lasts for one pass.
    granted: Option<Charge>,
    /// Whether the next command is refused, unless it is small.
    is_refused: bool,
    /// How long the client has kept the current upload waiting.
    upload_delay: Duration,
}

/// `running` is dropped once every command that was read has its reply.
pub(super) async fn serve<B: NodeApi>(
    stream: Stream,
    node: Arc<Node<B>>,
    stop: CancellationToken,
    running: TaskTrackerToken,
) {
    let (_counted, usage) = (node.meters.connection(), stream.connect_info());
    let (account, (reader, writer)) = (usage.account.clone(), tokio::io::split(stream));
    let mut connection = Connection {
        node: &node,
        session: Session::new(&node, usage),
        input: Input::new(reader, &node.meters),
        output: Output::new(writer, account.clone(), &node.meters),
        room: Room::default(),
    };
    tab::of_connection(account, std::pin::pin!(connection.run(&stop))).await;
    drop(running);
    let Connection { input, output, .. } = &mut connection;
    if !output.is_abandoned() {
        let linger = async {
            if output.shut_down().await.is_ok() {
                input.discard_rest().await;
            }
        };
        let _ = timeout(LINGER, linger).await;
    }
}

impl<B: NodeApi> Connection<'_, B> {
    async fn run(&mut self, stop: &CancellationToken) {
        let mut stopped = std::pin::pin!(stop.cancelled());
        loop {
            (self.room.for_input, self.room.for_message) = (0, 0);
            // A *blocked* connection waits for its client to read. A *starved* one has no further command to admit, for
            // lack of input or memory.
            let is_starved = !self.is_blocked() && self.admit();
            self.collect_output();
            let is_blocked = self.is_blocked();
            if !is_blocked && !self.session.is_idle() {
                // Input that has already arrived is parsed first, so that it can join this round.
                if !(is_starved && self.top_up(stop)) {
                    self.settle(ChargeStage::Running);
                    self.room.waits_since = None;
                    self.output.write_during(self.session.advance()).await;
                    self.input.may_have_more = true;
                }
                continue;
            }
            if !is_blocked && !is_starved {
                // Its commands have needed no other node, and it has more.
                self.settle(ChargeStage::Running);
                self.output.write_during(tokio::task::yield_now()).await;
                continue;
            }
            let Some(reads) = self.prepare_read(is_blocked) else { continue };
            // No command can run now, so the connection waits. The pool closes slow clients by their `Arriving` bytes,
            // so input that waits for the node's memory counts as `Running` instead.
            let wanted = self.room.for_input.max(self.room.for_message);
            self.settle(if self.room.for_input > 0 {
                ChargeStage::Running
            } else {
                ChargeStage::Arriving
            });
            let Self { node, session, input, output, room } = self;
            let (is_open, writes) = (!input.has_ended, output.is_pending());
            if !is_open && !writes && wanted == 0 {
                return;
            }
            if !writes && input.held_bytes() == 0 {
                session.rest_if_idle();
            }
            let upload_waits_since = room.begin_wait(wanted, input.announced_bytes());
            // Unread replies are a reason to disconnect only if they block commands, or the input has ended.
            let can_stall = writes && (is_blocked || !is_open);
            tokio::select! {
                biased;
                () = output.write_some(), if writes => {}
                () = &mut stopped, if is_open => input.has_ended = true,
                () = input.read(READ_BYTES), if reads => {}
                () = async { Box::pin(room.wait(node, wanted)).await }, if wanted > 0 => {}
                () = session.pushed(), if is_open => {}
                has_stalled = stall(&node.pool), if writes => if has_stalled && can_stall {
                    Limit::RedisReplies.reached(UNREAD_BYTES_MAX);
                    input.has_ended = true;
                    output.abandon();
                },
            }
            room.upload_delay += upload_waits_since.map_or_default(|it| it.elapsed());
        }
    }

    fn held_bytes(&self) -> usize {
        self.input.held_bytes() + self.session.held_bytes()
    }

    /// Charges what it holds, and no more.
    fn settle(&mut self, stage: ChargeStage) {
        tab::resize(self.held_bytes());
        tab::set_stage(stage);
        self.room.granted = None;
    }

    /// Whether it may take so many bytes more in this pass.
    fn has_room(&self, bytes: usize, need: Need) -> bool {
        self.room.is_granted(bytes) || tab::try_resize(self.held_bytes() + bytes, need)
    }

    /// Whether commands must wait until the client reads.
    fn is_blocked(&self) -> bool {
        let bytes = self.output.held_bytes();
        bytes > UNREAD_BYTES_MAX || bytes > SMALL_BYTES && self.node.pool.room(Need::Ordinary) == 0
    }

    /// Takes the replies and pushed messages that are ready.
    fn collect_output(&mut self) {
        let Self { session, input, output, room, .. } = self;
        let before = output.held_bytes();
        output.append(|out| session.take_replies(out));
        input.has_ended |= session.is_closing();
        while !input.has_ended {
            let next = session.next_push_bytes().filter(|_| output.held_bytes() < BATCH_BYTES);
            // It asks for room for a whole batch of messages, and otherwise for only the next one.
            let mut sizes = next.into_iter().flat_map(|next| [next.max(BATCH_BYTES), next]);
            let bytes = sizes.find(|it| room.is_granted(*it) || output.try_reserve(*it));
            if !output.append(|out| session.take_pushes(out, bytes.unwrap_or(0))) {
                input.has_ended = true;
                output.abandon();
            } else if bytes.is_none() {
                room.for_message = next.unwrap_or(0);
                break;
            }
        }
        if output.held_bytes() > before {
            tab::leave_seat();
            room.upload_delay = Duration::ZERO;
        }
    }

    /// Reads input that has already arrived, without waiting. Returns whether it has read.
    fn top_up(&mut self, stop: &CancellationToken) -> bool {
        let held = self.held_bytes();
        let bytes = held.clamp(READ_BYTES, KEPT_BYTES_MAX);
        // A connection with little input needs no room. Any other reads on only if the pool has plenty, because this
        // read merely makes a round fuller.
        self.input.may_have_more
            && !self.input.has_ended
            && !self.input.has_postponed()
            && held < TOP_UP_BYTES
            && !stop.is_cancelled()
            && (held <= SMALL_REQUEST_BYTES || self.has_room(bytes, Need::Optional))
            && self.input.read(bytes).now_or_never().is_some()
    }

    /// Returns whether to wait for input, or `None` if it has just taken a large step. It gives that room back if
    /// nothing has arrived, so that a slow client holds only what it has sent.
    fn prepare_read(&mut self, is_blocked: bool) -> Option<bool> {
        let Self { session, input, room, .. } = self;
        // A blocked connection normally keeps buffering requests, but not for a client that has not authenticated.
        if input.has_ended || input.has_postponed() || is_blocked && !session.is_known() {
            return Some(false);
        }
        let size = input.announced_bytes().max(input.held_bytes() + session.held_bytes());
        // Neither case needs room. A small request is exempt, and a refused large one is not kept.
        if !is_blocked && (size <= SMALL_REQUEST_BYTES || room.is_refused) {
            return Some(true);
        }
        let bytes = input.held_bytes().clamp(STEP_BYTES.0, STEP_BYTES.1);
        if !self.has_room(bytes, Need::Ordinary) {
            // A blocked connection needs its client to read, and not more memory.
            self.room.for_input = if is_blocked { 0 } else { bytes };
            return Some(false);
        }
        let has_read = self.input.read(bytes).now_or_never().is_some();
        self.settle(ChargeStage::Running);
        (!has_read).then_some(true)
    }

    /// Passes buffered commands to the session while it has room. Returns true if it needs input or memory.
    fn admit(&mut self) -> bool {
        // A refusal ends once the pool has room, unless it is for a command that may never fit.
        self.room.is_refused &=
            self.input.has_postponed() || self.node.pool.room(Need::Ordinary) < STEP_BYTES.1;
        // Queued commands must leave the pool room for their replies.
        while self.session.has_room()
            && (self.session.is_idle() || self.has_room(0, Need::Optional))
        {
            if self.session.replay_next() {
                continue;
            }
            if self.session.is_closing() {
                return true;
            }
            let (has_memory, is_known) = (!self.room.is_refused, self.session.is_known());
            let size_max = match (is_known, has_memory) {
                (false, _) => STRANGER_BYTES_MAX,
                (true, false) => SMALL_REQUEST_BYTES,
                (true, true) => self.node.limits.message_bytes(),
            };
            match self.input.next(size_max) {
                Ok(None) => return true,
                Ok(Some(Parsed::Command(args))) => {
                    let bytes = self.session.plan_bytes(&args);
                    if bytes > 0
                        && has_memory
                        && !self.room.is_granted(bytes)
                        && !self.has_room(parser::size(&args) + bytes, Need::Ordinary)
                    {
                        self.input.postpone(args);
                        self.room.for_input = bytes;
                        return true;
                    }
                    self.session.admit(args, has_memory, self.input.held_bytes() == 0);
                }
                Ok(Some(Parsed::TooLarge)) if !is_known => {
                    self.session.refuse(Error::of(ErrorKind::NoAuth, "Authentication required."));
                }
                Ok(Some(Parsed::TooLarge)) if !has_memory => self.session.refuse(out_of_memory()),
                Ok(Some(Parsed::TooLarge)) => {
                    self.session.refuse(too_large(size_max, self.node.limits.value_bytes));
                }
                Err(error) => self.session.close_with(format!("Protocol error: {error}").into()),
            }
            self.room.is_refused = false;
            if self.room.granted.is_some() {
                self.settle(ChargeStage::Running);
            }
        }
        false
    }
}

impl Room {
    fn is_granted(&self, bytes: usize) -> bool {
        self.granted.as_ref().is_some_and(|it| it.bytes() >= bytes)
    }

    /// Returns the time, if the connection is about to wait for the rest of a large request.
    fn begin_wait(&mut self, wanted: usize, announced: usize) -> Option<Instant> {
        if wanted > 0 {
            return None;
        } else if self.upload_delay > PROMPT_WITHIN {
            tab::leave_seat();
        }
        self.waits_since = None;
        (announced > SMALL_REQUEST_BYTES).then(Instant::now)
    }

    /// It is cancel-safe.
    async fn wait<B>(&mut self, node: &Node<B>, bytes: usize) {
        let waited = self.waits_since.get_or_insert_with(Instant::now).elapsed();
        self.granted = tab::wait(&node.pool, bytes, node.timeout.saturating_sub(waited)).await;
        self.waits_since = None;
        if self.granted.is_none() && self.for_input > 0 {
            self.is_refused = true;
        } else if self.granted.is_none() {
            sleep(ASK_AGAIN_AFTER).await;
        }
    }
}

/// Returns true after [`STALL_MAX`], or false once a full pool has room again, which may unblock the connection.
async fn stall(pool: &Pool) -> bool {
    let is_full = || pool.room(Need::Ordinary) < STEP_BYTES.1;
    let relief = async {
        if !is_full() {
            return std::future::pending().await;
        }
        while is_full() {
            sleep(ASK_AGAIN_AFTER).await;
        }
    };
    timeout(STALL_MAX, relief).await.is_err()
}

fn too_large(size_max: usize, value_bytes: usize) -> Error {
    Limit::RequestSize.reached(size_max);
    let why = format!(
        "a request is limited to {size_max} bytes, and a value to {value_bytes} \
         (limits.value_bytes); nothing was changed"
    );
    Error::refusal(why).because(Reason::ValueSize)
}
