//! Drives the broadcast core on a task of its own, so that no stream waits for subscribers.
//!
//! That core takes Redis messages and scripts to every node, and detects lost messages. Its calls share the streams
//! with replication, so a *window* bounds the weight of those that a node runs at a time.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use coterie_base::{Boot, Mono, NodeId};
use coterie_protocol::broadcast::frame::{Body, Counts, Verb};
use coterie_protocol::broadcast::{Asker, Broadcast, Effect, Input, WINDOW, frame, weight};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// The most inputs that are handled between two checks of the deadlines.
const BATCH_MAX: usize = 256;

/// The reply channel of a call. The ticket for the peers' answers also holds the call's share of the window.
type Ticket = (oneshot::Sender<Vec<Counts>>, Option<OwnedSemaphorePermit>);

/// Serves the calls of peers. A node without one gives empty answers.
pub(crate) trait Listener: Send + Sync {
    fn serve(&self, verb: Verb, args: &[Bytes]) -> Counts;

    /// Messages of this peer were lost.
    fn gap(&self, peer: NodeId);
}

#[derive(Clone)]
pub(crate) struct Bus(Arc<Shared>);

struct Shared {
    /// Bounded by each caller's window and backlog, since only the task acknowledges frames.
    inputs: mpsc::UnboundedSender<Input<Ticket>>,
    /// The other end of `inputs`, until `run` takes it.
    queue: Mutex<Option<mpsc::UnboundedReceiver<Input<Ticket>>>>,
    window: Arc<Semaphore>,
    listener: OnceLock<Box<dyn Listener>>,
}

impl Bus {
    pub(crate) fn new() -> Self {
        let (inputs, queue) = mpsc::unbounded_channel();
        Self(Arc::new(Shared {
            inputs,
            queue: Mutex::new(Some(queue)),
            window: Arc::new(Semaphore::new(WINDOW as usize)),
            listener: OnceLock::new(),
        }))
    }

    pub(crate) fn listen(&self, listener: Box<dyn Listener>) {
        assert!(self.0.listener.set(listener).is_ok(), "a bus has one listener");
    }

    pub(crate) fn input(&self, input: Input<Ticket>) {
        let _ = self.0.inputs.send(input);
    }

    /// Calls every node, and returns this one's answer last. `None` if this node is ending.
    pub(crate) async fn call(&self, verb: Verb, args: Vec<Bytes>) -> Option<Vec<Counts>> {
        let share = u32::try_from(weight(verb, &args)).unwrap_or(WINDOW).min(WINDOW);
        let permit = self.0.window.clone().acquire_many_owned(share).await.ok()?;
        let (sender, answers) = oneshot::channel();
        let others = (sender, Some(permit));
        let own = if verb == Verb::Publish {
            // The task delivers it, so that it cannot overtake what this node has received.
            let (sender, own) = oneshot::channel();
            self.input(Input::Publish { others, own: (sender, None), args });
            own.await.ok()?
        } else {
            // Queued first, so that a local subscriber's response cannot overtake it.
            self.input(Input::Call(others, verb, args.clone()));
            vec![self.serve(verb, &args)]
        };
        Some(answers.await.ok()?.into_iter().chain(own).collect())
    }

    pub(crate) async fn run(self, me: NodeId, send: impl Fn(NodeId, Bytes)) {
        let mut queue = self.0.queue.lock().await.take().expect("a bus runs once");
        let (mut core, start) =
            (Broadcast::<Ticket>::new(me, Boot(rand::random())), Instant::now());
        let answer = |asker: Asker<Ticket>, counts: Counts| match asker {
            Asker::Peer { hop, header } => send(hop, frame::encode(header, &Body::Answer(counts))),
            Asker::Own((caller, _)) => drop(caller.send(vec![counts])),
        };
        let mut inputs = Vec::new();
        loop {
            let (deadline, next) = (core.deadline(), queue.recv_many(&mut inputs, BATCH_MAX));
            if let Some(at) = deadline {
                let _ = timeout_at(start + Duration::from_micros(at.0), next).await;
            } else {
                next.await;
            }
            let now = Mono(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX));
            for effect in inputs.drain(..).chain([Input::Tick]).flat_map(|it| core.step(now, it)) {
                match effect {
                    Effect::Send(to, bytes) => send(to, bytes),
                    Effect::Gap(peer) => {
                        self.0.listener.get().into_iter().for_each(|it| it.gap(peer));
                    }
                    Effect::Serve(verb, args, asker) => {
                        let counts = self.serve(verb, &args);
                        if let Some(asker) = asker {
                            answer(asker, counts);
                        }
                    }
                    Effect::Confirm(asker) => answer(asker, Counts::new()),
                    Effect::Done((caller, _permit), answers) => drop(caller.send(answers)),
                }
            }
        }
    }

    fn serve(&self, verb: Verb, args: &[Bytes]) -> Counts {
        self.0.listener.get().map_or_default(|it| it.serve(verb, args))
    }
}
