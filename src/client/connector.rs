//! Opens connections, and checks each new one before a request is sent on it.
//!
//! Older servers ignore the expectations in a request's metadata. So after connecting, the client
//! asks for the node's status on a second connection. If the address changed hands between the
//! two, the first connection is already broken.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::client::legacy::connect::HttpConnector;
use tonic::codegen::Service;
use tonic::transport::{Endpoint, Uri};

use super::identity::{ClusterIdentity, Membership, Report};
use super::options::Options;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Connects to one address.
#[derive(Clone)]
pub(super) struct Connector {
    tcp: HttpConnector,
    cluster: Arc<ClusterIdentity>,
    /// An address that the caller gave is used unless it is known to be foreign. A learned one is
    /// used only if it is known to be ours.
    given: bool,
}

impl Connector {
    pub(super) fn new(cluster: Arc<ClusterIdentity>, given: bool, options: &Options) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(options.connect_timeout));
        Self { tcp, cluster, given }
    }

    async fn verify(self, uri: Uri) -> Result<(), BoxError> {
        if !self.cluster.knows_members() {
            return Ok(());
        }
        let address = uri.to_string();
        let channel = Endpoint::from(uri).connect_with_connector_lazy(self.tcp);
        let report = Report::ask(channel, &address).await;
        match report.map_or(Membership::Unknown, |report| self.cluster.observe(&report)) {
            Membership::Ours => Ok(()),
            Membership::Unknown if self.given => Ok(()),
            Membership::Unknown => {
                Err("the node at this address did not confirm that it belongs to the cluster"
                    .into())
            }
            Membership::Foreign => Err("this address now belongs to a different cluster than the \
                                        one that the client first used; if the cluster was \
                                        bootstrapped again, create a new client"
                .into()),
        }
    }
}

impl Service<Uri> for Connector {
    type Response = <HttpConnector as Service<Uri>>::Response;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (connecting, connector) = (self.tcp.call(uri.clone()), self.clone());
        Box::pin(async move {
            let connection = connecting.await?;
            connector.verify(uri).await?;
            Ok(connection)
        })
    }
}
