//! Reads one page of a query of a register group.

use std::time::Duration;

use bytes::Bytes;
use tonic::Status;

use super::page_budget::PageBudget;
use super::range_steps::range_version;
use super::register_range::{Selection, Since};
use crate::base::types::ClusterId;
use crate::ports::error;
use crate::ports::node::{NodeApi, Trace};
use crate::ports::register_error::register_failed;
use crate::ports::scan::snapshot;
use crate::proto;
use crate::protocol::model::register::{Query, QueryItem, QueryPage, Snapshot};

/// The page that follows `token`. While deleted items leave it short, it goes on with the proposer's next one.
pub(super) async fn read(
    backend: &impl NodeApi,
    (selection, cluster): (&Selection, ClusterId),
    mut token: Bytes,
    trace: Trace,
    timeout: Duration,
) -> Result<proto::RegisterQueryResponse, Status> {
    let earlier = Since::take(&mut token);
    let Some(query) = selection.query_after(token, cluster)? else {
        return Ok(proto::RegisterQueryResponse { is_same_instant: true, ..Default::default() });
    };
    let budget = PageBudget::start(timeout);
    let ask = async |query: &Query| {
        let page = snapshot::read(backend, (selection.group(), query), trace, budget.left()).await;
        let page = page.map_err(|error| register_failed(error, backend))?;
        page.ok_or_else(|| error::defect("the result of a query is not a page"))
    };
    let mut page = ask(&query).await?;
    let (mut since, is_same_instant) = Since::add(earlier, &page);
    // It joins pages by their own version, even if the group has changed since an earlier call.
    let mut own = Since::add(None, &page).0;
    while let Some(rest) = rest_of(&query, &page).filter(|_| !budget.is_spent()) {
        let next = ask(&rest).await?;
        let (joined, true) = Since::add(Some(own), &next) else { break };
        (own, since) = (joined, Since::add(Some(since), &next).0);
        page.items.extend(next.items);
        page.last = next.last;
    }
    let range_version = page.instant.map(|_| range_version(selection, &query, &page));
    let token = page.last.map(|last| since.put(selection.token(last, cluster)));
    Ok(proto::RegisterQueryResponse {
        items: page.items.into_iter().map(item).collect(),
        page_token: token.unwrap_or_default(),
        is_same_instant,
        range_version: range_version.unwrap_or_default(),
    })
}

/// The query that continues a page, if deleted items have ended it.
fn rest_of(query: &Query, page: &QueryPage) -> Option<Query> {
    let last = page.last.as_ref().filter(|_| page.instant.is_some())?;
    let items = u32::try_from(page.items.len()).ok().filter(|it| *it < query.limit)?;
    let bytes: usize = page.items.iter().map(|it| it.sort.len() + it.value.len()).sum();
    let is_short =
        page.items.len() < Snapshot::RECORDS_MAX / 2 && bytes < query.form.bytes_max() / 2;
    let mut rest = Query { limit: query.limit - items, ..query.clone() };
    rest.continue_after(last);
    is_short.then_some(rest)
}

fn item(QueryItem { sort, version, kind, value, ttl_ms }: QueryItem) -> proto::RegisterItem {
    proto::RegisterItem { sort, value, version, ttl_ms: ttl_ms.unwrap_or(0), r#type: kind.into() }
}
