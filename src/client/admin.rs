//! The calls of operators. Each goes to one node, and is never retried on another.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use coterie_proto as proto;
use coterie_proto::admin_client::AdminClient;
use coterie_proto::cluster_client::ClusterClient;
use coterie_proto::register_admin_client::RegisterAdminClient;
use coterie_proto::upgrade_client::UpgradeClient;
use tonic::{Request, Response, Status};

use super::connection::Connection;
use super::error::Error;
use super::handle::Client;
use super::transport::{self, Effect};

/// A node collects the reports of all nodes within 3 s, and may first wait for an earlier collection to end.
const COLLECTED_WITHIN: Duration = Duration::from_secs(7);
/// A node waits up to 21 s for a policy to be agreed, and then collects a view.
const AGREED_WITHIN: Duration = Duration::from_secs(30);
/// A node ends an attempt to create the cluster after 2 s, unless it is storing the result.
const INIT_WITHIN: Duration = Duration::from_secs(15);
/// A view holds every node's member list, so it grows with the square of the cluster size.
const VIEW_BYTES_MAX: usize = 256 << 20;

impl Client {
    /// How the node at `address` sees itself and the cluster.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self, address: &str) -> Result<proto::StatusResponse, Error> {
        let message = proto::StatusRequest {};
        let rpc = async |mut admin: AdminClient<Connection>, request| admin.status(request).await;
        let status = self.ask(address, message, rpc).await?;
        self.shared.nodes.dialer.learn(&status.members);
        Ok(status)
    }

    /// Every node that the node at `address` knows of.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn members(&self, address: &str) -> Result<proto::MembersResponse, Error> {
        let message = proto::MembersRequest {};
        self.ask(address, message, async |mut admin, request| admin.members(request).await).await
    }

    /// How far the replicas on the node at `address` are in sync.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn repair(&self, address: &str) -> Result<proto::RepairResponse, Error> {
        let message = proto::RepairRequest {};
        self.ask(address, message, async |mut admin, request| admin.repair(request).await).await
    }

    /// Who owns what, as the node at `address` knows it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn ring(&self, address: &str) -> Result<proto::RingResponse, Error> {
        let message = proto::RingRequest {};
        self.ask(address, message, async |mut admin, request| admin.ring(request).await).await
    }

    /// Makes one attempt to create the cluster through the node at `address`. It succeeds without a
    /// change if that node belongs to the cluster already.
    ///
    /// # Errors
    /// See [`Error`]. The reason `INIT_WAITS` says what is still missing: call again.
    pub async fn init(&self, address: &str) -> Result<proto::InitResponse, Error> {
        let (channel, message) = (self.channel_to(address)?, proto::InitRequest {});
        let rpc = async |mut admin: AdminClient<Connection>, request| admin.init(request).await;
        transport::ask(channel, address, INIT_WITHIN, message, Effect::Writes, rpc).await
    }

    /// What a change of the ring would come to, as the node at `address` sees it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn plan(
        &self,
        address: &str,
        message: proto::PlanRequest,
    ) -> Result<proto::PlanResponse, Error> {
        self.ask(address, message, async |mut admin, request| admin.plan(request).await).await
    }

    /// Carries a plan out, if the ring is still as it was when that was made. The change has begun when this
    /// returns.
    ///
    /// # Errors
    /// See [`Error`]: each says what to do instead.
    pub async fn apply(
        &self,
        address: &str,
        message: proto::ApplyRequest,
    ) -> Result<proto::OrderResponse, Error> {
        let rpc = async |mut admin: AdminClient<Connection>, request| admin.apply(request).await;
        self.ask_one(address, message, Effect::Writes, rpc).await
    }

    /// Takes a live member out of the ring, with all that it holds. That has begun when this returns.
    ///
    /// # Errors
    /// See [`Error`]: each says what to do instead.
    pub async fn decommission(
        &self,
        address: &str,
        name: impl Into<String>,
    ) -> Result<proto::OrderResponse, Error> {
        let message = proto::DecommissionRequest { name: name.into() };
        let rpc =
            async |mut admin: AdminClient<Connection>, request| admin.decommission(request).await;
        self.ask_one(address, message, Effect::Writes, rpc).await
    }

    /// Force-removes a dead member, with its disk. It has no place in the ring any more when this returns.
    ///
    /// # Errors
    /// See [`Error`]: each says what to do instead.
    pub async fn remove(
        &self,
        address: &str,
        message: proto::RemoveRequest,
    ) -> Result<proto::OrderResponse, Error> {
        let rpc = async |mut admin: AdminClient<Connection>, request| admin.remove(request).await;
        self.ask_one(address, message, Effect::Writes, rpc).await
    }

    /// Where a key belongs, as the node at `address` knows it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn locate(
        &self,
        address: &str,
        key: impl Into<Bytes>,
    ) -> Result<proto::LocateResponse, Error> {
        let message = proto::LocateRequest { key: key.into() };
        self.ask(address, message, async |mut admin, request| admin.locate(request).await).await
    }

    /// What the disk of the node at `address` holds of a key.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn inspect(
        &self,
        address: &str,
        key: impl Into<Bytes>,
    ) -> Result<proto::InspectResponse, Error> {
        let message = proto::InspectRequest { key: key.into() };
        self.ask(address, message, async |mut admin, request| admin.inspect(request).await).await
    }

    /// What the disk of the node at `address` keeps for other replicas.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn hints(&self, address: &str) -> Result<proto::HintsResponse, Error> {
        let message = proto::HintsRequest {};
        self.ask(address, message, async |mut admin, request| admin.hints(request).await).await
    }

    /// Returns the cluster feature level as the node at `address` knows it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn feature_level(&self, address: &str) -> Result<proto::FeatureLevelResponse, Error> {
        let mut upgrade = UpgradeClient::new(self.channel_to(address)?);
        let rpc = |_, request| async move { upgrade.feature_level(request).await };
        self.ask(address, proto::FeatureLevelRequest {}, rpc).await
    }

    /// The verdict of the node at `address` on its cluster.
    #[doc(hidden)]
    pub async fn health(&self, address: &str) -> Result<proto::ClusterHealth, Error> {
        let message = proto::ClusterHealthRequest::default();
        self.ask_cluster(
            address,
            message,
            |mut it, request| async move { it.health(request).await },
        )
        .await
    }

    /// Calls the `Cluster` service at `address`.
    #[doc(hidden)]
    pub async fn ask_cluster<M, R, Called>(
        &self,
        address: &str,
        message: M,
        rpc: impl FnOnce(ClusterClient<Connection>, Request<M>) -> Called,
    ) -> Result<R, Error>
    where
        Called: Future<Output = Result<Response<R>, Status>>,
    {
        let channel = self.channel_to(address)?;
        let cluster = ClusterClient::new(channel.clone()).max_decoding_message_size(VIEW_BYTES_MAX);
        let rpc = |_, request| rpc(cluster, request);
        transport::ask(channel, address, COLLECTED_WITHIN, message, Effect::Reads, rpc).await
    }

    /// The report of the node at `address` alone, within this client's timeout.
    #[doc(hidden)]
    pub async fn report(
        &self,
        address: &str,
        message: proto::CollectRequest,
    ) -> Result<proto::NodeReport, Error> {
        let mut cluster = ClusterClient::new(self.channel_to(address)?);
        self.ask(address, message, |_, request| async move { cluster.report(request).await }).await
    }

    /// The report of every node, through the node at `address`.
    #[doc(hidden)]
    pub async fn collect(
        &self,
        address: &str,
        request: proto::CollectRequest,
    ) -> Result<proto::ClusterView, Error> {
        self.ask_cluster(address, request, async |mut it, request| it.collect(request).await).await
    }

    /// Reads or raises the Paxos ballots of some partitions. Later versions of their registers lie above a raised
    /// ballot. A raise is harmless to repeat, so its errors are classified like those of a read.
    /// `node` is an index into the known nodes, and wraps around.
    #[doc(hidden)]
    pub async fn ballots(
        &self,
        node: usize,
        raise: bool,
        message: proto::BallotsRequest,
    ) -> Result<proto::BallotsResponse, Error> {
        let all = self.shared.nodes.all();
        let node = &all[node % all.len()];
        let mut stub = proto::fencing_client::FencingClient::new(node.channel());
        let rpc = |_, mut request: Request<proto::BallotsRequest>| async move {
            node.expect(request.metadata_mut());
            if raise {
                stub.raise_ballots(request).await
            } else {
                stub.highest_ballot(request).await
            }
        };
        transport::ask(node.channel(), &node.address, COLLECTED_WITHIN, message, Effect::Reads, rpc)
            .await
    }

    /// Asks the node at `address` for the cluster's busiest and largest keys and its slow requests.
    #[doc(hidden)]
    pub async fn top(&self, address: &str, limit: u32) -> Result<proto::TopResponse, Error> {
        let channel = self.channel_to(address)?;
        let mut stub = proto::diagnostics_client::DiagnosticsClient::new(channel.clone());
        let rpc = |_, request| async move { stub.top(request).await };
        let message = proto::TopRequest { limit };
        transport::ask(channel, address, COLLECTED_WITHIN, message, Effect::Reads, rpc).await
    }

    /// Asks the node at `address` for the healing policy, after making `change` if there is one.
    #[doc(hidden)]
    pub async fn healing(
        &self,
        address: &str,
        change: Option<proto::SetPolicyRequest>,
    ) -> Result<proto::HealingReport, Error> {
        let channel = self.channel_to(address)?;
        let mut stub = proto::healing_client::HealingClient::new(channel.clone());
        if let Some(change) = change {
            let rpc = |_, request| async move { stub.set_policy(request).await };
            transport::ask(channel, address, AGREED_WITHIN, change, Effect::Writes, rpc).await
        } else {
            let rpc = |_, request| async move { stub.get_policy(request).await };
            let message = proto::GetPolicyRequest {};
            transport::ask(channel, address, COLLECTED_WITHIN, message, Effect::Reads, rpc).await
        }
    }

    /// Asks the node at `address` what the replicas of a register store.
    #[doc(hidden)]
    pub async fn inspect_register(
        &self,
        address: &str,
        database: u8,
        key: Bytes,
    ) -> Result<proto::InspectRegisterResponse, Error> {
        let channel = self.channel_to(address)?;
        let mut admin = RegisterAdminClient::new(channel.clone());
        let rpc = |_, request| async move { admin.inspect(request).await };
        let message = proto::InspectRegisterRequest { key, database: database.into() };
        transport::ask(channel, address, COLLECTED_WITHIN, message, Effect::Reads, rpc).await
    }

    pub(super) async fn ask<M, R, Called>(
        &self,
        address: &str,
        message: M,
        rpc: impl FnOnce(AdminClient<Connection>, Request<M>) -> Called,
    ) -> Result<R, Error>
    where
        Called: Future<Output = Result<Response<R>, Status>>,
    {
        self.ask_one(address, message, Effect::Reads, rpc).await
    }

    /// Calls one node, once: the outcome of a command may be unknown.
    async fn ask_one<M, R, Called>(
        &self,
        address: &str,
        message: M,
        effect: Effect,
        rpc: impl FnOnce(AdminClient<Connection>, Request<M>) -> Called,
    ) -> Result<R, Error>
    where
        Called: Future<Output = Result<Response<R>, Status>>,
    {
        let (channel, timeout) = (self.channel_to(address)?, self.shared.options.timeout);
        let known = self.shared.nodes.all();
        let rpc = |admin, mut request: Request<M>| {
            if let Some(node) = known.iter().find(|node| node.address == address) {
                node.expect_for_admin(request.metadata_mut());
            }
            rpc(admin, request)
        };
        Box::pin(transport::ask(channel, address, timeout, message, effect, rpc)).await
    }

    fn channel_to(&self, address: &str) -> Result<Connection, Error> {
        let known = self.shared.nodes.all();
        match known.iter().find(|node| node.address == address) {
            Some(node) => Ok(node.channel()),
            None => transport::channel(&self.shared.nodes.dialer, address, &self.shared.options),
        }
    }
}
