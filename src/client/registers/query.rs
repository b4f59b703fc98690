//! Queries of a register group.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use coterie_proto::{RegisterCountRequest, RegisterItem, RegisterQueryRequest, SortRange};
use tonic::Code;

use super::call::{Call, Kind};
use super::group::Group;
use super::scan::type_name;
use crate::error::Error;
use crate::query::EMPTY_BOUND;

/// Which items of a register group to read. An item must meet every condition, and the conditions do
/// not depend on the direction. Sort keys are compared byte by byte.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Query {
    request: RegisterQueryRequest,
    limit: Option<u64>,
    /// The request cannot tell an empty prefix from none.
    has_empty_bound: bool,
}

/// Identifies what a query has found, for [`Step::require_unchanged`](super::Step::require_unchanged). It
/// converts to and from bytes, so that it can be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeVersion(Bytes);

impl From<Bytes> for RangeVersion {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

impl From<RangeVersion> for Bytes {
    fn from(version: RangeVersion) -> Self {
        version.0
    }
}

/// The items of a query. It holds one page, and reads the next only when that is wanted.
#[derive(Debug)]
pub struct Items {
    group: Group,
    /// What has not been requested yet. `None` after the last page.
    rest: Option<Query>,
    /// The items that have been read, but not returned.
    read: VecDeque<Item>,
    pages: u64,
    has_changed: bool,
    /// That of the last page.
    range_version: Bytes,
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

    /// Leaves out the values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Fails with the reason `GROUP_CHANGED` if the snapshot is lost. This is the default.
    pub fn snapshot(mut self) -> Self {
        self.request.allow_torn = false;
        self
    }

    /// Goes on at a later instant if the snapshot is lost, so the result may show half of a transaction.
    /// [`Items::has_changed`] tells whether that happened.
    pub fn allow_torn(mut self) -> Self {
        self.request.allow_torn = true;
        self
    }

    /// The range for a step, or why there is none.
    pub(super) fn into_range(self) -> Result<SortRange, &'static str> {
        if self.limit.is_some() || !self.request.page_token.is_empty() {
            return Err("a step on a range has no limit or page token");
        }
        if self.has_empty_bound {
            return Err(EMPTY_BOUND);
        }
        Ok(self.request.range.unwrap_or_default())
    }

    /// Fails unless the query accepts pages that may show different instants.
    fn on_change(&self, group: &Group) -> Result<(), Error> {
        if self.request.allow_torn {
            return Ok(());
        }
        let message = format!(
            "register group `{}` may have changed between two pages, and no snapshot joins them; \
             start the read again, or, to accept half of a transaction, use --allow-torn or `Query::allow_torn()`",
            group.name().escape_ascii()
        );
        Err(Error::concluded(Code::FailedPrecondition, "GROUP_CHANGED", message))
    }

    fn bound(&mut self, sort: impl Into<Bytes>) -> Bytes {
        let sort = sort.into();
        self.has_empty_bound |= sort.is_empty();
        sort
    }

    fn range(&mut self) -> &mut SortRange {
        self.request.range.get_or_insert_default()
    }
}

impl Group {
    /// Reads items in order. The result is a *snapshot*: it shows a single instant, however many pages it has.
    ///
    /// A snapshot can be lost, for example if the caller takes no page for a minute. If items may have changed
    /// since, the query then fails with the reason `GROUP_CHANGED`, unless it has [`Query::allow_torn`].
    #[must_use]
    pub fn query(&self, query: Query) -> Items {
        Items {
            group: self.clone(),
            rest: Some(query),
            read: VecDeque::new(),
            pages: 0,
            has_changed: false,
            range_version: Bytes::new(),
        }
    }

    /// Counts the items in the range of `query`, without transferring their values. It treats a lost
    /// snapshot as a [query](Group::query) does.
    ///
    /// # Errors
    /// See [`Error`]. A query with a limit is refused.
    pub async fn count(&self, query: Query) -> Result<u64, Error> {
        Ok(self.count_checked(query).await?.0)
    }

    /// Also returns whether the group may have changed between pages.
    #[doc(hidden)]
    pub async fn count_checked(&self, query: Query) -> Result<(u64, bool), Error> {
        if query.limit.is_some() {
            return Err(Error::invalid("a count has no limit".to_owned()));
        }
        let RegisterQueryRequest { range, page_token, allow_torn, .. } = query.request.clone();
        let group = self.name().clone();
        let mut message = RegisterCountRequest { group, range, page_token, allow_torn };
        let (mut count, mut has_changed) = (0, false);
        loop {
            let call =
                Call::on_group(&self.registers, "coterie.v1.RegisterGroups/Count", Kind::Read);
            let answered = call.run(|mut stub, request| {
                let request = request.map(|_| message.clone());
                async move { stub.count(request).await }
            });
            let page = answered.await?.response;
            count += page.count;
            if !page.is_same_instant && !std::mem::replace(&mut has_changed, true) {
                query.on_change(self)?;
            }
            if page.page_token.is_empty() {
                return Ok((count, has_changed));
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
    /// Each page shows one instant. It can be empty although more items follow.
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

    /// Whether the pages so far may show different instants.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Identifies the items that were read, and the part of the range that they cover. `None` unless they came in
    /// one page.
    #[must_use]
    pub fn range_version(&self) -> Option<RangeVersion> {
        (self.pages == 1 && !self.range_version.is_empty())
            .then(|| self.range_version.clone().into())
    }

    /// Reads one more page, and returns whether there was one.
    async fn read_page(&mut self) -> Result<bool, Error> {
        let Some(query) = self.rest.as_mut().filter(|it| it.limit != Some(0)) else {
            return Ok(false);
        };
        let message = RegisterQueryRequest {
            group: self.group.name().clone(),
            limit: query.limit.map_or(0, |it| u32::try_from(it).unwrap_or(u32::MAX)),
            large_page: true,
            ..query.request.clone()
        };
        let method = "coterie.v1.RegisterGroups/Query";
        let call = Call::on_group(&self.group.registers, method, Kind::Read);
        let answered = call.run(|mut stub, request| {
            let request = request.map(|_| message.clone());
            async move { stub.query(request).await }
        });
        let page = answered.await?.response;
        // The first page has no earlier one in these items to differ from, even if it continues from a token. A failure
        // comes before the position moves, so the page is not consumed.
        if self.pages > 0 && !page.is_same_instant && !self.has_changed {
            query.on_change(&self.group)?;
            self.has_changed = true;
        }
        (self.pages, self.range_version) = (self.pages + 1, page.range_version);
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
