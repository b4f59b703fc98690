//! Queries of a register group.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::call::{Call, Kind};
use super::group::Group;
use super::scan::type_name;
use crate::client::error::Error;
use crate::proto::{RegisterCountRequest, RegisterItem, RegisterQueryRequest, SortRange};

/// Which items of a register group to read. An item must meet every condition, and the conditions do
/// not depend on the direction. Sort keys are compared byte by byte.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Query {
    request: RegisterQueryRequest,
    limit: Option<u64>,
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

/// An item that a query has found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item {
    /// Its sort key.
    pub sort: Bytes,
    /// Its value. It is empty with [`Query::keys_only`], and for every type but a string.
    pub value: Bytes,
    /// `string`, or what a Redis client has stored, as in a scan's [`Entry`](super::Entry).
    pub type_name: &'static str,
    /// Its version.
    pub version: u64,
    /// The time that it has left, if it expires.
    pub ttl: Option<Duration>,
}

impl Query {
    /// Every item, in ascending order.
    pub fn all() -> Self {
        Self::default()
    }

    /// Only sort keys that start with `prefix`.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.range().prefix = prefix.into();
        self
    }

    /// Only sort keys that are at least `sort`.
    pub fn gte(mut self, sort: impl Into<Bytes>) -> Self {
        self.range().gte = Some(sort.into());
        self
    }

    /// Only sort keys that are greater than `sort`.
    pub fn gt(mut self, sort: impl Into<Bytes>) -> Self {
        self.range().gt = Some(sort.into());
        self
    }

    /// Only sort keys that are at most `sort`.
    pub fn lte(mut self, sort: impl Into<Bytes>) -> Self {
        self.range().lte = Some(sort.into());
        self
    }

    /// Only sort keys that are less than `sort`.
    pub fn lt(mut self, sort: impl Into<Bytes>) -> Self {
        self.range().lt = Some(sort.into());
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

    /// Leaves out the values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    fn range(&mut self) -> &mut SortRange {
        self.request.range.get_or_insert_default()
    }
}

impl Group {
    /// Reads items in order. Each [page](Items::next_page) is linearizable, and never shows a part of a
    /// transaction. Several pages are no snapshot.
    #[must_use]
    pub fn query(&self, query: Query) -> Items {
        Items { group: self.clone(), rest: Some(query), read: VecDeque::new() }
    }

    /// Counts the items in the range of `query`, without transferring their values. The count is
    /// linearizable if the range fits one [page](Items::next_page). Otherwise it is no snapshot.
    ///
    /// # Errors
    /// See [`Error`]. A query with a limit is refused.
    pub async fn count(&self, query: Query) -> Result<u64, Error> {
        if query.limit.is_some() {
            return Err(Error::invalid("a count has no limit".to_owned()));
        }
        let RegisterQueryRequest { range, page_token, .. } = query.request;
        let mut message = RegisterCountRequest { group: self.name().clone(), range, page_token };
        let mut count = 0;
        loop {
            let call =
                Call::on_group(&self.registers, "coterie.v1.RegisterGroups/Count", Kind::Read);
            let answered = call.run(|mut stub, request| {
                let request = request.map(|()| message.clone());
                async move { stub.count(request).await }
            });
            let page = answered.await?.response;
            count += page.count;
            if page.page_token.is_empty() {
                return Ok(count);
            }
            message.page_token = page.page_token;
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

    /// The next page, or what is left of the current one. `None` at the end.
    ///
    /// A page ends after 256 records, including those of deleted items, or once it has 1 MiB of values.
    /// It can therefore be empty although more items follow.
    ///
    /// # Errors
    /// See [`Error`]. It can then be called again.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Item>>, Error> {
        let has_page = !self.read.is_empty() || self.read_page().await?;
        Ok(has_page.then(|| std::mem::take(&mut self.read).into()))
    }

    /// All remaining items. After an error, it can be called again, and misses none.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn collect(&mut self) -> Result<Vec<Item>, Error> {
        while self.read_page().await? {}
        Ok(std::mem::take(&mut self.read).into())
    }

    /// The token that continues after the last page that was read, although no item may follow. `None`
    /// if the whole range has been read.
    #[must_use]
    pub fn page_token(&self) -> Option<Bytes> {
        self.rest.as_ref().map(|query| query.request.page_token.clone())
    }

    /// Reads one more page, and returns whether there was one.
    async fn read_page(&mut self) -> Result<bool, Error> {
        let Some(query) = self.rest.as_mut().filter(|it| it.limit != Some(0)) else {
            return Ok(false);
        };
        let message = RegisterQueryRequest {
            group: self.group.name().clone(),
            limit: query.limit.map_or(0, |it| u32::try_from(it).unwrap_or(u32::MAX)),
            ..query.request.clone()
        };
        let method = "coterie.v1.RegisterGroups/Query";
        let call = Call::on_group(&self.group.registers, method, Kind::Read);
        let answered = call.run(|mut stub, request| {
            let request = request.map(|()| message.clone());
            async move { stub.query(request).await }
        });
        let page = answered.await?.response;
        query.limit = query.limit.map(|it| it.saturating_sub(page.items.len() as u64));
        query.request.page_token = page.page_token;
        self.rest.take_if(|it| it.request.page_token.is_empty());
        self.read.extend(page.items.into_iter().map(Item::of));
        Ok(true)
    }
}

impl Item {
    fn of(RegisterItem { sort, value, version, ttl_ms, r#type }: RegisterItem) -> Self {
        let ttl = (ttl_ms != 0).then(|| Duration::from_millis(ttl_ms));
        Self { sort, value, type_name: type_name(r#type), version, ttl }
    }
}
