//! Answers the peers that collect a cluster view or the top keys, or inspect a register.

use std::sync::Arc;

use coterie_health::ANSWER_WITHIN;
use futures_util::FutureExt as _;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::collector::LocalNode;
use super::links;
use super::peer_calls::Answer;
use crate::server::requests::inspect_register;
use crate::server::top::collect;

/// Calls from peers that are answered at a time. Those that count hints wait for each other.
const ANSWERING_MAX: usize = 64;

/// Answers calls from peers until `stop` is cancelled.
pub(crate) async fn answer_peers(node: impl LocalNode, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(ANSWERING_MAX));
    let answer = async {
        while let Ok(permit) = permits.clone().acquire_owned().await
            && let Some(call) = node.collector().calls.next().await
        {
            if call.accepts_rollback {
                node.accept_own_rollback();
            }
            let node = node.clone();
            let task = async move {
                let report = async {
                    match &call.register {
                        Some(name) => {
                            inspect_register::own(&node, name).await.map(Answer::Register)
                        }
                        None if call.wants_top => Ok(Answer::Top(collect::own(&node).await)),
                        None => links::report(
                            &node,
                            &node.collector().calls,
                            node.outlet(),
                            call.request.clone(),
                        )
                        .await
                        .map(|it| Answer::Report(it.into())),
                    }
                };
                // After that, the caller has given up.
                if let Ok(report) = tokio::time::timeout(ANSWER_WITHIN, report).await {
                    node.collector().calls.answer(node.outlet(), &call, report);
                }
                drop(permit);
            };
            tokio::spawn(task.boxed());
        }
    };
    stop.run_until_cancelled(answer).await;
}
