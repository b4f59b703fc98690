//! Queries and range deletes of a [`Group`].

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::Consistency;
use coterie_proto as proto;
use coterie_proto::groups_client::GroupsClient;

use super::batch::{self, SetEntry};
use super::connection::Connection;
use super::error::Error;
use super::group::Group;
use super::options::BatchOptions;
use super::results::fill_value;
use super::throttle::Overload as _;
use super::transport::Effect;

/// A range delete's pages shrink by this factor if nodes refuse them. `limits.in_flight` may be too low for
/// a full batch beside other requests.
const OVERLOAD_DIVISOR: u64 = 16;

/// A variable that is empty by mistake must not widen a delete, or narrow a condition.
pub(super) const EMPTY_BOUND: &str =
    "a prefix or a bound must not be empty; use `Query::all()` alone for the whole group";

/// An item that a query has found. Check `conflict` first, as for an [`Entry`](super::Entry).
pub type Item = proto::Item;

/// Which items of a group to read, count or delete. An item must meet every condition, and the conditions do
/// not depend on the direction. Sort keys are compared byte by byte.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Query {
    pub(super) request: proto::QueryRequest,
    pub(super) limit: Option<u64>,
    pub(super) consistency: Option<Consistency>,
    pub(super) timeout: Option<Duration>,
    /// The request cannot tell an empty prefix from none.
    has_empty_bound: bool,
}

/// The items of a query. It holds one page, and reads the next only when that is wanted.
#[derive(Debug)]
pub struct Items {
    group: Group,
    /// What has not been requested yet. `None` after the last page.
    rest: Option<Query>,
    /// The items that have been read, but not returned.
    read: VecDeque<Item>,
}

impl Query {
    /// Every item, in ascending order.
    pub fn all() -> Self {
        Self::default()
    }

    /// Only sort keys that start with `prefix`.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.range().prefix = self.bound(prefix);
        self
    }

    /// Only sort keys that are at least `sort`.
    pub fn gte(mut self, sort: impl Into<Bytes>) -> Self {
        self.range().gte = Some(self.bound(sort));
        self
    }

    /// Only sort keys that are greater than `sort`.
    pub fn gt(mut self, sort: impl Into<Bytes>) -> Self {
        self.range().gt = Some(self.bound(sort));
        self
    }

    /// Only sort keys that are at most `sort`.
    pub fn lte(mut self, sort: impl Into<Bytes>) -> Self {
        self.range().lte = Some(self.bound(sort));
        self
    }

    /// Only sort keys that are less than `sort`.
    pub fn lt(mut self, sort: impl Into<Bytes>) -> Self {
        self.range().lt = Some(self.bound(sort));
        self
    }

    /// Starts at the greatest sort key.
    pub fn reverse(mut self) -> Self {
        self.request.reverse = true;
        self
    }

    /// Ends after this many items.
    pub fn limit(self, items: u64) -> Self {
        Self { limit: Some(items), ..self }
    }

    /// Continues where [`Items::page_token`] says. The group, range and direction must be the same.
    pub fn page_token(mut self, token: impl Into<Bytes>) -> Self {
        self.request.page_token = token.into();
        self
    }

    /// Replaces the client's consistency level.
    pub fn consistency(self, level: Consistency) -> Self {
        Self { consistency: Some(level), ..self }
    }

    /// Replaces the client's timeout, which applies to each request.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Returns the latest value of an item in conflict, which hides the other updates.
    pub fn latest(mut self) -> Self {
        self.request.latest = true;
        self
    }

    /// Fills `all` of each item, and reports no conflict.
    pub fn all_siblings(mut self) -> Self {
        (self.request.all_siblings, self.request.omit_value) = (true, true);
        self
    }

    /// Fills `context` of each item. An item with siblings also needs [`Self::all_siblings`].
    pub fn contexts(mut self) -> Self {
        self.request.contexts = true;
        self
    }

    /// Leaves out the values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    fn bound(&mut self, sort: impl Into<Bytes>) -> Bytes {
        let sort = sort.into();
        self.has_empty_bound |= sort.is_empty();
        sort
    }

    fn range(&mut self) -> &mut proto::SortRange {
        self.request.range.get_or_insert_default()
    }
}

impl Group {
    /// Reads items in order. It is no snapshot: each page shows the items as they are when it is read.
    #[must_use]
    pub fn query(&self, query: Query) -> Items {
        Items { group: self.clone(), rest: Some(query), read: VecDeque::new() }
    }

    /// Deletes the items in the range of `query`, and returns how many there were.
    ///
    /// It is not atomic. It reads a page and deletes what that read saw, so concurrent writes survive.
    /// So does every write that starts after it has returned, with or without an error.
    ///
    /// # Errors
    /// See [`Error`]. If the outcome is unknown, some items may have been deleted: call it again. A query
    /// with a limit, in reverse, or with an empty prefix or bound is refused.
    pub async fn delete_range(&self, query: Query) -> Result<u64, Error> {
        if query.limit.is_some() || query.request.reverse {
            return Err(Error::invalid("a range delete has no limit and no direction".to_owned()));
        }
        if query.has_empty_bound {
            return Err(Error::invalid(EMPTY_BOUND.to_owned()));
        }
        let mut deleted = 0;
        self.delete_pages(query, &mut deleted).await.map_err(|mut error| {
            error.note_attempts(error.attempts(), deleted > 0 || !error.outcome_is_known());
            error
        })?;
        Ok(deleted)
    }

    /// Does not use the `DeleteRange` RPC, because after an unknown outcome that can still read the range
    /// again, and delete later writes. A delayed delete with a context removes only what was read here.
    async fn delete_pages(&self, query: Query, deleted: &mut u64) -> Result<(), Error> {
        let Query { consistency, timeout, .. } = query;
        let options =
            BatchOptions { consistency, timeout, strict: Some(false), ..Default::default() };
        // An item with siblings has a context only with `all_siblings`. Each delete *yields*: it removes what that
        // context covers, and a concurrent plain write wins over it.
        let mut query = query.keys_only().all_siblings().contexts();
        // One batch at a time leaves room for other requests.
        let mut limit = batch::KEYS as u64;
        loop {
            let mut page = self.query(query.clone().limit(limit));
            page.read_page().await?;
            let next = page.page_token();
            let delete = |item: Item| SetEntry::delete(item.sort).yielding(item.context);
            let results = self.set_many(page.read.into_iter().map(delete), &options).await;
            *deleted += results.iter().flatten().count() as u64;
            // An unknown outcome matters most, and `false` sorts first.
            let errors = results.into_iter().filter_map(Result::err);
            if let Some(error) = errors.min_by_key(Error::outcome_is_known) {
                // Only an overload that changed nothing is retried. The same position is then read again, with a
                // smaller page.
                if limit == 1 || !error.is_overload() || !error.outcome_is_known() {
                    return Err(error);
                }
                limit = limit.div_ceil(OVERLOAD_DIVISOR);
                continue;
            }
            let Some(token) = next else { return Ok(()) };
            query = query.page_token(token);
        }
    }
}

impl Items {
    /// The next item, or `None` at the end. After an error, it can be called again.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn next(&mut self) -> Result<Option<Item>, Error> {
        while self.read.is_empty() && self.read_page().await? {}
        Ok(self.read.pop_front())
    }

    /// Reads one more page, and returns whether there was one.
    async fn read_page(&mut self) -> Result<bool, Error> {
        let Some(query) = self.rest.as_mut().filter(|it| it.limit != Some(0)) else {
            return Ok(false);
        };
        let message = proto::QueryRequest {
            group: self.group.name.clone(),
            limit: query.limit.map_or(0, |it| u32::try_from(it).unwrap_or(u32::MAX)),
            consistency: self.group.client.consistency(query.consistency),
            ..query.request.clone()
        };
        let send =
            |mut stub: GroupsClient<Connection>, request| async move { stub.query(request).await };
        let method = "coterie.v1.Groups/Query";
        let mut page = self.group.call(method, message, Effect::Reads, query.timeout, send).await?;
        query.limit = query.limit.map(|it| it.saturating_sub(page.items.len() as u64));
        query.request.page_token = page.page_token;
        self.rest.take_if(|it| it.request.page_token.is_empty());
        page.items.iter_mut().for_each(|it| fill_value(&mut it.value, &it.all));
        self.read.extend(page.items);
        Ok(true)
    }

    /// All remaining items. After an error, it can be called again, and misses none.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn collect(&mut self) -> Result<Vec<Item>, Error> {
        while self.read_page().await? {}
        Ok(std::mem::take(&mut self.read).into())
    }

    /// Once the limit has ended the items, the token that continues after them, although none may
    /// follow. `None` if the whole range has been read.
    #[must_use]
    pub fn page_token(&self) -> Option<Bytes> {
        self.rest.as_ref().map(|query| query.request.page_token.clone())
    }
}
