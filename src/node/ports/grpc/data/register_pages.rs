//! Reads one page of a query of a register group.

use std::time::Duration;

use coterie_base::ClusterId;
use coterie_proto as proto;
use coterie_protocol::model::register::{
    Hold, Query, QueryItem, QueryPage, RegisterError, TurnLimit,
};
use tonic::Status;

use super::page_budget::PageBudget;
use super::range_steps::range_version;
use super::register_range::{Selection, Since};
use crate::ports::error;
use crate::ports::node::{NodeApi, Trace};
use crate::ports::register_error::register_failed;
use crate::ports::scan::snapshot;

/// Reads the page that follows the message's token. If the proposer returns short pages, it joins several.
pub(super) async fn read(
    backend: &impl NodeApi,
    (selection, cluster): (&Selection, ClusterId),
    message: &proto::RegisterQueryRequest,
    trace: Trace,
    timeout: Duration,
) -> Result<proto::RegisterQueryResponse, Status> {
    let mut token = message.page_token.clone();
    let mut earlier = Since::take(&mut token);
    let Some(mut query) = selection.query_after(token, cluster)? else {
        return Ok(proto::RegisterQueryResponse { is_same_instant: true, ..Default::default() });
    };
    let budget = PageBudget::start(timeout);
    let ask = async |query: &Query| {
        snapshot::read(backend, (selection.group(), query), trace, budget.left()).await
    };
    let check = |page: Result<Option<QueryPage>, _>| {
        let page = page.map_err(|error| register_failed(error, backend))?;
        page.ok_or_else(|| error::defect("the result of a query is not a page"))
    };
    let mut first = ask(&query).await;
    // A client that accepts different instants continues in a new snapshot, and its token is marked as torn.
    if message.allow_torn && first == Err(RegisterError::SnapshotLost) {
        earlier = Some(Since::default());
        query.hold = query.hold.map(|hold| Hold::new(None, hold.keys));
        first = ask(&query).await;
    }
    let mut page = check(first)?;
    let (mut since, is_same_instant) = Since::add(earlier, &query, &page);
    // A new snapshot does not undo the loss of an earlier one.
    let is_same_instant =
        is_same_instant && !(message.allow_torn && earlier.is_some_and(Since::is_torn));
    // Pages are joined only if they show one instant, which `own` tracks. `since` also covers earlier calls.
    let mut own = Since::add(None, &query, &page).0;
    while let Some(rest) = rest_of(&query, &page).filter(|_| !budget.is_spent()) {
        let next = ask(&rest).await;
        // The pages so far are valid. The client's next call will find the snapshot lost again.
        if next == Err(RegisterError::SnapshotLost) {
            break;
        }
        let next = check(next)?;
        let (joined, true) = Since::add(Some(own), &rest, &next) else { break };
        (own, since) = (joined, Since::add(Some(since), &rest, &next).0);
        page.items.extend(next.items);
        (page.last, page.instant) = (next.last, next.instant);
    }
    let range_version = page.instant.map(|_| range_version(selection, &query, &page));
    let snapshot = page.instant.and_then(|it| it.snapshot);
    let token = page.last.map(|last| since.put(selection.token(last, snapshot, cluster)));
    Ok(proto::RegisterQueryResponse {
        items: page.items.into_iter().map(item).collect(),
        page_token: token.unwrap_or_default(),
        is_same_instant,
        range_version: range_version.unwrap_or_default(),
    })
}

/// The query that continues a page, if the page is short enough for the response to take another.
fn rest_of(query: &Query, page: &QueryPage) -> Option<Query> {
    let (last, instant) = page.last.as_ref().zip(page.instant)?;
    let items = u32::try_from(page.items.len()).ok().filter(|it| *it < query.limit)?;
    let bytes: usize = page.items.iter().map(|it| it.sort.len() + it.value.len()).sum();
    let mut rest = Query { limit: query.limit - items, ..query.clone() };
    rest.continue_after(last);
    rest.hold = rest.hold.map(|hold| Hold::new(instant.snapshot, hold.keys));
    // Only a short page is continued. It must have used less than half of a page's bytes, and leave room for the next
    // query's items or for half of the item limit, whichever is less.
    let more = rest.items_max().min(TurnLimit::ITEMS_MAX / 2);
    let is_short =
        page.items.len() + more <= TurnLimit::ITEMS_MAX && bytes < query.form.bytes_max() / 2;
    is_short.then_some(rest)
}

fn item(QueryItem { sort, version, kind, value, ttl_ms }: QueryItem) -> proto::RegisterItem {
    proto::RegisterItem { sort, value, version, ttl_ms: ttl_ms.unwrap_or(0), r#type: kind.into() }
}
