//! Merges the records of one page, and reports when all of them are durable.

use std::sync::Arc;

use coterie_base::{NodeId, Partition, RoundNumber, SmallMap};

use super::page::Received;
use super::room::{Intake, intake};
use crate::wire::{CallId, PeerMessage, SyncAnswer};
use crate::worker::continuation::{BatchId, Incoming, RecordId, SessionId, Task, Waiter};
use crate::worker::services::Context;

/// The batches in progress: at most one for each session, and one for each push being served.
#[derive(Debug, Default)]
pub struct Batches {
    open: SmallMap<BatchId, BatchProgress>,
    last_id: u64,
}

/// Records from a peer, all of one partition and GC round.
#[derive(Debug)]
pub struct Batch {
    pub partition: Partition,
    pub round: RoundNumber,
    pub records: Vec<Received>,
}

/// Who waits for a batch.
#[derive(Clone, Copy, Debug)]
pub enum Owner {
    Session(SessionId),
    Peer { to: NodeId, call: CallId, partition: Partition },
}

#[derive(Debug)]
struct BatchProgress {
    /// Records that are not durable yet.
    pending: usize,
    failed: bool,
    owner: Owner,
}

impl Batches {
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Merges a batch into the local copies. An empty or refused one ends at once, as in [`Self::on_merged`].
    pub fn merge(
        &mut self,
        batch: Batch,
        owner: Owner,
        cx: &mut Context,
    ) -> Option<(SessionId, bool)> {
        let Batch { partition, round, records } = batch;
        if records.is_empty() || intake(partition, cx) == Intake::Pause {
            return owner.notify(records.is_empty(), cx);
        }
        self.last_id += 1;
        let id = BatchId(self.last_id);
        self.open.insert(id, BatchProgress { pending: records.len(), failed: false, owner });
        for Received { key, record, sealed } in records {
            let incoming = Incoming { record: Arc::new(record), sealed: Some(sealed), round };
            let task = Task::Merge(incoming, Waiter::Batch(id));
            cx.store.submit(RecordId::own(partition, &key), task);
        }
        None
    }

    /// Counts one record. After the last, it answers the peer that waits, or returns the session
    /// that waits and whether the whole batch is durable.
    pub fn on_merged(
        &mut self,
        id: BatchId,
        durable: bool,
        cx: &mut Context,
    ) -> Option<(SessionId, bool)> {
        let progress = self.open.get_mut(&id)?;
        progress.pending -= 1;
        progress.failed |= !durable;
        if progress.pending > 0 {
            return None;
        }
        // Rebuilds and transfers count the page as stored on this answer, so it waits for every record's commit.
        let BatchProgress { failed, owner, .. } = self.open.remove(&id)?;
        owner.notify(!failed, cx)
    }
}

impl Owner {
    fn notify(self, durable: bool, cx: &mut Context) -> Option<(SessionId, bool)> {
        match self {
            Self::Session(session) => Some((session, durable)),
            Self::Peer { to, call, partition } => {
                let answer = if durable { SyncAnswer::Stored } else { SyncAnswer::NotNow };
                cx.env.send(to, partition, None, PeerMessage::SyncReply { call, answer });
                None
            }
        }
    }
}
