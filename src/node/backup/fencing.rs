//! Carries the highest ballot from one cluster to another, so that fencing tokens keep rising.
//!
//! A register's version serves as a fencing token, and its upper 32 bits are the Paxos ballot of the write.

use std::time::{Duration, Instant};

use coterie_client::{Client, Error, ErrorKind};
use coterie_proto::BallotsRequest;
use tonic::Code;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A ballot that no version has exceeded. `None` if the user may not ask.
pub(super) async fn highest_ballot(
    client: &Client,
    patience: Duration,
) -> Result<Option<u32>, Error> {
    visit_partitions(client, None, patience).await
}

/// Puts all later versions above `ballot`. Returns false if the user may not write all keys.
pub async fn raise_ballots(
    client: &Client,
    ballot: u32,
    patience: Duration,
) -> Result<bool, Error> {
    Ok(visit_partitions(client, Some(ballot), patience).await?.is_some())
}

/// Moves on to another node after a failure, and fails after `patience` without progress.
/// Returns the highest ballot, or `None` if the user lacks the permission. With `raise_above`, it also raises them.
async fn visit_partitions(
    client: &Client,
    raise_above: Option<u32>,
    patience: Duration,
) -> Result<Option<u32>, Error> {
    // Each call covers some partitions, and passes on the highest ballot so far. A next partition of 0 ends the visit.
    let mut request = BallotsRequest { first_partition: 0, ballot: raise_above.unwrap_or(0) };
    let (mut node, mut progressed) = (0, Instant::now());
    loop {
        let error = match client.ballots(node, raise_above.is_some(), request).await {
            Ok(done) if done.next_partition == 0 => return Ok(Some(done.ballot)),
            Ok(done) => {
                request =
                    BallotsRequest { first_partition: done.next_partition, ballot: done.ballot };
                progressed = Instant::now();
                continue;
            }
            Err(error) => error,
        };
        if error.code() == Code::PermissionDenied {
            return Ok(None);
        }
        if error.kind() == ErrorKind::Invalid
            || error.is_denial()
            || progressed.elapsed() >= patience
        {
            return Err(error);
        }
        node += 1;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
