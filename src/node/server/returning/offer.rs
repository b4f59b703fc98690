//! Offers writes to the cluster, a few at a time, until each is delivered or refused for good.

use std::time::Duration;

use coterie_protocol::worker::{LateOutcome, LateWrite};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;

use super::progress::DeliveryProgress;
use crate::backup::undelivered::Undelivered;

/// Enough to share the replicas' commits, and few enough to leave them room for clients.
const WRITES_MAX: usize = 64;
/// No further write starts while this much is in flight.
const BYTES_MAX: usize = 4 << 20;
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// After this long without progress the node may join, because full replicas may wait for its disk.
const STALLED_AFTER: Duration = Duration::from_secs(120);

/// Returns the refused writes, once `writes` has ended and each one has an outcome.
pub(super) async fn all<F: Future<Output = LateOutcome>>(
    mut writes: mpsc::Receiver<LateWrite>,
    offer: impl Fn(LateWrite) -> F,
    progress: &DeliveryProgress,
) -> Undelivered {
    let (mut in_flight, mut refused) = (FuturesUnordered::new(), Undelivered::default());
    let (mut bytes, mut is_open) = (0, true);
    while is_open || !in_flight.is_empty() {
        let has_room = in_flight.len() < WRITES_MAX && bytes < BYTES_MAX;
        tokio::select! {
            write = writes.recv(), if is_open && has_room => match write {
                Some(write) => {
                    bytes += write.record.stored().len();
                    in_flight.push(settle(write, &offer));
                }
                None => is_open = false,
            },
            Some((write, is_delivered)) = in_flight.next() => {
                bytes -= write.record.stored().len();
                if is_delivered {
                    progress.count_delivered();
                } else {
                    // The checksum was verified when the record was read from the old engine.
                    refused.add(write.partition, write.key, write.record.unverified());
                }
            }
            () = tokio::time::sleep(STALLED_AFTER), if !in_flight.is_empty() => {
                tracing::warn!(
                    "the replicas have accepted no unsent write for {} s; this node keeps trying, \
                     and no longer delays its join",
                    STALLED_AFTER.as_secs()
                );
                progress.release_join();
            }
        }
    }
    refused
}

/// Returns the write, and whether it was delivered.
async fn settle<F: Future<Output = LateOutcome>>(
    write: LateWrite,
    offer: &impl Fn(LateWrite) -> F,
) -> (LateWrite, bool) {
    loop {
        match offer(write.clone()).await {
            LateOutcome::Delivered => return (write, true),
            LateOutcome::Refused => return (write, false),
            LateOutcome::Retry => {}
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::{BTreeMap, BTreeSet};

    use coterie_base::{Actor, ClusterId, Dot, Key, RoundNumber, SmallMap, Stamp, Wall};
    use coterie_protocol::control::StoredCluster;
    use coterie_protocol::model::{Content, Record, Sibling};

    use super::*;
    use crate::backup::{Backup, undelivered};

    const PARTITIONS: u16 = 8;

    fn write(key: &'static str, actor: u64, content: Content) -> LateWrite {
        let (key, empty) = (Key::new(key).unwrap(), Record::default());
        let dot = Dot::new(Actor(actor), Stamp(actor));
        let record =
            empty.write(empty.seen(), Sibling { dot, content, expiry: None, request: None });
        let partition = key.partition(PARTITIONS);
        LateWrite { partition, record: record.seal(partition, &key), key, round: RoundNumber(0) }
    }

    fn cluster() -> StoredCluster {
        StoredCluster {
            name: "test".into(),
            id: ClusterId(1),
            fingerprint: 1,
            partitions: PARTITIONS,
            admissions: 0,
            ids: BTreeMap::new(),
            fenced: BTreeSet::new(),
            versions: Vec::new(),
            read_version: 0,
            commits: SmallMap::new(),
        }
    }

    #[tokio::test]
    async fn writes_are_repeated_until_they_are_delivered_or_end_up_in_a_backup() {
        let value = || Content::Value("v".into());
        let (sender, writes) = mpsc::channel(8);
        for (key, actor) in [("z", 1), ("accepted", 1), ("a", 1), ("z", 2)] {
            sender.send(write(key, actor, value())).await.unwrap();
        }
        sender.send(write("deleted", 1, Content::Tombstone)).await.unwrap();
        drop(sender);
        let tried = RefCell::new(BTreeSet::new());
        let offer = |write: LateWrite| {
            std::future::ready(if tried.borrow_mut().insert(write.key.clone()) {
                LateOutcome::Retry
            } else if write.key.bytes() == "accepted" {
                LateOutcome::Delivered
            } else {
                LateOutcome::Refused
            })
        };
        let directory = tempfile::tempdir().unwrap();
        let progress = DeliveryProgress::new(directory.path());
        let (entries, deleted) = all(writes, offer, &progress).await.into_entries(Wall(0));
        assert_eq!((progress.delivered(), deleted), (1, 1));

        let path = directory.path().join("undelivered-2");
        undelivered::write(&path, &cluster(), &entries).unwrap();
        let saved = Backup::open(&path).unwrap().entries().map(Result::unwrap);
        let saved: BTreeSet<_> = saved.map(|it| (it.label(), it.values.len())).collect();
        assert_eq!(saved, [("a".to_owned(), 1), ("z".to_owned(), 2)].into());
        let after_restart = DeliveryProgress::new(directory.path()).report().unwrap();
        assert_eq!(after_restart.refused, 2);
        assert_eq!(after_restart.refused_path, Some(path.display().to_string()));
    }
}
