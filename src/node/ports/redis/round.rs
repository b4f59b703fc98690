//! Runs the next round of a pipeline on the node: claim places if that widens the round, send the requests, publish
//! their messages, and then release the *spare* places, which no further request will fill.

use std::sync::Arc;

use coterie_protocol::model::register;
use coterie_protocol::model::register::window::Candidates;
use coterie_protocol::model::register::{Answer, Operation, Time};
use smallvec::SmallVec;
use tokio::sync::SemaphorePermit;

use super::node::Node;
use super::pipeline::Pipeline;
use super::request::{Request, Returned};
use super::target::Target;
use super::{multi_reads, pubsub};
use crate::ports::admission::usage::Usage;
use crate::ports::node::NodeApi;

pub(super) async fn run<B: NodeApi>(node: &Node<B>, client: &Arc<Usage>, pipeline: &mut Pipeline) {
    if pipeline.starts_with_multi_read() {
        return Box::pin(multi_reads::run(node, client, pipeline)).await;
    }
    let (end, admission) = match pipeline.candidates() {
        Some(candidates) => Box::pin(reserve(node, pipeline, candidates)).await,
        None => (None, None),
    };
    let round = pipeline.next_round(end);
    let returned = send(node, client, pipeline, &round, admission).await;
    pipeline.end_round(round, returned);
    if pipeline.has_spare_places() {
        // The keys that have published stay blocked until this ends.
        let results = Box::pin(pubsub::publish(node, pipeline.due_messages())).await;
        pipeline.end_messages(results);
        node.backend.release(pipeline.take_spare_places());
    }
}

/// Returns the end of the round. Its requests are admitted first, so that they can fill their places at once.
async fn reserve<'a, B: NodeApi>(
    node: &'a Node<B>,
    pipeline: &mut Pipeline,
    candidates: Candidates,
) -> (Option<usize>, Option<SemaphorePermit<'a>>) {
    // A round can end with one more key, which needs no place because nothing follows it.
    let requests = (candidates.claims.len() + 1).min(node.in_flight_max);
    let Some(admission) = node.enter(requests).await else { return (None, None) };
    let end = pipeline.assign(&candidates, &node.backend.reserve(&candidates.claims).await);
    node.backend.release(pipeline.take_spare_places());
    // Without places, the round's size is not known yet. The permits are returned, and `run_all` takes its own.
    (end, end.map(|_| admission))
}

/// Hands the requests of a round to the node together. Scripts without a key run here.
async fn send<B: NodeApi>(
    node: &Node<B>,
    client: &Arc<Usage>,
    pipeline: &Pipeline,
    round: &[Request],
    admission: Option<SemaphorePermit<'_>>,
) -> Vec<Returned> {
    let mut requests = Vec::with_capacity(round.len());
    let mut readers = SmallVec::<fn(Answer) -> Returned, 4>::new();
    let mut keyless = None;
    for request @ Request { target, command, place, publisher, .. } in round {
        let (built, read): (_, fn(Answer) -> Returned) =
            match pipeline.operation(request, node.limits) {
                Operation::Run(program) if *target == Target::Node => {
                    let output = node.run_keyless(program, cluster_time(&node.backend)).await;
                    keyless = Some(output.map_or_else(Returned::Failed, Returned::Output));
                    continue;
                }
                Operation::Run(program) if publisher.keeps_commit_order() => {
                    (target.request(program), Returned::Ordered)
                }
                Operation::Run(program) => {
                    (target.request(program), |answer| Returned::Output(answer.value))
                }
                plain => {
                    let read = if plain.is_write() { stored } else { found };
                    (register::Request::new(target.keys()[0].clone(), plain), read)
                }
            };
        requests.push((register::Request { place: place.clone(), ..built }, *command));
        readers.push(read);
    }
    let results = node.run_all(requests, admission, client).await.into_iter().zip(readers);
    let mut returned: Vec<Returned> =
        results.map(|(result, read)| result.map_or_else(Returned::Failed, read)).collect();
    if let Some((at, keyless)) = round.iter().position(|it| it.target == Target::Node).zip(keyless)
    {
        returned.insert(at, keyless);
    }
    returned
}

fn stored(_: Answer) -> Returned {
    Returned::Stored
}

fn found(answer: Answer) -> Returned {
    Returned::Value((answer.version != 0).then_some(answer.value))
}

/// The time for commands and scripts without a key.
pub(super) fn cluster_time(backend: &impl NodeApi) -> Time {
    let now = backend.cluster_time();
    Time { earliest: now, latest: now }
}
