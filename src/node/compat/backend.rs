//! The released [`Backend`] on a node's handle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use tokio::sync::{Notify, Semaphore};

use crate::api::backend::{HintsHeld, NodeStatus};
use crate::api::calls::Calls;
use crate::api::compat::{Backend, Reply, forward};
use crate::api::full_reply::FullReply;
use crate::api::node::{Administration, ClusterState, DataPath, NodeApi, Readiness, Trace};
use crate::gossip::ControlCore;
use crate::health::vitals::Vitals;
use crate::metrics::Page;
use crate::node::host::hosted::HostedWorker;
use crate::node::requests::micros;
use crate::node::{NodeHandle, Reports};
use crate::proto::{ClusterView, CollectRequest, InspectRegisterResponse};
use crate::protocol::control::{Agreed, FeatureReport, Order, Refusal};
use crate::protocol::op::{Failure, Op, Outcome};
use crate::protocol::placement::{Placement, View};
use crate::protocol::quorum::Consistency;
use crate::protocol::register::{self, RegisterError, RegisterResult};
use crate::protocol::scan::{ProbeQuery, ScanFilter, ScanQuery};
use crate::protocol::step::{MergedPage, ReadFailed};
use crate::protocol::worker::inspect::Inspection;
use crate::security::Security;
use crate::telemetry::Traces;
use crate::types::{ClusterId, Key, Partition, Wall};

impl<W: HostedWorker, K: ControlCore + Reports> Backend for NodeHandle<W, K> {
    forward!(ClusterState to ClusterState);
    forward!(DataPath to DataPath);
    forward!(Readiness to Readiness);
    forward!(Administration to Administration);
    forward!(NodeApi to NodeApi);

    async fn run(&self, op: Op, timeout: Duration, trace: Trace) -> Outcome {
        DataPath::get(self, op, timeout, trace).await
    }

    fn run_each(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Trace,
    ) -> impl Stream<Item = (usize, Outcome)> + Send {
        DataPath::get_each(self, ops, timeout, trace)
    }

    async fn scan_filtered(
        &self,
        query: ScanQuery,
        timeout: Duration,
    ) -> Result<(MergedPage, bool), Failure> {
        DataPath::scan(self, query, timeout).await.map(|(page, it)| (page, it.is_complete()))
    }

    async fn run_many(&self, ops: Vec<Op>, timeout: Duration, trace: Trace) -> Vec<Outcome> {
        let outcomes = self.host().run_many(ops, micros(timeout), trace).await;
        NodeApi::calls(self).count_keys_read(outcomes.iter());
        outcomes
    }

    async fn write(&self, op: Op, timeout: Duration, trace: Trace) -> Reply {
        Reply::of(DataPath::put(self, op, timeout, trace).await)
    }

    async fn write_many(&self, ops: Vec<Op>, timeout: Duration, trace: Trace) -> Vec<Reply> {
        DataPath::put_many(self, ops, timeout, trace).await.into_iter().map(Reply::of).collect()
    }

    async fn scan(
        &self,
        partition: Partition,
        after: Bytes,
        bytes_max: u32,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<MergedPage, Failure> {
        self.host().scan(partition, after, bytes_max, consistency, micros(timeout)).await
    }

    async fn scan_partial(
        &self,
        partition: Partition,
        after: Bytes,
        bytes_max: u32,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<(MergedPage, bool), Failure> {
        let (partial, filter) = (true, ScanFilter::default());
        let query = ScanQuery { partition, after, bytes_max, consistency, partial, filter };
        DataPath::scan(self, query, timeout).await.map(|(page, it)| (page, it.is_complete()))
    }
}
