//! Which cluster a client belongs to. It stays with the first one that it finds.
//!
//! Clusters that were bootstrapped from the same configuration share a cluster ID. Their
//! *fingerprints* differ, because those cover the node IDs of the initial members. Older servers
//! report no fingerprint, so the client recognizes them by the node IDs of their members.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Endpoint;

use super::connection::{Connection, Dialer};
use super::connector::{BoxError, Check};
use super::error::Error;
use super::options::Options;
use super::transport::{self, Effect};
use crate::collections::{ColdSort as _, SmallSet};
use crate::proto::identity::{ANY_CLUSTER, DISCOVERY, EXPECTED_CLUSTER, FINGERPRINT};
use crate::proto::{StatusRequest, StatusResponse};
use crate::sync::lock;

/// A node that does not report its status within this time is not used.
const STATUS_WITHIN: Duration = Duration::from_secs(2);
/// How long the first call waits for the given addresses to name their cluster.
const CHOOSE_WITHIN: Duration = Duration::from_millis(500);

/// What a client knows about its cluster.
#[derive(Debug, Default)]
pub(super) struct ClusterIdentity {
    fingerprint: OnceLock<AsciiMetadataValue>,
    members: Mutex<Option<Members>>,
    chosen: OnceCell<()>,
}

/// What a node reports about itself and its cluster.
pub(super) struct Report {
    pub(super) status: StatusResponse,
    fingerprint: Option<AsciiMetadataValue>,
}

/// Whether a node belongs to the client's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    Ours,
    Foreign,
    /// The node has not joined a cluster, or there is nothing to compare.
    Unknown,
}

#[derive(Debug)]
struct Members {
    cluster_id: String,
    node_ids: SmallSet<String>,
}

impl ClusterIdentity {
    /// States the expected cluster in a request, or asks for its fingerprint.
    pub(super) fn attach(&self, metadata: &mut MetadataMap) {
        let any = || AsciiMetadataValue::from_static(ANY_CLUSTER);
        metadata.insert(EXPECTED_CLUSTER, self.fingerprint.get().cloned().unwrap_or_else(any));
    }

    pub(super) fn fingerprint(&self) -> Option<&AsciiMetadataValue> {
        self.fingerprint.get()
    }

    pub(super) fn has_fingerprint(&self) -> bool {
        self.fingerprint.get().is_some()
    }

    /// Whether a report of an older server can be compared with anything.
    pub(super) fn knows_members(&self) -> bool {
        lock(&self.members).is_some()
    }

    /// Takes the fingerprint from the first response.
    pub(super) fn learn(&self, response: &MetadataMap) {
        if !self.has_fingerprint()
            && let Some(fingerprint) = response.get(FINGERPRINT)
            && !self.knows_members()
        {
            self.fingerprint.get_or_init(|| fingerprint.clone());
        }
    }

    /// Judges a report, and remembers it if it is from this cluster or is the first.
    pub(super) fn observe(&self, report: &Report) -> Membership {
        let Some(theirs) = Members::of(&report.status) else { return Membership::Unknown };
        let mut members = lock(&self.members);
        let is_ours = match (self.fingerprint.get(), &report.fingerprint, &*members) {
            (Some(ours), Some(theirs), _) => ours == theirs,
            (_, _, Some(ours)) => ours.overlap(&theirs),
            (Some(_), None, None) => return Membership::Unknown,
            (None, _, None) => true,
        };
        if !is_ours {
            return Membership::Foreign;
        }
        *members = Some(theirs);
        if let Some(fingerprint) = &report.fingerprint {
            self.fingerprint.get_or_init(|| fingerprint.clone());
        }
        Membership::Ours
    }

    /// The check of each new connection to `endpoint`. An address that the caller gave is used
    /// unless it is known to be foreign. A learned one is used only if it is known to be ours.
    ///
    /// Older servers ignore the expectations in a request's metadata. So after connecting, the
    /// client asks for the node's status on a second connection. If the address changed hands
    /// between the two, the first connection is already broken.
    pub(super) fn check(
        self: &Arc<Self>,
        endpoint: Endpoint,
        given: bool,
        dialer: &Dialer,
        timeout: Duration,
    ) -> Check {
        let (cluster, dialer) = (self.clone(), dialer.clone());
        Arc::new(move || {
            cluster.clone().verify(endpoint.clone(), given, dialer.clone(), timeout).boxed()
        })
    }

    async fn verify(
        self: Arc<Self>,
        endpoint: Endpoint,
        given: bool,
        dialer: Dialer,
        timeout: Duration,
    ) -> Result<(), BoxError> {
        if !self.knows_members() {
            return Ok(());
        }
        let address = endpoint.uri().to_string();
        let report = Report::ask(dialer.connection(endpoint, timeout), &address).await;
        match report.map_or(Membership::Unknown, |report| self.observe(&report)) {
            Membership::Ours => Ok(()),
            Membership::Unknown if given => Ok(()),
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

    pub(super) fn is_chosen(&self) -> bool {
        self.chosen.initialized() || self.has_fingerprint()
    }

    /// Before the first call, chooses the cluster that most of the given addresses belong to. One
    /// of them may already have passed to another cluster.
    pub(super) async fn choose(
        &self,
        given: &[String],
        dialer: &Dialer,
        options: &Options,
        until: Instant,
    ) -> Result<(), Error> {
        // Leaves most of a short timeout to the call itself.
        let limit = CHOOSE_WITHIN.min(until.saturating_duration_since(Instant::now()) / 8);
        let poll = || self.poll(given, dialer, options, Instant::now() + limit);
        Box::pin(self.chosen.get_or_try_init(poll)).await.copied()
    }

    async fn poll(
        &self,
        given: &[String],
        dialer: &Dialer,
        options: &Options,
        until: Instant,
    ) -> Result<(), Error> {
        let mut asking = JoinSet::new();
        for address in given {
            // The node's own channels must not connect before there is a cluster to check for.
            let (channel, address) =
                (transport::channel(dialer, address, options)?, address.clone());
            asking.spawn(async move { (Report::ask(channel, &address).await, address) });
        }
        // One report of each cluster, and the given addresses that it answered at or lists.
        let mut clusters: Vec<(Report, Members, SmallSet<String>)> = Vec::new();
        while let Ok(Some(asked)) = timeout_at(until, asking.join_next()).await {
            let Ok((Some(report), address)) = asked else { continue };
            let Some(members) = Members::of(&report.status) else { continue };
            let listed = report.status.members.iter().map(|member| &member.client_address);
            let listed = listed.filter(|listed| given.contains(listed));
            let addresses: SmallSet<String> = listed.cloned().chain([address]).collect();
            match clusters.iter_mut().find(|(_, known, _)| known.overlap(&members)) {
                Some((_, _, known)) => known.extend(addresses),
                None => clusters.push((report, members, addresses)),
            }
            if clusters.iter().any(|(_, _, addresses)| addresses.len() > given.len() / 2) {
                break;
            }
        }
        // Dropping the calls would reset their streams.
        asking.detach_all();
        clusters.cold_sort_by_key(|(_, _, addresses)| Reverse(addresses.len()));
        match &clusters[..] {
            [(_, _, first), (_, _, second), ..] if first.len() == second.len() => {
                return Err(ambiguous(given));
            }
            [(report, ..), ..] => _ = self.observe(report),
            [] => {}
        }
        Ok(())
    }
}

fn ambiguous(given: &[String]) -> Error {
    Error::invalid(format!(
        "the addresses {} belong to different clusters; give the addresses of one cluster",
        given.join(", ")
    ))
}

impl Report {
    /// Asks whoever answers on a channel.
    pub(super) async fn ask(channel: Connection, address: &str) -> Option<Self> {
        let (message, effect) = (StatusRequest {}, Effect::Reads);
        transport::ask(
            channel,
            address,
            STATUS_WITHIN,
            message,
            effect,
            |mut admin, mut request| {
                let any = AsciiMetadataValue::from_static(ANY_CLUSTER);
                request.metadata_mut().insert(EXPECTED_CLUSTER, any);
                request.metadata_mut().insert(DISCOVERY, AsciiMetadataValue::from_static("true"));
                async move {
                    let response = admin.status(request).await?;
                    let fingerprint = response.metadata().get(FINGERPRINT).cloned();
                    Ok(response.map(|status| Self { status, fingerprint }))
                }
            },
        )
        .await
        .ok()
    }
}

impl Members {
    fn of(status: &StatusResponse) -> Option<Self> {
        // A node also lists strangers that have contacted it, and those are never replicas.
        let has_replicas = status.members.iter().any(|member| member.home);
        let members = status.members.iter().filter(|member| member.home || !has_replicas);
        let node_ids = members.map(|member| member.node_id.clone()).chain([status.node_id.clone()]);
        let node_ids = node_ids.filter(|id| !id.is_empty()).collect();
        let cluster_id = status.cluster_id.clone();
        (!cluster_id.is_empty()).then_some(Self { cluster_id, node_ids })
    }

    fn overlap(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id
            && self.node_ids.iter().any(|id| other.node_ids.contains(id))
    }
}
