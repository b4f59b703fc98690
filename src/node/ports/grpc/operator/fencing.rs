//! The `Fencing` service, with which a restore keeps fencing tokens rising.
//!
//! A register's version starts with the ballot of the proposer that wrote it. A backup records the highest ballot, and
//! a restore raises each partition's promise above it, so that new versions exceed all saved ones.

use std::ops::Range;
use std::time::Duration;

use coterie_base::Partition;
use coterie_proto::fencing_server::Fencing;
use coterie_proto::{BallotsRequest, BallotsResponse};
use coterie_protocol::model::register::{Ballot, Operation, Refusal, RegisterError, RegisterKey};
use coterie_protocol::model::{Action, Consistency, ScanFilter, ScanQuery, register};
use futures_util::future::join_all;
use tonic::{Request, Response, Status};

use crate::ports::admission::access::Grant;
use crate::ports::error;
use crate::ports::node::NodeApi;
use crate::ports::register_error::register_failed;
use crate::ports::request::Fields;

/// The partitions of one call, which run concurrently.
const PARTITIONS_PER_CALL: u16 = 128;
const PARTITIONS_IF_DISTANT: u16 = 512;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Ample for a promise.
const PAGE_BYTES: u32 = 1024;

pub(crate) struct FencingService<B>(pub(crate) B);

#[tonic::async_trait]
impl<B: NodeApi> Fencing for FencingService<B> {
    async fn highest_ballot(
        &self,
        request: Request<BallotsRequest>,
    ) -> Result<Response<BallotsResponse>, Status> {
        let BallotsRequest { first_partition, mut ballot } = request.into_inner();
        let (window, partitions) = self.window(first_partition)?;
        // A majority has promised every ballot that was used.
        let promise = |index| {
            let query = ScanQuery {
                partition: Partition(index).registers(),
                // Only the promise sorts after the journal. Skipping the journal keeps it from filling the page.
                after: RegisterKey::journal().stored().bytes().clone(),
                bytes_max: PAGE_BYTES,
                consistency: Consistency::Quorum,
                partial: false,
                filter: ScanFilter::default(),
            };
            self.0.scan(query, TIMEOUT)
        };
        let pages = join_all(window.clone().map(promise)).await;
        let pages = until_failure(pages).map_err(|it| error::failed(&it, &Action::Get))?;
        for (_, record) in pages.iter().flat_map(|(page, _)| &page.entries) {
            ballot = ballot.max(Ballot::of(record.seen().highest()).0);
        }
        Ok(response(window, pages.len(), partitions, ballot))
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
        let (window, partitions) = self.window(first_partition)?;
        // A fence changes no register, but runs only under a higher ballot. One ballot covers a whole partition, so any
        // one key of each partition will do.
        let fence = |key| (register::Request::new(key, Operation::Fence(Ballot(ballot))), None);
        let requests =
            RegisterKey::one_in_each(&window, partitions).into_iter().map(fence).collect();
        let fenced = until_failure(self.0.registers(requests, TIMEOUT).await);
        let fenced = fenced.map_err(|failure| register_failed(failure, &self.0))?;
        Ok(response(window, fenced.len(), partitions, ballot))
    }
}

impl<B: NodeApi> FencingService<B> {
    /// The partitions of a call, and the number of all partitions.
    fn window(&self, first: u32) -> Result<(Range<u16>, u16), Status> {
        let refused = |why| register_failed(RegisterError::NotStarted(why), &self.0);
        let view = self.0.view().ok_or_else(|| refused(Refusal::NotBootstrapped))?;
        let (first, partitions) = (u16::try_from(first).unwrap_or(u16::MAX), view.partitions());
        let is_near = self.0.distance_micros() == 0;
        let count = if is_near { PARTITIONS_PER_CALL } else { PARTITIONS_IF_DISTANT };
        Ok((first..first.saturating_add(count).min(partitions), partitions))
    }
}

/// The results before the first failure, or that failure if it comes first. A node that takes few requests
/// at a time thus makes progress with each call.
fn until_failure<T, E>(results: Vec<Result<T, E>>) -> Result<Vec<T>, E> {
    let done = results.iter().take_while(|result| result.is_ok()).count();
    results.into_iter().take(done.max(1)).collect()
}

fn response(
    mut window: Range<u16>,
    done: usize,
    partitions: u16,
    ballot: u32,
) -> Response<BallotsResponse> {
    // The client continues at the first partition that is not done. After the last one, that wraps around to 0.
    let next = window.nth(done).unwrap_or(window.end);
    Response::new(BallotsResponse { next_partition: (next % partitions).into(), ballot })
}
