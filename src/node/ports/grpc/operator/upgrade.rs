//! The service that reports the cluster feature level.

use coterie_proto::upgrade_server::Upgrade;
use coterie_proto::{FeatureLevelRequest, FeatureLevelResponse};
use tonic::{Request, Response, Status};

use crate::ports::node::ClusterState;

pub(crate) struct UpgradeService<B>(pub(crate) B);

#[tonic::async_trait]
impl<B: ClusterState> Upgrade for UpgradeService<B> {
    async fn feature_level(
        &self,
        _: Request<FeatureLevelRequest>,
    ) -> Result<Response<FeatureLevelResponse>, Status> {
        let report = self.0.features();
        Ok(Response::new(FeatureLevelResponse {
            feature_level: report.level.into(),
            supported_level: report.supported.into(),
            required_level: report.required.into(),
            blockers: report.blockers,
        }))
    }
}
