//! The `RegisterAdmin` service, which shows what the replicas of a register store.

use coterie_proto::register_admin_server::RegisterAdmin;
use coterie_proto::{InspectRegisterRequest, InspectRegisterResponse};
use tonic::{Request, Response, Status};

use crate::ports::admission::access::Grant;
use crate::ports::node::NodeApi;
use crate::ports::register_error::register_failed;
use crate::ports::request::Fields;

pub(crate) struct RegisterAdminService<B>(pub(crate) B);

#[tonic::async_trait]
impl<B: NodeApi> RegisterAdmin for RegisterAdminService<B> {
    async fn inspect(
        &self,
        request: Request<InspectRegisterRequest>,
    ) -> Result<Response<InspectRegisterResponse>, Status> {
        let InspectRegisterRequest { key, database } = request.get_ref();
        Grant::of(&request).read(key)?;
        inspect(&self.0, *database, key).await.map(Response::new)
    }
}

/// Asks the replicas of the register `name`. The caller has checked the role.
pub(crate) async fn inspect(
    backend: &impl NodeApi,
    database: u32,
    name: &[u8],
) -> Result<InspectRegisterResponse, Status> {
    let mut fields = Fields::default();
    let Some(key) = fields.register_key(database, name) else {
        return Err(fields.into_status());
    };
    backend.inspect_register(key).await.map_err(|failure| register_failed(failure, backend))
}
