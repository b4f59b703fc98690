//! The `Lookups` service.

use std::sync::Arc;

use coterie_proto as proto;
use coterie_proto::lookups_server::Lookups;
use tonic::{Request, Response, Status};

use super::kv::{KvService, Leveled, leveled};
use super::{find, ranges};
use crate::ports::node::NodeApi;

pub(crate) struct LookupService<B>(pub(crate) Arc<KvService<B>>);

leveled!(|it| (it.consistency, false); CountRequest);
leveled!(|_| (proto::Consistency::Quorum.into(), false); FindRequest);

#[tonic::async_trait]
impl<B: NodeApi> Lookups for LookupService<B> {
    async fn count(
        &self,
        request: Request<proto::CountRequest>,
    ) -> Result<Response<proto::CountResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.Lookups/Count", request);
        let answer = ranges::count(&self.0, &mut call, message).await;
        call.end(answer)
    }

    async fn find(
        &self,
        request: Request<proto::FindRequest>,
    ) -> Result<Response<proto::FindResponse>, Status> {
        let (call, message) = self.0.begin("coterie.v1.Lookups/Find", request);
        let answer = find::find(&self.0, &call, &message).await;
        call.end(answer)
    }
}
