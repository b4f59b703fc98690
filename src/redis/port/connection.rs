//! The loop of one connection: read commands, run them in rounds, write the replies.
//!
//! Many clients write a whole pipeline before they read. The loop therefore goes on while replies are
//! unread, up to a limit. At the limit it waits for the client, and gives up if that takes nothing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::transport::server::Connected as _;

use super::memory::{OWN_BYTES, Share};
use super::node::Node;
use super::session::Session;
use crate::api::backend::Backend;
use crate::api::transport::connection::Connection as Stream;
use crate::metrics::Limit;
use crate::redis::parser::{Parsed, Parser};
use crate::redis::reply::Error;

/// The replies that a connection may leave unread before it has to wait.
const UNREAD_BYTES_MAX: usize = 32 << 20;
/// A client at that limit is disconnected if it takes nothing for this long.
const STALL_MAX: Duration = Duration::from_secs(10);
/// Closing a socket with unread input resets it, which can discard the last replies.
const LINGER: Duration = Duration::from_millis(500);
const READ_BYTES: usize = 8 << 10;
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
    has_ended: bool,
}

struct Output<'a> {
    writer: WriteHalf<Stream>,
    buffer: BytesMut,
    share: Share<'a>,
    needs_flush: bool,
}

/// `running` is dropped once every command that was read has its reply.
pub(super) async fn serve<B: Backend>(
    stream: Stream,
    node: Arc<Node<B>>,
    stop: CancellationToken,
    running: TaskTrackerToken,
) {
    let _counted = node.meters.connection();
    let session = Session::new(&node, stream.connect_info());
    let (reader, writer) = tokio::io::split(stream);
    let (buffer, parser) = (BytesMut::new(), Parser::default());
    let input = Input { reader, buffer, parser, share: node.requests.share(), has_ended: false };
    let (buffer, share) = (BytesMut::new(), node.replies.share());
    let output = Output { writer, buffer, share, needs_flush: false };
    let mut connection = Connection { node: &node, session, input, output };
    if connection.run(&stop).await.is_ok() {
        drop(running);
        let Connection { input, output, .. } = &mut connection;
        let linger = async {
            output.writer.shutdown().await?;
            tokio::io::copy(&mut input.reader, &mut tokio::io::sink()).await
        };
        let _ = timeout(LINGER, linger).await;
    }
}

impl<B: Backend> Connection<'_, B> {
    async fn run(&mut self, stop: &CancellationToken) -> io::Result<()> {
        let mut stopped = std::pin::pin!(stop.cancelled());
        loop {
            let is_starved = !self.output.is_full() && self.admit();
            self.session.take_replies(&mut self.output.buffer);
            let Self { session, input, output, .. } = self;
            if !output.is_full() && !session.is_idle() {
                output.write_during(session.advance()).await?;
                continue;
            }
            if !output.is_full() && !is_starved {
                // Its commands have needed no other node, and it has more.
                output.write_during(tokio::task::yield_now()).await?;
                continue;
            }
            input.has_ended |= session.is_closing();
            if input.has_ended && !output.is_pending() {
                return Ok(());
            }
            let (reads, writes) = (!input.has_ended && !output.is_full(), output.is_pending());
            tokio::select! {
                biased;
                written = output.write_some(), if writes => written?,
                () = &mut stopped, if !input.has_ended => input.has_ended = true,
                read = input.read(), if reads => read?,
                () = async { sleep(STALL_MAX).await }, if writes => if input.has_ended || output.is_full() {
                    Limit::RedisReplies.reached(UNREAD_BYTES_MAX);
                    return Err(io::ErrorKind::TimedOut.into());
                },
            }
        }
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
            let held = input.buffer.len() + input.parser.held_bytes() + session.held_bytes();
            let (has_memory, is_known) = (input.share.hold(held), session.is_known());
            let size_max = match (is_known, has_memory) {
                (false, _) => STRANGER_BYTES_MAX,
                (true, false) => OWN_BYTES,
                (true, true) => node.limits.message_bytes(),
            };
            match input.parser.next(&mut input.buffer, size_max) {
                Ok(None) => return true,
                Ok(Some(Parsed::Command(args))) => session.admit(args, has_memory),
                Ok(Some(Parsed::TooLarge)) if !is_known => {
                    session.refuse(Error::fixed("NOAUTH Authentication required."));
                }
                Ok(Some(Parsed::TooLarge)) if !has_memory => session.refuse(node.out_of_memory()),
                Ok(Some(Parsed::TooLarge)) => {
                    Limit::RequestSize.reached(size_max);
                    let (limits, size) = (node.limits, size_max);
                    session.refuse(Error::from(format!(
                        "ERR a request is limited to {size} bytes, and a value to {} \
                         (limits.value_bytes); nothing was changed",
                        limits.value_bytes
                    )));
                }
                Err(error) => session.close_with(format!("ERR Protocol error: {error}").into()),
            }
        }
        false
    }
}

impl Input<'_> {
    async fn read(&mut self) -> io::Result<()> {
        release_if_idle(&mut self.buffer);
        self.buffer.reserve(READ_BYTES);
        self.has_ended = self.reader.read_buf(&mut self.buffer).await? == 0;
        Ok(())
    }
}

impl Output<'_> {
    fn is_pending(&self) -> bool {
        self.needs_flush || !self.buffer.is_empty()
    }

    fn is_full(&mut self) -> bool {
        !self.share.hold(self.buffer.len()) || self.buffer.len() > UNREAD_BYTES_MAX
    }

    async fn write_some(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            // `write_buf` would call `writev`, which takes a longer path through the kernel.
            let written = self.writer.write(&self.buffer).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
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

    async fn write_during(&mut self, work: impl Future<Output = ()>) -> io::Result<()> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                written = self.write_some(), if self.is_pending() => written?,
                () = &mut work => return Ok(()),
            }
        }
    }
}

fn release_if_idle(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(KEPT_BYTES_MAX) {
        *buffer = BytesMut::new();
    }
}
