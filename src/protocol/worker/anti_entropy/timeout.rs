//! How long anti-entropy waits for a peer.

/// The timeout of one request, in microseconds: enough to read or commit a page on a slow disk. It
/// doubles with each attempt at a page, so that the largest record gets through a slow link.
pub const CALL_TIMEOUT: u64 = 5_000_000;
