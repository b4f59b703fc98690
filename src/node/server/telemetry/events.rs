//! Log lines for the events that workers report.

use coterie_base::NodeId;
use coterie_protocol::worker::WorkerEvent;

/// Logs one event. `name_of` gives the name of a peer.
#[expect(clippy::too_many_lines, reason = "one arm for each event")]
pub(crate) fn log(event: &WorkerEvent, name_of: impl Fn(NodeId) -> String) {
    match event {
        WorkerEvent::RecordLost(partition, key) => {
            tracing::error!(%partition, ?key, "a stored record is corrupt; rebuilding it");
        }
        WorkerEvent::RecordRebuilt(partition, key) => {
            tracing::warn!(%partition, ?key, "rebuilt a corrupt record from the other replicas");
        }
        WorkerEvent::ActorEpochEnded(partition, why) => {
            tracing::debug!(%partition, why, "started a new actor epoch");
        }
        WorkerEvent::ForwardedAgain(_) | WorkerEvent::OfferRetried(_) => {
            tracing::debug!("repeating a write: a replica that may have it did not answer");
        }
        WorkerEvent::ReadWithoutQuorum(_) => tracing::debug!("a sloppy read had no quorum"),
        WorkerEvent::HintUnknown { from, name, target } => {
            let peer = name.as_ref().map_or_else(|| from.to_string(), ToString::to_string);
            tracing::warn!(peer, %target, "a peer sent a hint for a node that is not a member");
        }
        WorkerEvent::HintsFull => tracing::warn!(
            "hint storage is full (hints.max_bytes); writes that need a sloppy quorum may \
             fail until the unavailable replicas return"
        ),
        WorkerEvent::ReplayStarted(target) => {
            tracing::info!(peer = name_of(*target), "replaying hints");
        }
        WorkerEvent::ReplayDone(target, delivered) => {
            tracing::info!(peer = name_of(*target), delivered, "hinted handoff is complete");
        }
        WorkerEvent::Mended(peer, records) => {
            let peer = name_of(*peer);
            tracing::debug!(peer, records, "anti-entropy exchanged records");
        }
        WorkerEvent::PartitionRebuilt(partition, left) => {
            tracing::debug!(%partition, left, "rebuilt a lost partition");
            if *left == 0 {
                tracing::info!("rebuilt all lost partitions from the other replicas");
            }
        }
        WorkerEvent::RecordRefused(peer, what) => {
            let peer = name_of(*peer);
            tracing::warn!(
                peer,
                what,
                "rejected a corrupt or unexpected record from a peer; further ones are \
                 counted but not logged"
            );
        }
        WorkerEvent::SyncRefused(peer, why) => {
            let peer = name_of(*peer);
            tracing::warn!(peer, why, "anti-entropy aborted: invalid message from the peer");
        }
        WorkerEvent::SyncStopped(peer, why) => {
            let peer = name_of(*peer);
            tracing::info!(peer, why, "anti-entropy was interrupted and will be retried");
        }
        WorkerEvent::TreeRebuilt(partition) => {
            tracing::warn!(%partition, "rebuilt a Merkle tree that did not match the data");
        }
        WorkerEvent::RoundOver(partition, records) => {
            tracing::debug!(%partition, records, "tombstone GC finished on all members");
        }
        WorkerEvent::RoundWaits(partition, members) => {
            tracing::warn!(%partition, ?members, "tombstone GC is waiting for these members");
        }
        WorkerEvent::GcWaits(members) => {
            let members: Vec<_> = members.iter().map(coterie_base::NodeName::as_str).collect();
            tracing::warn!(
                ?members,
                "tombstone GC is paused until these members are reachable or removed"
            );
        }
        WorkerEvent::CaughtUp(partition) => tracing::info!(
            %partition,
            "this replica missed a tombstone GC round; it has caught up and is being rebuilt"
        ),
        WorkerEvent::KeptAll(partition) => tracing::warn!(
            %partition,
            "this replica missed a tombstone GC round whose contents are no longer known; its \
             data is kept, so a deleted value may reappear"
        ),
        WorkerEvent::Quarantined(partition) => tracing::error!(
            %partition,
            "this replica missed tombstone GC rounds that no other replica remembers; its \
             records that a newer replica lacks are deleted if every other replica is newer and \
             fully rebuilt, and otherwise quarantined"
        ),
        WorkerEvent::QuarantineChecked { freed, kept } => tracing::info!(
            freed_bytes = freed,
            kept_bytes = kept,
            "checked the quarantined records; those that may be a last copy are kept"
        ),
    }
}
