//! Which cluster a client belongs to. It stays with the first one that it finds.
//!
//! Clusters that were bootstrapped from the same configuration share a cluster ID. Their
//! *fingerprints* differ, because those cover the node IDs of the initial members.

use std::cmp::Reverse;
use std::sync::OnceLock;
use std::time::Duration;

use coterie_base::{ColdSort as _, SmallSet};
use coterie_proto::identity::{ANY_CLUSTER, DISCOVERY, EXPECTED_CLUSTER, FINGERPRINT};
use coterie_proto::{StatusRequest, StatusResponse};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use super::connection::{Connection, Dialer};
use super::error::Error;
use super::options::Options;
use super::transport::{self, Effect};

/// A node that does not report its status within this time is not used.
const STATUS_WITHIN: Duration = Duration::from_secs(2);
/// How long the first call waits for the given addresses to name their cluster.
const CHOOSE_WITHIN: Duration = Duration::from_millis(500);

/// What a client knows about its cluster.
#[derive(Debug, Default)]
pub(super) struct ClusterIdentity {
    fingerprint: OnceLock<AsciiMetadataValue>,
    chosen: OnceCell<()>,
}

/// What a node reports about itself and its cluster.
pub(super) struct Report {
    pub(super) status: StatusResponse,
    /// `None` until the node has joined a cluster.
    fingerprint: Option<AsciiMetadataValue>,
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

    /// Takes the fingerprint from the first response.
    pub(super) fn learn(&self, response: &MetadataMap) {
        if !self.has_fingerprint()
            && let Some(fingerprint) = response.get(FINGERPRINT)
        {
            self.fingerprint.get_or_init(|| fingerprint.clone());
        }
    }

    /// Whether a report is from this cluster. The first one with a fingerprint decides which that is.
    pub(super) fn accepts(&self, report: &Report) -> bool {
        let is_ours =
            |theirs: &AsciiMetadataValue| self.fingerprint.get_or_init(|| theirs.clone()) == theirs;
        report.fingerprint.as_ref().is_some_and(is_ours)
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
            let (channel, address) =
                (transport::channel(dialer, address, options)?, address.clone());
            asking.spawn(async move { (Report::ask(channel, &address).await, address) });
        }
        // The fingerprint of each cluster, and the given addresses that it answered at or lists.
        let mut clusters: Vec<(AsciiMetadataValue, SmallSet<String>)> = Vec::new();
        while let Ok(Some(asked)) = timeout_at(until, asking.join_next()).await {
            let Ok((Some(report), address)) = asked else { continue };
            let Some(fingerprint) = report.fingerprint else { continue };
            let listed = report.status.members.iter().map(|member| &member.client_address);
            let listed = listed.filter(|listed| given.contains(listed));
            let addresses: SmallSet<String> = listed.cloned().chain([address]).collect();
            match clusters.iter_mut().find(|(known, _)| *known == fingerprint) {
                Some((_, known)) => known.extend(addresses),
                None => clusters.push((fingerprint, addresses)),
            }
            if clusters.iter().any(|(_, addresses)| addresses.len() > given.len() / 2) {
                break;
            }
        }
        // Dropping the calls would reset their streams.
        asking.detach_all();
        clusters.cold_sort_by_key(|(_, addresses)| Reverse(addresses.len()));
        match &clusters[..] {
            [(_, first), (_, second), ..] if first.len() == second.len() => {
                return Err(ambiguous(given));
            }
            [(fingerprint, _), ..] => _ = self.fingerprint.set(fingerprint.clone()),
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
    /// Asks whichever node answers on a channel, even one of another cluster. With `DISCOVERY`, any authenticated user
    /// may make the call.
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
