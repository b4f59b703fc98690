//! The `Diagnostics` service, which shows the busiest and largest keys and the slow requests.

use coterie_health::top::merge::merge;
use coterie_health::top::report::{DEFAULT_ROWS, ROWS_MAX};
use coterie_proto::diagnostics_server::Diagnostics;
use coterie_proto::{TopRequest, TopResponse};
use tonic::{Request, Response, Status};

use crate::ports::admission::access::Grant;
use crate::ports::node::NodeApi;
use crate::ports::request::Fields;

pub(crate) struct DiagnosticsService<B>(pub(crate) B);

#[tonic::async_trait]
impl<B: NodeApi> Diagnostics for DiagnosticsService<B> {
    async fn top(&self, request: Request<TopRequest>) -> Result<Response<TopResponse>, Status> {
        let limit = match request.get_ref().limit as usize {
            0 => DEFAULT_ROWS,
            limit @ ..=ROWS_MAX => limit,
            limit => {
                let mut fields = Fields::default();
                let why = format!("the limit must be at most {ROWS_MAX}, but is {limit}");
                fields.refuse::<()>("limit", why);
                return Err(fields.into_status());
            }
        };
        Ok(Response::new(top(&self.0, limit, &Grant::of(&request)).await))
    }
}

/// What the holder of `grant` may see. The caller has checked the monitor role.
pub(crate) async fn top(backend: &impl NodeApi, limit: usize, grant: &Grant) -> TopResponse {
    let reports = backend.top().await;
    merge(&reports, limit, backend.view().as_deref(), |key| grant.may_read(key))
}
