//! How a client and its calls behave.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::Consistency;

use super::error::Error;

/// Nodes count TTLs and deadlines in milliseconds.
pub(super) const DURATION_MIN: Duration = Duration::from_millis(1);

/// How a client behaves; the defaults suit a cluster on one network.
#[derive(Clone, Debug)]
pub struct Options {
    /// A call ends after this, attempts and pauses included.
    pub timeout: Duration,
    /// One attempt ends after this, if there is another node to ask. A write must also start within it, and a
    /// write whose attempt got no answer returns no sooner.
    pub attempt_timeout: Duration,
    /// A connection must be made within this.
    pub connect_timeout: Duration,
    /// How often a call is tried in all; at least 1. If it is more, a call that nodes
    /// refuse at once for lack of a quorum is tried until the timeout.
    pub attempts: u32,
    /// Connections to each node; at least 1.
    pub channels_per_node: usize,
    /// For calls that do not say otherwise.
    pub consistency: Consistency,
    /// For calls that do not say otherwise.
    pub strict: bool,
    /// Count hints toward a quorum, for calls that do not say otherwise and are not strict. Calls then
    /// succeed without a majority of a key's replicas, and reads can miss acknowledged writes.
    pub sloppy: bool,
    /// Whether only the addresses that were given are used. If not, the client learns those of the
    /// other nodes of the cluster: see [`super::Client`].
    pub pinned: bool,
}

/// What a read asks for beyond the key; what is unset comes from [`Options`].
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// R.
    pub consistency: Option<Consistency>,
    /// Read-your-writes and monotonic reads.
    pub strict: Option<bool>,
    /// See [`Options::sloppy`].
    pub sloppy: Option<bool>,
    /// Fill [`super::Reading::all`], and report no conflict.
    pub all_siblings: bool,
    /// Return the latest value instead of a conflict, which hides the other updates.
    pub latest: bool,
    /// The call ends after this.
    pub timeout: Option<Duration>,
}

/// What a write asks for beyond key and value; what is unset comes from [`Options`].
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// W.
    pub consistency: Option<Consistency>,
    /// Read-your-writes and monotonic reads.
    pub strict: Option<bool>,
    /// See [`Options::sloppy`].
    pub sloppy: Option<bool>,
    /// The context of the read that this write is based on; empty: overwrite.
    pub context: Bytes,
    /// How long the value lives; none: for ever. Ignored by deletes.
    pub ttl: Option<Duration>,
    /// When the value expires, in Unix milliseconds of the cluster time. It excludes `ttl`.
    pub expires_ms: Option<u64>,
    /// Whether the value keeps the key's present expiry. `ttl` or `expires_ms` then applies only to an absent key.
    /// If this is unset, only a write that ends a conflict with its context, and names no expiry, keeps it.
    pub keep_ttl: Option<bool>,
    /// Names the request; none: a random one.
    pub request_id: Option<[u8; 16]>,
    /// The call ends after this.
    pub timeout: Option<Duration>,
}

/// What a batch asks for beyond its entries; what is unset comes from [`Options`].
#[derive(Clone, Debug, Default)]
pub struct BatchOptions {
    /// R or W of each key.
    pub consistency: Option<Consistency>,
    /// Read-your-writes and monotonic reads, of each key.
    pub strict: Option<bool>,
    /// See [`Options::sloppy`].
    pub sloppy: Option<bool>,
    /// Fill [`super::Reading::all`]; for reads only.
    pub all_siblings: bool,
    /// As [`ReadOptions::latest`]; for reads only.
    pub latest: bool,
    /// All of it ends after this.
    pub timeout: Option<Duration>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(5),
            attempt_timeout: Duration::from_millis(1500),
            connect_timeout: Duration::from_secs(1),
            attempts: 4,
            channels_per_node: 1,
            consistency: Consistency::Quorum,
            strict: false,
            sloppy: false,
            pinned: false,
        }
    }
}

pub(super) fn request_id(given: Option<[u8; 16]>) -> Bytes {
    let id = given.unwrap_or_else(rand::random);
    Bytes::copy_from_slice(&id)
}

/// Refuses a TTL or a timeout that would end at once.
pub(super) fn check_duration(name: &str, duration: Duration) -> Result<(), Error> {
    if duration < DURATION_MIN {
        return Err(Error::invalid(format!("{name} must be at least 1 ms, not {duration:?}")));
    }
    Ok(())
}

/// A caller's TTL as a request has it, where 0 means none.
pub(super) fn ttl_ms(ttl: Option<Duration>) -> Result<u64, Error> {
    ttl.map_or(Ok(0), |ttl| check_duration("a TTL", ttl).map(|()| millis(ttl)))
}

/// A duration in milliseconds, rounded up: a lifetime of less than one is not "for ever".
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX).max(1)
}

/// A caller's time of expiry as a request has it, where 0 means none. Nodes refuse a time in 1970.
pub(super) fn expires_ms(expires_ms: Option<u64>) -> u64 {
    expires_ms.map_or(0, |it| it.max(1))
}
