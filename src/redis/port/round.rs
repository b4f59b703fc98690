//! Runs the next round of a pipeline on the node.

use std::sync::Arc;

use smallvec::SmallVec;

use super::node::Node;
use super::pipeline::{Pipeline, Request, Returned};
use crate::api::admission::usage::Usage;
use crate::api::node::NodeApi;
use crate::protocol::register::{self, Answer, Operation, Time};

pub(super) async fn run<B: NodeApi>(node: &Node<B>, client: &Arc<Usage>, pipeline: &mut Pipeline) {
    let round = pipeline.next_round();
    let returned = send(node, client, pipeline, &round).await;
    pipeline.end_round(round, returned);
}

/// Hands the requests of a round to the node together. Scripts without a key run here.
async fn send<B: NodeApi>(
    node: &Node<B>,
    client: &Arc<Usage>,
    pipeline: &Pipeline,
    round: &[Request],
) -> Vec<Returned> {
    let (mut requests, mut keyless) = (Vec::with_capacity(round.len()), None);
    let mut readers = SmallVec::<[fn(Answer) -> Returned; 4]>::new();
    for request @ Request { key, command, .. } in round {
        let operation = pipeline.operation(request, node.limits);
        match (key.clone(), operation) {
            (None, Operation::Run(program)) => {
                let output = node.run_keyless(program, cluster_time(&node.backend)).await;
                keyless = Some(output.map_or_else(Returned::Failed, Returned::Output));
            }
            (None, _) => unreachable!("only a script has no key"),
            (Some(key), operation) => {
                readers.push(match operation {
                    Operation::Run(_) => |answer| Returned::Output(answer.value),
                    Operation::Write(..) => |_| Returned::Stored,
                    Operation::Get | Operation::Watch { .. } | Operation::Fence(_) => {
                        |answer| Returned::Value((answer.version != 0).then_some(answer.value))
                    }
                });
                requests.push((register::Request::new(key, operation), *command));
            }
        }
    }
    let results = node.run_all(requests, client).await.into_iter().zip(readers);
    let mut returned: Vec<Returned> =
        results.map(|(result, read)| result.map_or_else(Returned::Failed, read)).collect();
    if let Some((at, keyless)) = round.iter().position(|it| it.key.is_none()).zip(keyless) {
        returned.insert(at, keyless);
    }
    returned
}

/// The time for commands and scripts without a key.
pub(super) fn cluster_time(backend: &impl NodeApi) -> Time {
    let now = backend.cluster_time();
    Time { earliest: now, latest: now }
}
