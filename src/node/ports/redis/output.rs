//! The replies and messages that a connection has not sent yet. They are charged until then.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use coterie_base::metrics::CommandMeters;
use tokio::io::{AsyncWriteExt as _, WriteHalf};

use crate::ports::admission::memory::{Account, Charge, ChargeStage, Need};
use crate::ports::transport::connection::Connection as Stream;

/// A buffer of this size takes no more, so that it is not copied as it grows, and is freed once it is sent.
const CHUNK_BYTES: usize = 64 << 10;
/// An idle connection keeps no larger buffer.
pub(super) const KEPT_BYTES_MAX: usize = 32 << 10;

pub(super) struct Output<'a> {
    writer: WriteHalf<Stream>,
    /// What precedes `buffer`, each with the size that it had.
    chunks: VecDeque<(BytesMut, usize)>,
    chunk_bytes: usize,
    buffer: BytesMut,
    charge: Charge,
    meters: &'a CommandMeters,
    needs_flush: bool,
    /// Whether replies are discarded, because the client has left or is being disconnected.
    is_abandoned: bool,
}

impl<'a> Output<'a> {
    pub(super) fn new(
        writer: WriteHalf<Stream>,
        account: Arc<Account>,
        meters: &'a CommandMeters,
    ) -> Self {
        let (chunks, chunk_bytes, buffer, needs_flush, is_abandoned) = Default::default();
        let charge = Charge::new(account, ChargeStage::Unsent);
        Self { writer, chunks, chunk_bytes, buffer, charge, meters, needs_flush, is_abandoned }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.chunk_bytes + self.buffer.len()
    }

    pub(super) fn is_pending(&self) -> bool {
        !self.is_abandoned && (self.needs_flush || self.held_bytes() > 0)
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    pub(super) fn abandon(&mut self) {
        (self.chunks, self.chunk_bytes, self.buffer) = Default::default();
        self.is_abandoned = true;
        self.charge.resize(0);
    }

    /// Charges for the next [`Self::append`], if there is room.
    pub(super) fn try_reserve(&mut self, bytes: usize) -> bool {
        self.charge.try_resize(self.held_bytes() + bytes, Need::Ordinary)
    }

    pub(super) fn append<T>(&mut self, write: impl FnOnce(&mut BytesMut) -> T) -> T {
        let result = write(&mut self.buffer);
        if self.is_abandoned {
            self.buffer = BytesMut::new();
        } else if let bytes @ CHUNK_BYTES.. = self.buffer.len() {
            self.chunks.push_back((std::mem::take(&mut self.buffer), bytes));
            self.chunk_bytes += bytes;
        }
        self.charge.resize(self.held_bytes());
        result
    }

    pub(super) async fn write_some(&mut self) {
        if self.try_write().await.is_err() {
            self.abandon();
        }
    }

    pub(super) async fn write_during(&mut self, work: impl Future<Output = ()>) {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                () = self.write_some(), if self.is_pending() => {}
                () = &mut work => return,
            }
        }
    }

    pub(super) async fn shut_down(&mut self) -> io::Result<()> {
        self.writer.shutdown().await
    }

    async fn try_write(&mut self) -> io::Result<()> {
        let first = self.chunks.front_mut().map_or(&mut self.buffer, |it| &mut it.0);
        if !first.is_empty() {
            // `write_buf` would call `writev`, which takes a longer path through the kernel.
            let written = self.writer.write(first).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.meters.sent(written);
            first.advance(written);
            self.needs_flush = true;
            self.chunk_bytes -= self.chunks.pop_front_if(|it| it.0.is_empty()).map_or(0, |it| it.1);
            self.charge.resize(self.held_bytes());
        }
        if self.held_bytes() == 0 {
            release_if_idle(&mut self.buffer);
            self.writer.flush().await?;
            self.needs_flush = false;
        }
        Ok(())
    }
}

pub(super) fn release_if_idle(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(KEPT_BYTES_MAX) {
        *buffer = BytesMut::new();
    }
}
