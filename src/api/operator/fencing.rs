//! The `Fencing` service, with which a restore keeps fencing tokens rising.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tonic::{Request, Response, Status};

use crate::api::admission::access::Grant;
use crate::api::backend::Backend;
use crate::api::error;
use crate::api::register_error::register_failed;
use crate::api::request::Fields;
use crate::proto::fencing_server::Fencing;
use crate::proto::{BallotsRequest, BallotsResponse};
use crate::protocol::feature::FeatureLevel;
use crate::protocol::op::Action;
use crate::protocol::quorum::Consistency;
use crate::protocol::register::{self, Ballot, Operation, Refusal, RegisterError, RegisterKey};
use crate::types::Partition;

/// The partitions of one call, which run concurrently.
const PARTITIONS_PER_CALL: u16 = 128;
const TIMEOUT: Duration = Duration::from_secs(5);
/// After every register, and before the promise.
const BEFORE_PROMISE: Bytes = Bytes::from_static(&[RegisterKey::DATABASES]);
/// Ample for a promise.
const PAGE_BYTES: u32 = 1024;

pub(crate) struct FencingService<B>(pub(crate) B);

#[tonic::async_trait]
impl<B: Backend> Fencing for FencingService<B> {
    async fn highest_ballot(
        &self,
        request: Request<BallotsRequest>,
    ) -> Result<Response<BallotsResponse>, Status> {
        let BallotsRequest { first_partition, mut ballot } = request.into_inner();
        let (window, partitions) = self.window(first_partition, FeatureLevel::REGISTERS)?;
        // A majority has promised every ballot that was used.
        let promise = |index| {
            let partition = Partition(index).registers();
            self.0.scan(partition, BEFORE_PROMISE, PAGE_BYTES, Consistency::Quorum, TIMEOUT)
        };
        for page in join_all(window.clone().map(promise)).await {
            for (_, record) in page.map_err(|it| error::failed(&it, &Action::Get))?.entries {
                ballot = ballot.max(Ballot::of(record.seen().highest()).0);
            }
        }
        Ok(Response::new(BallotsResponse {
            next_partition: (window.end % partitions).into(),
            ballot,
        }))
    }

    async fn raise_ballots(
        &self,
        request: Request<BallotsRequest>,
    ) -> Result<Response<BallotsResponse>, Status> {
        Grant::of(&request).write(b"")?;
        let BallotsRequest { first_partition, ballot } = request.into_inner();
        if Ballot(ballot) > Ballot::FLOOR_MAX {
            let mut fields = Fields::default();
            fields.refuse::<()>("ballot", format!("the maximum is {}", Ballot::FLOOR_MAX.0));
            return Err(fields.into_status());
        }
        let (window, partitions) = self.window(first_partition, FeatureLevel::RESILIENCE)?;
        let fence = |key| (register::Request::new(key, Operation::Fence(Ballot(ballot))), None);
        let requests =
            RegisterKey::one_in_each(&window, partitions).into_iter().map(fence).collect();
        for result in self.0.registers(requests, TIMEOUT).await {
            result.map_err(|failure| register_failed(failure, &self.0))?;
        }
        Ok(Response::new(BallotsResponse {
            next_partition: (window.end % partitions).into(),
            ballot,
        }))
    }
}

impl<B: Backend> FencingService<B> {
    /// The partitions of a call, and the number of all partitions.
    fn window(&self, first: u32, level: FeatureLevel) -> Result<(Range<u16>, u16), Status> {
        let refused = |why| register_failed(RegisterError::NotStarted(why), &self.0);
        let view = self.0.view().ok_or_else(|| refused(Refusal::NotBootstrapped))?;
        if view.feature_level() < level {
            return Err(refused(Refusal::UpgradeRequired));
        }
        let (first, partitions) = (u16::try_from(first).unwrap_or(u16::MAX), view.partitions());
        Ok((first..first.saturating_add(PARTITIONS_PER_CALL).min(partitions), partitions))
    }
}
