//! Read, merge and write, for keys and items.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::Consistency;
use coterie_proto::EMPTY_CONTEXT;

use super::error::{Error, ErrorKind};
use super::group::Group;
use super::handle::Client;
use super::options::{ReadOptions, WriteOptions, ttl_ms};
use super::results::{Reading, Written};

/// The reasons for which a key has no room for another sibling. The next read covers those in the way.
const NO_ROOM: [&str; 2] = ["TOO_MANY_SIBLINGS", "RECORD_TOO_LARGE"];
/// The pause after such a refusal is random, up to this.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// How [`Client::update`] and [`Group::update`] read and write. What is unset comes from
/// [`Options`](super::Options).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct UpdateOptions {
    /// R and W.
    pub consistency: Option<Consistency>,
    /// How long the new value lives, unless it keeps the old one's expiry.
    pub ttl: Option<Duration>,
    /// Whether the new value expires when the latest one would have. `ttl` then
    /// applies only to an absent key. If this is unset, it is true unless there is a `ttl`.
    pub keep_ttl: Option<bool>,
    /// For each read and write.
    pub timeout: Option<Duration>,
    /// See [`Options::sloppy`](super::Options::sloppy).
    pub sloppy: Option<bool>,
    /// If the read lacks a quorum or times out, go on with what one replica has, or with nothing if
    /// none is in reach. If no node answers that second read, the update fails.
    /// Values that were not read stay as siblings of the new one, until a later update merges them.
    /// A delete fails if no replica answered, because it would delete nothing.
    /// It implies `sloppy`, unless the client is strict.
    pub allow_stale: bool,
}

/// A key, or an item of a group.
#[doc(hidden)]
pub struct Target {
    /// With `sort`, this is the group.
    pub key: Bytes,
    pub sort: Option<Bytes>,
}

impl UpdateOptions {
    /// The defaults, with [`Self::allow_stale`].
    #[must_use]
    pub fn allowing_stale() -> Self {
        Self { allow_stale: true, ..Self::default() }
    }

    /// Whether an update goes on after its read has failed like this.
    #[doc(hidden)]
    pub fn may_go_on(&self, error: &Error) -> bool {
        self.allow_stale && error.lacks_quorum()
    }

    /// Whether the update's read and write are sloppy, if it says so.
    #[doc(hidden)]
    pub fn sloppy(&self, client: &Client) -> Option<bool> {
        self.sloppy.or((self.allow_stale && !client.shared.options.strict).then_some(true))
    }

    /// The options that give the value which replaces `read` its expiry. The read names the time, because the
    /// write may find that the value has expired meanwhile.
    fn expiry_after(&self, read: &Reading) -> WriteOptions {
        // The caller's `keep_ttl: true` is not passed on. Either the read supplies the expiry, or the key was absent.
        let (ttl, keep_ttl) = (self.ttl, self.keep_ttl.filter(|keeps| !keeps));
        if read.value.is_some() && self.keep_ttl.unwrap_or(ttl.is_none()) {
            read.keeping_expiry()
        } else {
            WriteOptions { ttl, keep_ttl, ..WriteOptions::default() }
        }
    }
}

impl Reading {
    /// Options that give a write the expiry of what was read. Of a conflict, the node keeps the longest one.
    #[doc(hidden)]
    pub fn keeping_expiry(&self) -> WriteOptions {
        let has_expiry = self.expires_ms.is_some() || self.all.iter().any(|it| it.expires_ms != 0);
        let keep_ttl = (self.in_conflict && has_expiry).then_some(true);
        WriteOptions { expires_ms: self.expires_ms, keep_ttl, ..WriteOptions::default() }
    }
}

impl Client {
    /// Replaces the values of a key with the result of `merge`, and returns that. `None` deletes them.
    /// By default, the key keeps its expiry.
    ///
    /// `merge` gets all values, latest first, and none if the key is absent. It does not see a concurrent
    /// delete. This is no compare-and-set: concurrent updates become siblings, and a `get` reports a
    /// conflict until the next update merges them. If they leave no room for another, `merge` is called again.
    ///
    /// # Errors
    /// See [`Error`]. If the outcome is unknown, the last result of `merge` may have been written.
    pub async fn update(
        &self,
        key: impl Into<Bytes>,
        options: &UpdateOptions,
        merge: impl FnMut(&[Bytes]) -> Option<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        Target { key: key.into(), sort: None }.update(self, options, merge).await
    }
}

impl Group {
    /// Like [`Client::update`], for an item.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn update(
        &self,
        sort: impl Into<Bytes>,
        options: &UpdateOptions,
        merge: impl FnMut(&[Bytes]) -> Option<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        let target = Target { key: self.name.clone(), sort: Some(sort.into()) };
        target.update(&self.client, options, merge).await
    }
}

impl Target {
    async fn update(
        &self,
        client: &Client,
        options: &UpdateOptions,
        mut merge: impl FnMut(&[Bytes]) -> Option<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        let UpdateOptions { consistency, ttl, timeout, .. } = *options;
        // An invalid TTL is refused before anything is read or `merge` is called.
        ttl_ms(ttl)?;
        let sloppy = options.sloppy(client);
        // Only the pauses count against this. Each read and write has the whole timeout.
        let mut patience = timeout.unwrap_or(client.shared.options.timeout);
        loop {
            let (merged, expiry, context) = match self.read(client, options).await {
                Ok(read) => {
                    let values: Vec<Bytes> = read.all.iter().map(|it| it.value.clone()).collect();
                    (merge(&values), options.expiry_after(&read), read.context)
                }
                Err(error) if options.may_go_on(&error) => {
                    // Nothing was read, so the write carries a context that replaces no value. A delete with that
                    // context would delete nothing, so it fails.
                    let expiry = WriteOptions { ttl, ..WriteOptions::default() };
                    (Some(merge(&[]).ok_or(error)?), expiry, Bytes::from_static(EMPTY_CONTEXT))
                }
                Err(error) => return Err(error),
            };
            let write = WriteOptions { consistency, sloppy, context, timeout, ..expiry };
            match self.write(client, merged.clone(), &write).await {
                Err(error) if NO_ROOM.contains(&error.reason()) && error.outcome_is_known() => {
                    let pause = PAUSE_MAX.mul_f64(rand::random());
                    patience = patience.checked_sub(pause).ok_or(error)?;
                    tokio::time::sleep(pause).await;
                }
                result => return result.map(|_| merged),
            }
        }
    }

    /// The siblings and their context. If that is allowed, one replica stands in for a quorum.
    #[doc(hidden)]
    pub async fn read(&self, client: &Client, options: &UpdateOptions) -> Result<Reading, Error> {
        let UpdateOptions { consistency, timeout, allow_stale, .. } = *options;
        // If a stale read is allowed, the first read must not spend its whole timeout waiting for a quorum.
        let client = &Client { waits_for_quorum: !allow_stale, ..client.clone() };
        let sloppy = options.sloppy(client);
        let all =
            ReadOptions { consistency, sloppy, all_siblings: true, timeout, ..Default::default() };
        let mut read = self.get(client, &all).await;
        // A node that waits for dead replicas refuses only just before the deadline.
        let is_late = |error: &Error| allow_stale && error.kind() == ErrorKind::Timeout;
        if read.as_ref().is_err_and(|error| options.may_go_on(error) || is_late(error)) {
            let one =
                ReadOptions { consistency: Some(Consistency::One), strict: Some(false), ..all };
            read = self.get(client, &one).await;
        }
        read
    }

    #[doc(hidden)]
    pub async fn get(&self, client: &Client, options: &ReadOptions) -> Result<Reading, Error> {
        let key = self.key.clone();
        match self.sort.clone() {
            None => client.get_with(key, options).await,
            Some(sort) => client.group(key).get_with(sort, options).await,
        }
    }

    /// Sets a value, or deletes without one.
    #[doc(hidden)]
    pub async fn write(
        &self,
        client: &Client,
        value: Option<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let key = self.key.clone();
        match (self.sort.clone(), value) {
            (None, Some(value)) => client.set_with(key, value, options).await,
            (None, None) => client.delete_with(key, options).await,
            (Some(sort), Some(value)) => {
                Ok(client.group(key).set_with(sort, value, options).await?.written)
            }
            (Some(sort), None) => Ok(client.group(key).delete_with(sort, options).await?.written),
        }
    }
}
