//! The bytes that a connection has read, until they are commands.
//!
//! A large argument is kept in pieces until it is whole, because a growing buffer takes up to twice what it holds.

use std::collections::VecDeque;

use bytes::{BufMut as _, Bytes, BytesMut};
use coterie_base::metrics::CommandMeters;
use coterie_redis::parser;
use coterie_redis::parser::{Parsed, Parser, ProtocolError};
use tokio::io::{AsyncReadExt as _, ReadHalf};

use super::output::{KEPT_BYTES_MAX, release_if_idle};
use crate::ports::admission::memory::SMALL_BYTES;
use crate::ports::transport::connection::Connection as Stream;

/// A read of this size is part of what every connection costs.
pub(super) const READ_BYTES: usize = 8 << 10;
/// What a piece takes besides its data.
const PIECE_BYTES: usize = 32;

pub(super) struct Input<'a> {
    reader: ReadHalf<Stream>,
    buffer: BytesMut,
    /// The most that `buffer` has held. Its last bytes keep all of that allocated.
    peak_bytes: usize,
    parser: Parser,
    meters: &'a CommandMeters,
    /// A command that waits for memory.
    postponed: Option<Vec<Bytes>>,
    /// Input that follows `buffer`.
    pieces: VecDeque<Box<[u8]>>,
    piece_bytes: usize,
    /// Whether the last read was large, or a round has run since.
    pub(super) may_have_more: bool,
    pub(super) has_ended: bool,
}

impl<'a> Input<'a> {
    pub(super) fn new(reader: ReadHalf<Stream>, meters: &'a CommandMeters) -> Self {
        let (buffer, parser, postponed, pieces, may_have_more, has_ended) = Default::default();
        Self {
            reader,
            buffer,
            peak_bytes: 0,
            piece_bytes: 0,
            parser,
            meters,
            postponed,
            pieces,
            may_have_more,
            has_ended,
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.buffer.len()
            + self.parser.held_bytes()
            + self.postponed.as_deref().map_or(0, parser::size)
            + self.piece_bytes
            + self.pieces.len() * PIECE_BYTES
    }

    pub(super) fn announced_bytes(&self) -> usize {
        self.parser.announced_bytes()
    }

    /// The next request. `None` means that more input is needed.
    pub(super) fn next(&mut self, size_max: usize) -> Result<Option<Parsed>, ProtocolError> {
        if let Some(args) = self.postponed.take() {
            return Ok(Some(Parsed::Command(args)));
        }
        loop {
            self.peak_bytes = self.peak_bytes.max(self.buffer.len());
            let parsed = self.parser.next(&mut self.buffer, size_max)?;
            if self.peak_bytes > KEPT_BYTES_MAX && self.buffer.len() < self.peak_bytes / 4 {
                (self.buffer, self.peak_bytes) = (self.buffer[..].into(), 0);
            }
            if parsed.is_some() || !self.join_pieces() {
                return Ok(parsed);
            }
        }
    }

    /// Makes a command the next request again.
    pub(super) fn postpone(&mut self, args: Vec<Bytes>) {
        self.postponed = Some(args);
    }

    pub(super) fn has_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    /// Reads at most so many bytes. An error ends the input. It is cancel-safe.
    pub(super) async fn read(&mut self, bytes_max: usize) {
        let is_small = self.buffer.len().max(self.parser.awaited_bytes()) <= SMALL_BYTES;
        let read = if is_small && bytes_max <= KEPT_BYTES_MAX && self.pieces.is_empty() {
            release_if_idle(&mut self.buffer);
            self.buffer.reserve(bytes_max);
            self.reader.read_buf(&mut (&mut self.buffer).limit(bytes_max)).await
        } else {
            let mut piece = Vec::with_capacity(bytes_max);
            let read = self.reader.read_buf(&mut piece).await;
            self.piece_bytes += piece.len();
            // A copy, because the allocator shrinks a block only to half.
            self.pieces.push_back(if piece.len() < bytes_max {
                piece[..].into()
            } else {
                piece.into()
            });
            read
        };
        let bytes = read.unwrap_or(0);
        self.meters.received(bytes);
        (self.has_ended, self.may_have_more) = (bytes == 0, bytes >= READ_BYTES);
    }

    /// Reads to the end of the stream.
    pub(super) async fn discard_rest(&mut self) {
        let _ = tokio::io::copy(&mut self.reader, &mut tokio::io::sink()).await;
    }

    /// Moves the pieces that the parser needs next to the buffer. Returns false unless they have all arrived.
    fn join_pieces(&mut self) -> bool {
        let missing = self.parser.awaited_bytes().saturating_sub(self.buffer.len()).max(1);
        if self.piece_bytes < missing {
            return false;
        }
        let (mut count, mut bytes) = (0, 0);
        while bytes < missing {
            (count, bytes) = (count + 1, bytes + self.pieces[count].len());
        }
        let mut joined = BytesMut::with_capacity(self.buffer.len() + bytes);
        joined.extend_from_slice(&self.buffer);
        self.pieces.drain(..count).for_each(|piece| joined.extend_from_slice(&piece));
        (self.buffer, self.piece_bytes) = (joined, self.piece_bytes - bytes);
        if self.pieces.is_empty() {
            self.pieces = VecDeque::new();
        }
        true
    }
}
