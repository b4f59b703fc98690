//! Queries, counts and deletes ranges of a group. [`Query`] decides which pages to read, and
//! [`range_delete`] what to delete.

use std::ops::{Bound, Range};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::{ClusterId, KEY_BYTES_MAX, Key, Partition, RequestId, Wall, item};
use coterie_proto as proto;
use coterie_protocol::model::{
    Action, Consistency, Direction, Op, Query, Record, intersection, range_delete,
};
use tonic::Status;

use super::batch::KEYS_MAX;
use super::kv::{CallContext, KvService, places, unless_given_up};
use super::page_budget::PageBudget;
use crate::ports::admission::gate::Gate;
use crate::ports::error;
use crate::ports::grpc::node_clock;
use crate::ports::node::NodeApi;
use crate::ports::request::Fields;
use crate::ports::scan::names::Names;
use crate::ports::scan::show::{Scope, Show};
use crate::ports::scan::token::{PageToken, TokenError, prefix_hash};

/// A bound may be longer than any sort key, as when a client appends to the last one.
const BOUND_BYTES_MAX: usize = 1024;
/// The stored records that a count reads at a time. Only their names travel.
const COUNT_PAGE_BYTES: u32 = 256 << 10;

/// What a call reads of a group.
struct Selection {
    cluster: ClusterId,
    partition: Partition,
    consistency: Consistency,
    direction: Direction,
    /// What all keys of the group start with. A page token holds only what follows it.
    prefix: Vec<u8>,
    /// Ties a page token to the group, the range and the direction.
    fingerprint: u64,
    /// The part of the range that earlier responses have left.
    keys: Range<Bytes>,
}

pub(super) async fn query<B: NodeApi>(
    service: &KvService<B>,
    call: &mut CallContext,
    message: proto::QueryRequest,
) -> Result<proto::QueryResponse, Status> {
    let selection = Selection::new(service, call, &message)?;
    let _place = Gate::enter(&service.requests, 1)?;
    let show = Show {
        scope: Scope::Keys,
        cluster: selection.cluster,
        keys_only: message.keys_only,
        all_siblings: message.all_siblings,
        omit_value: message.omit_value,
        latest: message.latest,
        skip_overruled: false,
        contexts: message.contexts,
    };
    let (limit, mut items) = (if message.limit == 0 { u32::MAX } else { message.limit }, vec![]);
    let take = |sort, key: Key, record: Record, now| {
        let Some(entry) = show.entry(&key, &record, now) else { return false };
        items.push(proto::Item {
            sort,
            value: entry.value,
            siblings: entry.siblings,
            context: entry.context,
            expires_ms: entry.expires_ms,
            all: entry.all,
            in_conflict: entry.in_conflict,
            concurrent_delete: entry.concurrent_delete,
            conflict: entry.conflict,
        });
        true
    };
    let page_token = selection.read(&service.backend, limit, call.timeout, take).await?;
    call.traced.details.note_items(items.len());
    Ok(proto::QueryResponse { items, page_token })
}

pub(super) async fn count<B: NodeApi>(
    service: &KvService<B>,
    call: &mut CallContext,
    message: proto::CountRequest,
) -> Result<proto::CountResponse, Status> {
    let proto::CountRequest { group, range, page_token, consistency } = message;
    let query = proto::QueryRequest { group, range, page_token, consistency, ..Default::default() };
    let selection = Selection::new(service, call, &query)?;
    let _places = Gate::enter(&service.requests, places(COUNT_PAGE_BYTES as usize))?;
    let Selection { partition, consistency, .. } = selection;
    let mut names = Names::new(partition, selection.keys.clone(), consistency, COUNT_PAGE_BYTES);
    let budget = PageBudget::start(call.timeout);
    let mut count = 0;
    loop {
        let page = names.next_page(&service.backend, budget.left()).await;
        let page = page.map_err(|failure| error::failed(&failure, &Action::Get))?;
        count += page.iter().filter(|(key, _)| item::decode(key.bytes()).is_some()).count();
        if names.rest().is_none() || budget.is_spent() {
            break;
        }
    }
    call.traced.details.note_items(count);
    let page_token = names.rest().map_or_default(|rest| selection.token(rest));
    Ok(proto::CountResponse { count: count as u64, page_token, is_same_instant: false })
}

pub(super) async fn delete<B: NodeApi>(
    service: &KvService<B>,
    call: &mut CallContext,
    message: proto::DeleteRangeRequest,
) -> Result<proto::DeleteRangeResponse, Status> {
    let proto::DeleteRangeRequest { group, range, page_token, consistency, sloppy, deadline } =
        message;
    let start_by = node_clock::start_by(deadline, &service.backend);
    call.grant.write(&item::group_prefix(&group))?;
    let query = proto::QueryRequest { group, range, page_token, consistency, ..Default::default() };
    let selection = Selection::new(service, call, &query)?;
    let budget = PageBudget::start(call.timeout);
    let (reading, mut ops) = (Gate::enter(&service.requests, 1)?, Vec::new());
    // Each delete carries the context of this read, so it cannot remove a write that starts later.
    let take = |_, key, record: Record, now| {
        let request = RequestId(rand::random());
        let delete =
            range_delete::delete_of(key, &record, now, selection.consistency, request, start_by);
        delete.map(|it| ops.push(Op { sloppy, ..it })).is_some()
    };
    // The deletes must leave room for other requests.
    let limit = (service.settings.in_flight_max / 4).clamp(1, KEYS_MAX);
    let limit = u32::try_from(limit).unwrap_or(u32::MAX);
    // The read gets half of the time, so that the deletes have the rest.
    let page_token = selection.read(&service.backend, limit, call.timeout / 2, take).await?;
    drop(reading);

    let _places = Gate::enter(&service.requests, ops.len())?;
    call.traced.details.batch_size = Some(ops.len());
    unless_given_up().await;
    let action = ops.first().map(|op| op.action.clone());
    let outcomes = service.backend.put_many(ops, budget.left(), call.traced.context()).await;
    call.traced.note_outcomes(&outcomes);
    let failure = range_delete::failure_of(&outcomes);
    if let Some((failure, action)) = failure.zip(action) {
        return Err(error::failed(&failure, &action));
    }
    let deleted = u32::try_from(outcomes.len()).unwrap_or(u32::MAX);
    Ok(proto::DeleteRangeResponse { deleted, page_token, clock: Some(service.reading()) })
}

impl Selection {
    /// The role is checked first, so that no other error reveals anything to a caller without it.
    fn new<B: NodeApi>(
        service: &KvService<B>,
        call: &CallContext,
        message: &proto::QueryRequest,
    ) -> Result<Self, Status> {
        let (group, mut fields) = (&message.group, Fields::default());
        let prefix = item::group_prefix(group);
        call.grant.query(&prefix)?;
        let first = fields.item(group, b"", || "group".to_owned());
        let keys = keys_of(group, &message.range.clone().unwrap_or_default(), &mut fields);
        let consistency = fields.consistency(message.consistency);
        let (Some(first), Some(mut keys), Some(consistency)) = (first, keys, consistency) else {
            return Err(fields.into_status());
        };
        let ((cluster, partitions), backend) = (service.cluster()?, &service.backend);
        let direction = if message.reverse { Direction::Backward } else { Direction::Forward };
        let hashes = [&keys.start, &keys.end].map(|bound| prefix_hash(bound).to_le_bytes());
        let fingerprint = prefix_hash(hashes.as_flattened()) ^ u64::from(message.reverse);
        if !message.page_token.is_empty() {
            let token =
                PageToken::decode(message.page_token.clone(), cluster, fingerprint, partitions);
            let token = token.map_err(refuse_token)?;
            let mut position = Bytes::from([&prefix[..], &token.after].concat());
            // Replicas would not decode a longer bound, which only an edited token can have.
            position.truncate(KEY_BYTES_MAX + 1);
            // A token can only narrow the range, so an edited one cannot reach beyond the caller's role.
            match direction {
                Direction::Forward => keys.start = keys.start.max(position),
                Direction::Backward => keys.end = keys.end.min(position),
            }
        }
        let partition = first.partition(partitions);
        backend.traffic().count_ops(Instant::now(), &[Op::get(first, consistency)]);
        Ok(Self { cluster, partition, consistency, direction, prefix, fingerprint, keys })
    }

    /// Passes items to `take`, with their sort keys and the time, until it has accepted `limit` or the
    /// response is full. Returns the page token.
    async fn read(
        &self,
        backend: &impl NodeApi,
        limit: u32,
        timeout: Duration,
        mut take: impl FnMut(Bytes, Key, Record, Wall) -> bool,
    ) -> Result<Bytes, Status> {
        let (mut query, began) =
            (Query::new(self.keys.clone(), self.direction, limit), Instant::now());
        while let Some(scan) = query.next_page() {
            let left = timeout.saturating_sub(began.elapsed());
            let page = backend.range(self.partition, scan.clone(), self.consistency, left).await;
            let page = page.map_err(|failure| error::failed(&failure, &Action::Get))?;
            let now = backend.expiry_time();
            // An ordinary key can start like an item, and land in the same partition.
            query.on_page(page, |key, record| {
                item::decode(key.bytes()).is_some_and(|name| take(name.sort, key, record, now))
            });
            // A page that started this late might fail, and waste those before it.
            if began.elapsed() > timeout / 2 {
                break;
            }
        }
        Ok(query.rest().map_or_default(|rest| self.token(rest)))
    }

    fn token(&self, rest: Range<Bytes>) -> Bytes {
        let position = match self.direction {
            Direction::Forward => rest.start,
            Direction::Backward => rest.end,
        };
        let after = position.slice(self.prefix.len().min(position.len())..);
        let Self { cluster, partition, fingerprint: prefix, .. } = *self;
        PageToken { cluster, prefix, partition, after, snapshot: None }.encode()
    }
}

/// The keys of the items that meet every condition of `range`.
fn keys_of(group: &[u8], range: &proto::SortRange, fields: &mut Fields) -> Option<Range<Bytes>> {
    let proto::SortRange { prefix, gte, gt, lte, lt } = range;
    let longest = [gte, gt, lte, lt].into_iter().flatten().chain([prefix]).map(Bytes::len).max();
    if let Some(bytes) = longest.filter(|it| *it > BOUND_BYTES_MAX) {
        let why = format!("a bound is limited to {BOUND_BYTES_MAX} bytes, but one has {bytes}");
        return fields.refuse("range", why);
    }
    let bounds = [
        gte.as_deref().map(|it| (Bound::Included(it), Bound::Unbounded)),
        gt.as_deref().map(|it| (Bound::Excluded(it), Bound::Unbounded)),
        lte.as_deref().map(|it| (Bound::Unbounded, Bound::Included(it))),
        lt.as_deref().map(|it| (Bound::Unbounded, Bound::Excluded(it))),
    ];
    let ranges = bounds.into_iter().flatten().map(|it| item::keys_between(group, it.0, it.1));
    Some(ranges.fold(item::keys_with_prefix(group, prefix), |all, it| intersection(&all, &it)))
}

pub(super) fn refuse_token(error: TokenError) -> Status {
    let mut fields = Fields::default();
    let why = match error {
        TokenError::ForeignPrefix => {
            "the token is for another group, range or direction".to_owned()
        }
        TokenError::ForeignCluster(_) => "the token is from another cluster".to_owned(),
        TokenError::Malformed(_) => error.to_string(),
    };
    fields.refuse::<()>("page_token", why);
    fields.into_status()
}
