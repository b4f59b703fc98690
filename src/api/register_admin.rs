//! The `RegisterAdmin` service, which shows what the replicas of a register store.

use tonic::{Request, Response, Status};

use super::access::Grant;
use super::backend::Backend;
use super::request::Fields;
use super::{error, registers};
use crate::proto::register_admin_server::RegisterAdmin;
use crate::proto::{InspectRegisterRequest, InspectRegisterResponse};

pub(super) struct RegisterAdminService<B>(pub(super) B);

#[tonic::async_trait]
impl<B: Backend> RegisterAdmin for RegisterAdminService<B> {
    async fn inspect(
        &self,
        request: Request<InspectRegisterRequest>,
    ) -> Result<Response<InspectRegisterResponse>, Status> {
        Grant::of(&request).read(&request.get_ref().key)?;
        inspect(&self.0, &request.get_ref().key).await.map(Response::new)
    }
}

/// Asks the replicas of the register `name`. The caller has checked the role.
pub(crate) async fn inspect(
    backend: &impl Backend,
    name: &[u8],
) -> Result<InspectRegisterResponse, Status> {
    let mut fields = Fields::default();
    let Some(key) = registers::key(&mut fields, name) else { return Err(fields.into_status()) };
    backend.inspect_register(key).await.map_err(|failure| error::register_failed(failure, backend))
}
