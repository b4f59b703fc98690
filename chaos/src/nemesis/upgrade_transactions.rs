//! What each node must answer to transactions and queries during an upgrade.

use std::time::Duration;

use coterie::client::Error;
use coterie::client::registers::{Query, Step};
use tokio::time::{Instant, sleep};

use crate::caller::Nodes;
use crate::transfers::asks_for_upgrade;

const GROUP: &str = "probe/upgrade";
/// How long a node that has just started may give other errors.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Whether the node serves register groups, or else refuses them. Other errors are retried.
pub async fn are_served(nodes: &Nodes, node: usize) -> Result<bool, String> {
    let until = Instant::now() + ANSWERED_WITHIN;
    loop {
        match probe(nodes, node).await {
            [Ok(()), Ok(())] => return Ok(true),
            [Err(write), Err(read)] if asks_for_upgrade(&write) && asks_for_upgrade(&read) => {
                return Ok(false);
            }
            results if Instant::now() > until => return Err(unexpected(nodes, node, &results)),
            _ => sleep(POLL_EVERY).await,
        }
    }
}

/// Waits until the node serves register groups.
pub async fn until_served(nodes: &Nodes, node: usize) -> Result<(), String> {
    let until = Instant::now() + ANSWERED_WITHIN;
    loop {
        match probe(nodes, node).await {
            [Ok(()), Ok(())] => return Ok(()),
            results if Instant::now() > until => return Err(unexpected(nodes, node, &results)),
            _ => sleep(POLL_EVERY).await,
        }
    }
}

/// The results of a transaction and of a query.
async fn probe(nodes: &Nodes, node: usize) -> [Result<(), Error>; 2] {
    let group = nodes.client(node).0.registers().group(GROUP);
    let written = group.transact([Step::increment("a", -1), Step::increment("b", 1)]).await;
    let read = group.query(Query::all()).collect().await;
    [written.map(drop), read.map(drop)]
}

fn unexpected(nodes: &Nodes, node: usize, results: &[Result<(), Error>; 2]) -> String {
    let [write, read] = results
        .each_ref()
        .map(|result| result.as_ref().map_or_else(Error::to_string, |()| "OK".to_owned()));
    format!("{} answered a transaction with `{write}`, and a query with `{read}`", nodes.name(node))
}
