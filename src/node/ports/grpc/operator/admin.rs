//! The operator's service.
//!
//! Queries are answered from what this node knows or stores, and the `Cluster` service combines the answers of all
//! nodes. Admin commands go to the control core, which gets the cluster to agree.

use std::sync::Arc;
use std::time::Duration;

use coterie_base::Key;
use coterie_health::from_core;
use coterie_proto as proto;
use coterie_proto::admin_server::Admin;
use coterie_protocol::control::AdminCommand;
use coterie_protocol::model::{Action, Failure, Reason};
use coterie_protocol::ring::View;
use tonic::{Request, Response, Status};

use super::{admin_commands, changes, discovery, inspection};
use crate::ports::admission::access::Grant;
use crate::ports::error;
use crate::ports::held_hints::HintsHeld;
use crate::ports::node::NodeApi;
use crate::ports::request::{Fields, timeout};

/// The time limit for counting hints, unless the caller's is shorter. The response then says that it is incomplete.
const COUNT_FOR: Duration = Duration::from_secs(2);

pub(crate) struct AdminService<B>(pub(crate) B);

impl<B: NodeApi> AdminService<B> {
    fn view(&self) -> Result<Arc<View>, Status> {
        let not_bootstrapped =
            || error::failed(&Failure::before(Reason::NotBootstrapped), &Action::Get);
        self.0.view().ok_or_else(not_bootstrapped)
    }
}

#[tonic::async_trait]
impl<B: NodeApi> Admin for AdminService<B> {
    async fn status(
        &self,
        request: Request<proto::StatusRequest>,
    ) -> Result<Response<proto::StatusResponse>, Status> {
        let mut status = self.0.status();
        if !Grant::of(&request).may_monitor() {
            return Ok(Response::new(discovery::status(status)));
        }
        if let Some(view) = self.0.view() {
            // The fenced IDs are those of members that were replaced or removed.
            let ids = view.ids.values().chain(view.fenced.iter());
            status.all_node_ids = ids.map(ToString::to_string).collect();
        }
        Ok(Response::new(status))
    }

    async fn members(
        &self,
        _: Request<proto::MembersRequest>,
    ) -> Result<Response<proto::MembersResponse>, Status> {
        let proto::StatusResponse { name, members, .. } = self.0.status();
        Ok(Response::new(proto::MembersResponse { name, members }))
    }

    async fn repair(
        &self,
        _: Request<proto::RepairRequest>,
    ) -> Result<Response<proto::RepairResponse>, Status> {
        let status = self.0.status();
        Ok(Response::new(proto::RepairResponse {
            name: status.name,
            repair: status.repair,
            rebuilding: status.rebuilding,
        }))
    }

    async fn ring(
        &self,
        request: Request<proto::RingRequest>,
    ) -> Result<Response<proto::RingResponse>, Status> {
        let view = self.view()?;
        let full = from_core::ring(view.name.to_string(), &view.newest().placement);
        let may_monitor = Grant::of(&request).may_monitor();
        Ok(Response::new(if may_monitor { full } else { discovery::ring(full) }))
    }

    async fn init(
        &self,
        request: Request<proto::InitRequest>,
    ) -> Result<Response<proto::InitResponse>, Status> {
        let within = timeout(request.metadata(), admin_commands::ANSWER_WITHIN);
        let done = admin_commands::give(&self.0, AdminCommand::Init, within).await?;
        // The tag names the placement version that the command has created. It is empty if the cluster already existed.
        let (cluster_name, created) = (self.0.status().cluster_name, !done.tag.is_empty());
        Ok(Response::new(proto::InitResponse { name: done.name, cluster_name, created }))
    }

    async fn plan(
        &self,
        request: Request<proto::PlanRequest>,
    ) -> Result<Response<proto::PlanResponse>, Status> {
        Grant::of(&request).describe(request.get_ref());
        let view = self.view()?;
        let told = changes::plan(request.into_inner(), &view, &self.0.status())?;
        Ok(Response::new(told))
    }

    async fn apply(
        &self,
        request: Request<proto::ApplyRequest>,
    ) -> Result<Response<proto::OrderResponse>, Status> {
        Grant::of(&request).describe(request.get_ref());
        let view = self.view()?;
        let within = timeout(request.metadata(), admin_commands::ANSWER_WITHIN);
        let command = changes::apply(request.into_inner(), &view, &self.0.status())?;
        admin_commands::give(&self.0, command, within).await.map(Response::new)
    }

    async fn decommission(
        &self,
        request: Request<proto::DecommissionRequest>,
    ) -> Result<Response<proto::OrderResponse>, Status> {
        Grant::of(&request).describe(request.get_ref());
        let within = timeout(request.metadata(), admin_commands::ANSWER_WITHIN);
        let command = AdminCommand::Decommission(admin_commands::name(&request.into_inner().name)?);
        admin_commands::give(&self.0, command, within).await.map(Response::new)
    }

    async fn remove(
        &self,
        request: Request<proto::RemoveRequest>,
    ) -> Result<Response<proto::OrderResponse>, Status> {
        Grant::of(&request).describe(request.get_ref());
        let within = timeout(request.metadata(), admin_commands::ANSWER_WITHIN);
        let proto::RemoveRequest { name, force, accept_loss } = request.into_inner();
        let command =
            AdminCommand::Remove { name: admin_commands::name(&name)?, force, accept_loss };
        if force && !accept_loss {
            admin_commands::check_hints(&self.0, &name).await?;
        }
        admin_commands::give(&self.0, command, within).await.map(Response::new)
    }

    async fn locate(
        &self,
        request: Request<proto::LocateRequest>,
    ) -> Result<Response<proto::LocateResponse>, Status> {
        Grant::of(&request).locate(&request.get_ref().key)?;
        let key = key(request.into_inner().key)?;
        let view = self.view()?;
        Ok(Response::new(locate(&view, &key, &self.0.status())))
    }

    async fn inspect(
        &self,
        request: Request<proto::InspectRequest>,
    ) -> Result<Response<proto::InspectResponse>, Status> {
        Grant::of(&request).read(&request.get_ref().key)?;
        let key = key(request.into_inner().key)?;
        let view = self.view()?;
        let found = self.0.inspect(view.clone(), key).await.map_err(error::unread)?;
        Ok(Response::new(inspection::told(&view, found, self.0.expiry_time())))
    }

    async fn hints(
        &self,
        request: Request<proto::HintsRequest>,
    ) -> Result<Response<proto::HintsResponse>, Status> {
        let within = timeout(request.metadata(), COUNT_FOR);
        let held = self.0.hints(within).await.map_err(error::unread)?;
        Ok(Response::new(hints(self.0.status(), held)))
    }
}

pub(crate) fn key(bytes: bytes::Bytes) -> Result<Key, Status> {
    let mut fields = Fields::default();
    let key = fields.key(bytes);
    key.ok_or_else(|| fields.into_status())
}

pub(crate) fn locate(
    view: &View,
    key: &Key,
    status: &proto::StatusResponse,
) -> proto::LocateResponse {
    let (partition, version) = (key.partition(view.partitions()), view.newest());
    let place = |member: &u16| {
        let name = version.member_name(*member).as_str();
        let known = status.members.iter().find(|known| known.name == name);
        proto::Place {
            name: name.to_owned(),
            client_address: known.map_or_default(|known| known.client_address.clone()),
            reachable: name == view.name.as_str() || known.is_some_and(|known| known.reachable),
        }
    };
    proto::LocateResponse {
        name: view.name.to_string(),
        partition: partition.0.into(),
        placement_number: version.tag().number,
        homes: version.replicas(partition).iter().map(place).collect(),
        fallbacks: version.fallbacks(partition).iter().map(place).collect(),
    }
}

fn hints(status: proto::StatusResponse, held: HintsHeld) -> proto::HintsResponse {
    let targets = held.targets.into_iter().map(|held| proto::TargetHints {
        target: held.target.to_string(),
        hints: held.hints,
        bytes: held.bytes,
        damaged: held.damaged,
        oldest_write_ms: held.oldest_write.map_or(0, |wall| wall.0),
    });
    proto::HintsResponse {
        name: status.name,
        targets: targets.collect(),
        complete: held.complete,
        bytes_max: status.counters.unwrap_or_default().hint_bytes_max,
    }
}
