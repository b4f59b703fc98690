//! Asks a node for what identifies its cluster over time. Backups record it.

use coterie_proto::admin_client::AdminClient;
use coterie_proto::identity::FINGERPRINT;
use coterie_proto::{StatusRequest, StatusResponse};
use tonic::Request;
use tonic::metadata::MetadataMap;

use super::connection::Connection;
use super::error::Error;
use super::handle::Client;

/// A node's status, and the permanent identity of its cluster as far as the node reports it.
#[doc(hidden)]
pub struct History {
    #[doc(hidden)]
    pub status: StatusResponse,
    #[doc(hidden)]
    pub fingerprint: Option<String>,
    /// The node IDs of all current and former members.
    #[doc(hidden)]
    pub all_node_ids: Option<Vec<String>>,
}

impl Client {
    /// Asks the node at `address`.
    #[doc(hidden)]
    pub async fn history(&self, address: &str) -> Result<History, Error> {
        let rpc = async |mut admin: AdminClient<Connection>, request: Request<_>| {
            let response = admin.status(request).await?;
            let metadata = response.metadata().clone();
            Ok(response.map(|status| (status, metadata)))
        };
        let (status, metadata): (_, MetadataMap) = self.ask(address, StatusRequest {}, rpc).await?;
        let cluster = &self.shared.nodes.cluster;
        // A client that knows the fingerprint states it instead of asking, and the node checks it.
        let fingerprint = metadata.get(FINGERPRINT).or(cluster.fingerprint());
        let all_node_ids = Some(status.all_node_ids.clone()).filter(|ids| !ids.is_empty());
        Ok(History {
            status,
            fingerprint: fingerprint.and_then(|it| it.to_str().ok()).map(String::from),
            all_node_ids,
        })
    }
}
