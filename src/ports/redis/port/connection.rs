//! The loop of one connection: read commands, run them in rounds, write the replies.
//!
//! Many clients write a whole pipeline before they read. The loop therefore goes on while replies are
//! unread, up to a limit. At the limit it buffers further requests, and gives up on a client that
//! neither sends nor reads. Every command that was read runs, even if its reply cannot be delivered.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::transport::server::Connected as _;

use super::memory::{OWN_BYTES, Share};
use super::node::Node;
use super::session::Session;
use crate::base::metrics::{CommandMeters, Limit, Reason};
use crate::ports::node::NodeApi;
use crate::ports::redis::parser::{Parsed, Parser};
use crate::ports::redis::reply::{Error, ErrorKind};
use crate::ports::transport::connection::Connection as Stream;

/// The replies that a connection may leave unread before it has to wait.
const UNREAD_BYTES_MAX: usize = 32 << 20;
/// A client at that limit is disconnected after this long without traffic.
const STALL_MAX: Duration = Duration::from_secs(10);
/// Closing a socket with unread input resets it, which can discard the last replies.
const LINGER: Duration = Duration::from_millis(500);
const READ_BYTES: usize = 8 << 10;
/// Between rounds, a connection reads on while it holds less than this, so that the rounds are full.
const TOP_UP_BYTES: usize = 512 << 10;
const BACKLOG_CHUNK_BYTES: usize = 64 << 10;
/// An idle connection keeps no larger buffer.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// A request of a client that has not authenticated.
const STRANGER_BYTES_MAX: usize = 16 << 10;

struct Connection<'a, B> {
    node: &'a Node<B>,
    session: Session<'a, B>,
    input: Input<'a>,
    output: Output<'a>,
}

struct Input<'a> {
    reader: ReadHalf<Stream>,
    buffer: BytesMut,
    parser: Parser,
    share: Share<'a>,
    meters: &'a CommandMeters,
    /// Input that follows `buffer`. It was read while unread replies blocked the connection.
    backlog: VecDeque<Vec<u8>>,
    /// Whether the last read was large, or a round has run since.
    may_have_more: bool,
    has_ended: bool,
}

struct Output<'a> {
    writer: WriteHalf<Stream>,
    buffer: BytesMut,
    share: Share<'a>,
    meters: &'a CommandMeters,
    needs_flush: bool,
    /// Whether replies are discarded, because the client has left or is being disconnected.
    is_abandoned: bool,
}

/// `running` is dropped once every command that was read has its reply.
pub(super) async fn serve<B: NodeApi>(
    stream: Stream,
    node: Arc<Node<B>>,
    stop: CancellationToken,
    running: TaskTrackerToken,
) {
    let _counted = node.meters.connection();
    let session = Session::new(&node, stream.connect_info());
    let (reader, writer) = tokio::io::split(stream);
    let meters = &*node.meters;
    let input = Input {
        reader,
        buffer: BytesMut::new(),
        parser: Parser::default(),
        share: node.requests.share(),
        meters,
        backlog: VecDeque::new(),
        may_have_more: false,
        has_ended: false,
    };
    let (buffer, share) = (BytesMut::new(), node.replies.share());
    let output = Output { writer, buffer, share, meters, needs_flush: false, is_abandoned: false };
    let mut connection = Connection { node: &node, session, input, output };
    connection.run(&stop).await;
    drop(running);
    if !connection.output.is_abandoned {
        let Connection { input, output, .. } = &mut connection;
        let linger = async {
            output.writer.shutdown().await?;
            tokio::io::copy(&mut input.reader, &mut tokio::io::sink()).await
        };
        let _ = timeout(LINGER, linger).await;
    }
}

impl<B: NodeApi> Connection<'_, B> {
    async fn run(&mut self, stop: &CancellationToken) {
        let mut stopped = std::pin::pin!(stop.cancelled());
        loop {
            let is_starved = !self.is_blocked() && self.admit();
            self.collect_output();
            let is_blocked = self.is_blocked();
            if !is_blocked && !self.session.is_idle() {
                if !(is_starved && self.top_up(stop)) {
                    self.output.write_during(self.session.advance()).await;
                    self.input.may_have_more = true;
                }
                continue;
            }
            let Self { node, session, input, output } = self;
            if !is_blocked && !is_starved {
                // Its commands have needed no other node, and it has more.
                output.write_during(tokio::task::yield_now()).await;
                continue;
            }
            let (is_open, writes) = (!input.has_ended, output.is_pending());
            if !is_open && !writes {
                return;
            }
            if !writes && input.held_bytes() == 0 {
                session.unpin_if_idle();
            }
            let has_room = !is_blocked || session.is_known() && node.requests.is_half_free();
            let can_stall = writes && (is_blocked || !is_open);
            tokio::select! {
                biased;
                () = output.write_some(), if writes => {}
                () = &mut stopped, if is_open => input.has_ended = true,
                () = input.read(is_blocked), if is_open && has_room => {}
                () = session.pushed(), if is_open => {}
                () = async { sleep(STALL_MAX).await }, if writes => if can_stall {
                    Limit::RedisReplies.reached(UNREAD_BYTES_MAX);
                    (input.has_ended, output.is_abandoned) = (true, true);
                },
            }
        }
    }

    /// Updates its shares of the pools. Returns whether commands must wait until the client reads.
    fn is_blocked(&mut self) -> bool {
        let Self { node, session, input, output } = self;
        input.share.hold(input.held_bytes() + session.held_bytes());
        if !output.share.hold(output.buffer.len()) {
            return true;
        }
        // Once the backlog cannot grow, only running its commands lets the client finish sending.
        let makes_room = !input.backlog.is_empty()
            && !node.requests.is_half_free()
            && node.replies.is_half_free();
        output.buffer.len() > UNREAD_BYTES_MAX && !makes_room
    }

    /// Takes the replies and pushed messages that are ready.
    fn collect_output(&mut self) {
        let Self { session, input, output, .. } = self;
        session.take_replies(&mut output.buffer);
        input.has_ended |= session.is_closing();
        if !input.has_ended && !session.take_pushes(&mut output.buffer) {
            (input.has_ended, output.is_abandoned) = (true, true);
        }
        if output.is_abandoned {
            output.buffer = BytesMut::new();
        }
    }

    /// Reads input that has already arrived, without waiting. Returns whether it has read.
    fn top_up(&mut self, stop: &CancellationToken) -> bool {
        let Self { node, session, input, .. } = self;
        input.may_have_more
            && !input.has_ended
            && input.held_bytes() + session.held_bytes() < TOP_UP_BYTES
            && node.requests.is_half_free()
            && !stop.is_cancelled()
            && input.read(false).now_or_never().is_some()
    }

    /// Passes buffered commands to the session while it has room. Returns true if none is left.
    fn admit(&mut self) -> bool {
        let Self { node, session, input, .. } = self;
        while session.has_room() {
            if session.replay_next() {
                continue;
            }
            if session.is_closing() {
                return true;
            }
            let held = input.held_bytes() + session.held_bytes();
            let (has_memory, is_known) = (input.share.hold(held), session.is_known());
            let size_max = match (is_known, has_memory) {
                (false, _) => STRANGER_BYTES_MAX,
                (true, false) => OWN_BYTES,
                (true, true) => node.limits.message_bytes(),
            };
            match input.parser.next(&mut input.buffer, size_max) {
                Ok(None) => {
                    let Some(chunk) = input.backlog.pop_front() else { return true };
                    input.buffer.extend_from_slice(&chunk);
                }
                Ok(Some(Parsed::Command(args))) => {
                    session.admit(args, has_memory, input.held_bytes() == 0);
                }
                Ok(Some(Parsed::TooLarge)) if !is_known => {
                    session.refuse(Error::of(ErrorKind::NoAuth, "Authentication required."));
                }
                Ok(Some(Parsed::TooLarge)) if !has_memory => session.refuse(node.out_of_memory()),
                Ok(Some(Parsed::TooLarge)) => {
                    Limit::RequestSize.reached(size_max);
                    let (limits, size) = (node.limits, size_max);
                    session.refuse(
                        Error::refusal(format!(
                            "a request is limited to {size} bytes, and a value to {} \
                         (limits.value_bytes); nothing was changed",
                            limits.value_bytes
                        ))
                        .because(Reason::ValueSize),
                    );
                }
                Err(error) => session.close_with(format!("Protocol error: {error}").into()),
            }
        }
        false
    }
}

impl Input<'_> {
    fn held_bytes(&self) -> usize {
        self.buffer.len() + self.parser.held_bytes() + self.backlog.len() * BACKLOG_CHUNK_BYTES
    }

    /// Without `to_backlog`, the backlog must be empty. An error ends the input. It is cancel-safe.
    async fn read(&mut self, to_backlog: bool) {
        if to_backlog && self.backlog.back().is_none_or(|it| it.len() == it.capacity()) {
            self.backlog.push_back(Vec::with_capacity(BACKLOG_CHUNK_BYTES));
        }
        let read = if let Some(chunk) = self.backlog.back_mut() {
            self.reader.read_buf(chunk).await
        } else {
            release_if_idle(&mut self.buffer);
            self.buffer.reserve(READ_BYTES);
            self.reader.read_buf(&mut self.buffer).await
        };
        let bytes = read.unwrap_or(0);
        self.meters.received(bytes);
        (self.has_ended, self.may_have_more) = (bytes == 0, bytes >= READ_BYTES);
    }
}

impl Output<'_> {
    fn is_pending(&self) -> bool {
        !self.is_abandoned && (self.needs_flush || !self.buffer.is_empty())
    }

    async fn write_some(&mut self) {
        self.is_abandoned = self.try_write().await.is_err();
    }

    async fn try_write(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            // `write_buf` would call `writev`, which takes a longer path through the kernel.
            let written = self.writer.write(&self.buffer).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.meters.sent(written);
            self.buffer.advance(written);
            self.needs_flush = true;
        }
        if self.buffer.is_empty() {
            release_if_idle(&mut self.buffer);
            self.writer.flush().await?;
            self.needs_flush = false;
        }
        Ok(())
    }

    async fn write_during(&mut self, work: impl Future<Output = ()>) {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                () = self.write_some(), if self.is_pending() => {}
                () = &mut work => return,
            }
        }
    }
}

fn release_if_idle(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(KEPT_BYTES_MAX) {
        *buffer = BytesMut::new();
    }
}
