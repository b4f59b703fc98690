//! Hides empty DATA frames from h2.
//!
//! HTTP/2 allows a DATA frame that has no payload and does not end its stream, and some clients and
//! proxies send them. h2 tolerates one after each other frame of a stream, counts the rest over the
//! connection's life, and closes it at the 101st. Such a frame means nothing, so it gets an unknown
//! type here, which a receiver must ignore (RFC 9113, section 4.1).

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What a client sends before its first frame.
pub(super) const PREFACE_BYTES: usize = 24;
/// A frame starts with its length, its type and its flags.
const HEAD_BYTES: usize = 5;
const STREAM_ID_BYTES: usize = 4;
const DATA: u8 = 0;
const UNKNOWN: u8 = 0xff;
const END_STREAM: u8 = 0x1;
const PADDED: u8 = 0x8;

/// The server's side of an HTTP/2 connection.
pub(crate) struct WithoutEmptyFrames<S> {
    stream: S,
    /// The bytes before the next head.
    skip: usize,
    /// A head that one read has cut short. It is held back until it is complete.
    head: [u8; HEAD_BYTES],
    state: Head,
}

enum Head {
    None,
    /// This many bytes have arrived.
    Partial(usize),
    /// These bytes have not been passed on yet.
    Complete(Range<usize>),
}

impl<S> WithoutEmptyFrames<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, skip: PREFACE_BYTES, head: [0; HEAD_BYTES], state: Head::None }
    }

    /// Returns how many of the bytes may be passed on, and keeps the others.
    fn filter(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        loop {
            let skipped = self.skip.min(bytes.len() - at);
            self.skip -= skipped;
            at += skipped;
            let Some(head) = bytes[at..].first_chunk_mut() else { break };
            self.skip = hide_if_empty(head);
            at += HEAD_BYTES;
        }
        let partial = &bytes[at..];
        if !partial.is_empty() {
            self.head[..partial.len()].copy_from_slice(partial);
            self.state = Head::Partial(partial.len());
        }
        at
    }
}

/// Returns the size of the rest of the frame.
fn hide_if_empty(head: &mut [u8; HEAD_BYTES]) -> usize {
    let [high, middle, low, kind, flags] = head;
    let length = u32::from_be_bytes([0, *high, *middle, *low]) as usize;
    if length == 0 && *kind == DATA && *flags & (END_STREAM | PADDED) == 0 {
        *kind = UNKNOWN;
    }
    STREAM_ID_BYTES + length
}

impl<S: AsyncRead + Unpin> AsyncRead for WithoutEmptyFrames<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            match &mut this.state {
                Head::None => {
                    let start = buf.filled().len();
                    ready!(Pin::new(&mut this.stream).poll_read(cx, buf))?;
                    let has_ended = buf.filled().len() == start;
                    let passed = this.filter(&mut buf.filled_mut()[start..]);
                    buf.set_filled(start + passed);
                    if passed > 0 || has_ended {
                        return Poll::Ready(Ok(()));
                    }
                }
                Head::Partial(arrived) => {
                    let mut rest = ReadBuf::new(&mut this.head[*arrived..]);
                    ready!(Pin::new(&mut this.stream).poll_read(cx, &mut rest))?;
                    if rest.filled().is_empty() {
                        return Poll::Ready(Ok(()));
                    }
                    *arrived += rest.filled().len();
                    if *arrived == HEAD_BYTES {
                        this.skip = hide_if_empty(&mut this.head);
                        this.state = Head::Complete(0..HEAD_BYTES);
                    }
                }
                Head::Complete(left) => {
                    let end = left.end.min(left.start + buf.remaining());
                    buf.put_slice(&this.head[left.start..end]);
                    left.start = end;
                    if end == HEAD_BYTES {
                        this.state = Head::None;
                    }
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WithoutEmptyFrames<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Frames around two empty ones of this type. One payload looks like an empty DATA frame.
    fn frames(empty_kind: u8) -> Vec<u8> {
        let frame = |kind, flags, payload: &[u8]| {
            let [.., high, low] = payload.len().to_be_bytes();
            [&[0, high, low, kind, flags, 0, 0, 0, 1], payload].concat()
        };
        let all = [
            vec![0; PREFACE_BYTES],
            frame(4, 0, b""),
            frame(empty_kind, 0, b""),
            frame(DATA, 0, &[0; 300]),
            frame(empty_kind, 0, b""),
            frame(DATA, PADDED, b""),
            frame(DATA, END_STREAM, b""),
        ];
        all.concat()
    }

    #[tokio::test]
    async fn only_empty_frames_change_however_the_bytes_arrive_and_are_read() {
        let sizes = || (1..=12).chain([1000]);
        for (arriving, reading) in sizes().flat_map(|a| sizes().map(move |b| (a, b))) {
            let (mut client, server) = tokio::io::duplex(arriving);
            tokio::spawn(async move { client.write_all(&frames(DATA)).await });
            let mut server = WithoutEmptyFrames::new(server);
            let (mut read, mut part) = (Vec::new(), vec![0; reading]);
            while let count @ 1.. = server.read(&mut part).await.unwrap() {
                read.extend_from_slice(&part[..count]);
            }
            assert_eq!(read, frames(UNKNOWN), "{arriving} {reading}");
        }
    }
}
