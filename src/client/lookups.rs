//! Questions that need no values: how many items a group has, what has a name, and what time it is.

use std::time::Duration;

use bytes::Bytes;
use coterie_proto as proto;
use coterie_proto::kv_client::KvClient;
use coterie_proto::lookups_client::LookupsClient;
use tonic::{Code, Request, Response};

use super::call::{self, Preference, within};
use super::connection::Connection;
use super::error::Error;
use super::group::Group;
use super::handle::Client;
use super::query::Query;
use super::transport::Effect;

type Stub = LookupsClient<Connection>;

impl Group {
    /// Counts the items in the range of `query`, without transferring their values. It is no snapshot.
    ///
    /// # Errors
    /// See [`Error`]. A query with a limit is refused.
    pub async fn count(&self, mut query: Query) -> Result<u64, Error> {
        if query.limit.is_some() {
            return Err(Error::invalid("a count has no limit".to_owned()));
        }
        query.request.reverse = false;
        let mut count = 0;
        loop {
            let page = self.count_page(&query).await?;
            count += page.count;
            if page.page_token.is_empty() {
                return Ok(count);
            }
            query = query.page_token(page.page_token);
        }
    }

    async fn count_page(&self, query: &Query) -> Result<proto::CountResponse, Error> {
        let message = proto::CountRequest {
            group: self.name.clone(),
            range: query.request.range.clone(),
            page_token: query.request.page_token.clone(),
            consistency: self.client.consistency(query.consistency),
        };
        let send = |mut stub: Stub, request| async move { stub.count(request).await };
        self.call("coterie.v1.Lookups/Count", message, Effect::Reads, query.timeout, send).await
    }
}

impl Client {
    /// The cluster time in Unix milliseconds, or `None` from a node of release 0.2.
    #[doc(hidden)]
    pub async fn cluster_time_ms(&self) -> Result<Option<u64>, Error> {
        let send = |mut stub: KvClient<Connection>, request: Request<proto::ClockRequest>| async move {
            stub.clock(request).await.or_else(|status| match status.code() {
                Code::Unimplemented => Ok(Response::new(proto::NodeTime::default())),
                _ => Err(status),
            })
        };
        let ask = || async {
            let (preference, method) = (Preference::first(None), "coterie.v1.Kv/Clock");
            let (message, until) = (proto::ClockRequest {}, self.deadline(None));
            call::run(self, preference, method, message, Effect::Reads, until, &send).await.answer
        };
        let time = match &self.throttle {
            Some(throttle) => throttle.persist((0, 0), |_| true, ask).await?,
            None => ask().await?,
        };
        Ok((time.origin_ms != 0).then(|| time.origin_ms.saturating_add(time.elapsed_ms)))
    }

    /// What has this name in either key space, or with `sort`, which groups have that item.
    #[doc(hidden)]
    pub async fn find(
        &self,
        name: Bytes,
        sort: Option<Bytes>,
        timeout: Duration,
    ) -> Result<proto::FindResponse, Error> {
        let send = |mut stub: Stub, request: Request<proto::FindRequest>| async move {
            stub.find(request).await
        };
        let preference = Preference::first(None);
        let message = proto::FindRequest { name, sort };
        let method = "coterie.v1.Lookups/Find";
        call::run(self, preference, method, message, Effect::Reads, within(timeout), &send)
            .await
            .answer
    }
}
