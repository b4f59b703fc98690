//! Calls from one node to all others, for publish/subscribe. Nothing is stored or sent again.
//!
//! - A node serves each caller's calls at most once, and in order.
//! - Every frame counts what its caller has published, so a receiver sees a gap. Peers are probed
//!   until they acknowledge the last call, so that its loss shows too, unless the caller dies.
//! - A peer that misses a deadline is *late*. No call waits for it until it answers in time again.
//! - A peer without a link, or with a silent one, is reached through another.
//! - Messages are delivered in [causal order](causal). Other calls do not wait for them.
//!
//! A *boot* is a random number that identifies one process. A call's *position* is the total `weight` of its process's
//! calls so far, so the difference of two positions estimates a backlog in bytes.

mod causal;
pub mod frame;
pub mod publish;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use coterie_base::{Boot, Mono, NodeId, SmallMap};

use self::causal::{CallId, Cause, Frontier, HoldQueue};
use self::frame::{Body, Counts, Header, Verb};

/// The weight of the calls that a node runs at a time. Replication shares their streams.
pub const WINDOW: u32 = 1 << 20;
/// A late peer still gets this much, so that a short pause loses nothing.
const BACKLOG_MAX: u64 = 4 << 20;
/// The deadline of a call, and the time between probes. It covers a round trip between continents.
const WAIT_MICROS: u64 = 500_000;
/// A peer without a link may be dead, so it gets only this many probes after the last call.
const PROBES_MAX: u32 = 20;
/// The unanswered probes after which a link is bypassed. A relayed frame can overtake the backlog and
/// cause a gap, so a short pause must not suffice.
const DIRECT_PROBES_MAX: usize = 6;
/// The processes that are remembered for each peer. Frames of an earlier one may still be under way.
const BOOTS_MAX: usize = 4;

pub enum Input<T> {
    /// Calls the other nodes, with any verb but `Publish`.
    Call(T, Verb, Vec<Bytes>),
    /// Publishes on all nodes, this one included, in causal order.
    Publish {
        /// Waits for the other nodes.
        others: T,
        /// Waits for this node.
        own: T,
        args: Vec<Bytes>,
    },
    Frame(NodeId, Bytes),
    /// A peer has a new stream, and may have restarted.
    Connected(NodeId),
    /// Whether a peer can be reached directly.
    Link(NodeId, bool),
    Members(Vec<NodeId>),
    Tick,
}

/// To be carried out in order.
pub enum Effect<T> {
    Send(NodeId, Bytes),
    /// Messages of this peer were lost.
    Gap(NodeId),
    /// Serve a call, and give the answer to whoever still waits for it.
    Serve(Verb, Vec<Bytes>, Option<Asker<T>>),
    /// Confirm a call that is being held, without counts. Its caller would otherwise report a failure.
    Confirm(Asker<T>),
    Done(T, Vec<Counts>),
}

/// Who gets this node's answer to a call.
pub enum Asker<T> {
    /// The answer goes to `hop`, with this header.
    Peer {
        hop: NodeId,
        header: Header,
    },
    Own(T),
}

/// One node's state, as caller and as receiver. `T` identifies whoever waits for a call.
pub struct Broadcast<T> {
    /// The header of the last call, addressed to this node.
    last: Header,
    peers: SmallMap<NodeId, Peer>,
    links: BTreeSet<NodeId>,
    /// By position.
    calls: BTreeMap<u64, PendingBroadcast<T>>,
    probe_at: Option<Mono>,
    probes_left: u32,
    frontier: Frontier,
    /// Messages and gaps.
    held: HoldQueue<Effect<T>>,
    effects: Vec<Effect<T>>,
}

#[derive(Default)]
pub struct Peer {
    is_late: bool,
    acked: u64,
    /// Its probes while late, since it last connected or answered directly. Selects the link to use.
    detour: usize,
    /// The newest header from each of its processes.
    seen: Vec<Header>,
}

struct PendingBroadcast<T> {
    ticket: T,
    deadline: Mono,
    awaited: Vec<NodeId>,
    answers: Vec<Counts>,
}

/// About the bytes that a call and its answer take.
pub fn weight(verb: Verb, args: &[Bytes]) -> u64 {
    let is_list = matches!(verb, Verb::ListChannels | Verb::ListPatterns | Verb::ListShardChannels);
    let base = if is_list { WINDOW / 4 } else { 128 };
    u64::from(base) + args.iter().map(|arg| arg.len() as u64 + 4).sum::<u64>()
}

impl<T> Broadcast<T> {
    pub fn new(me: NodeId, boot: Boot) -> Self {
        let last =
            Header { caller: me, callee: me, boot, position: 0, published: 0, sent: Mono(0) };
        Self {
            last,
            peers: SmallMap::new(),
            links: BTreeSet::new(),
            calls: BTreeMap::new(),
            probe_at: None,
            probes_left: 0,
            frontier: Frontier::default(),
            held: HoldQueue::new(),
            effects: Vec::new(),
        }
    }

    /// When it needs the next tick.
    pub fn deadline(&self) -> Option<Mono> {
        let first_call = self.calls.values().next().map(|call| call.deadline);
        [first_call, self.probe_at, self.held.deadline()].into_iter().flatten().min()
    }

    pub fn step(&mut self, now: Mono, input: Input<T>) -> Vec<Effect<T>> {
        match input {
            Input::Call(ticket, verb, args) => self.call(now, ticket, verb, args, Vec::new()),
            Input::Publish { others, own, args } => {
                let causes = self.frontier.take(now);
                self.call(now, others, Verb::Publish, args.clone(), causes.clone());
                self.hold(now, call_id(self.last), &causes, args, Asker::Own(own));
            }
            Input::Frame(hop, bytes) => self.receive(now, hop, bytes),
            // Probe at once. A restarted peer then learns of its gap before it has subscribers to be affected.
            Input::Connected(callee) if self.last.position > 0 => {
                self.peers.entry(callee).and_modify(|peer| peer.detour = 0);
                let probe = frame::encode(Header { callee, sent: now, ..self.last }, &Body::Probe);
                self.effects.push(Effect::Send(callee, probe));
            }
            Input::Connected(_) => {}
            Input::Link(id, is_up) => {
                if !is_up {
                    self.links.remove(&id);
                } else if self.links.insert(id) {
                    self.peers.entry(id).or_default().is_late = false;
                    self.start_probing(now);
                }
            }
            Input::Members(ids) => {
                self.peers.retain(|id, _| ids.contains(id) || self.links.contains(id));
                for id in ids.into_iter().filter(|id| *id != self.last.caller) {
                    self.peers.entry(id).or_default();
                }
            }
            Input::Tick => {
                self.confirm_overdue(now);
                self.tick(now);
            }
        }
        while let Some(effect) = self.held.pop(now) {
            self.effects.push(effect);
        }
        std::mem::take(&mut self.effects)
    }

    fn call(&mut self, now: Mono, ticket: T, verb: Verb, args: Vec<Bytes>, causes: Vec<Cause>) {
        // A late peer that is further behind than this is skipped, which bounds its queue. It sees a gap later.
        let oldest = self.last.position.saturating_sub(BACKLOG_MAX);
        self.last.position += weight(verb, &args);
        self.last.published += u64::from(verb == Verb::Publish);
        let body = Body::Call(verb, args, causes);
        let mut awaited = Vec::new();
        for (&callee, peer) in self.peers.iter().filter(|(_, it)| !it.is_late || it.acked >= oldest)
        {
            let Some(hop) = peer.hop(callee, &self.links) else { continue };
            let header = Header { callee, sent: now, ..self.last };
            self.effects.push(Effect::Send(hop, frame::encode(header, &body)));
            awaited.extend((!peer.is_late).then_some(callee));
        }
        let (deadline, answers) = (now.after_micros(WAIT_MICROS), Vec::new());
        self.wait_or_end(
            self.last.position,
            PendingBroadcast { ticket, deadline, awaited, answers },
        );
        self.start_probing(now);
    }

    fn wait_or_end(&mut self, position: u64, call: PendingBroadcast<T>) {
        if call.awaited.is_empty() {
            self.effects.push(Effect::Done(call.ticket, call.answers));
        } else {
            self.calls.insert(position, call);
        }
    }

    fn receive(&mut self, now: Mono, hop: NodeId, bytes: Bytes) {
        // An unreadable frame counts as lost.
        let Ok((header, body)) = frame::decode(bytes.clone()) else { return };
        let is_answer = matches!(body, Body::Answer(_) | Body::ProbeAnswer);
        let to = if is_answer { header.caller } else { header.callee };
        if to != self.last.caller {
            self.effects.extend(self.links.contains(&to).then_some(Effect::Send(to, bytes)));
        } else if !is_answer {
            self.serve(now, hop, header, body);
        } else if header.boot == self.last.boot
            && let Some(peer) = self.peers.get_mut(&header.callee)
        {
            peer.acked = peer.acked.max(header.position);
            // An answer repeats the time at which its call or probe was sent. Only a timely one ends the peer's
            // lateness.
            peer.is_late &= now.micros_since(header.sent) >= WAIT_MICROS;
            if hop == header.callee {
                peer.detour = 0;
            }
            if let Body::Answer(counts) = body
                && let Some(mut call) = self.calls.remove(&header.position)
            {
                call.answers.extend(call.awaited.contains(&header.callee).then_some(counts));
                call.awaited.retain(|id| *id != header.callee);
                self.wait_or_end(header.position, call);
            }
        }
    }

    fn serve(&mut self, now: Mono, hop: NodeId, header: Header, body: Body) {
        let seen = &mut self.peers.entry(header.caller).or_default().seen;
        let before = seen.iter().find(|it| it.boot == header.boot);
        let (position, published) = before.map_or((0, 0), |it| (it.position, it.published));
        // A duplicated or overtaken call is not served, so each is served at most once, and in order.
        let is_new = header.position > position;
        if is_new {
            seen.retain(|it| it.boot != header.boot);
            seen.insert(0, header);
            seen.truncate(BOOTS_MAX);
        }
        // The gap joins the queue of messages, so it is reported in order, and ends the waits for the lost calls.
        let carried = u64::from(matches!(body, Body::Call(Verb::Publish, ..)));
        if header.published.saturating_sub(published) > carried {
            let lost = CallId { boot: header.boot, published: header.published - carried };
            self.held.push(now, lost, &[], 0, Effect::Gap(header.caller));
        }
        let asker = Asker::Peer { hop, header };
        match body {
            Body::Call(Verb::Publish, args, causes) if is_new => {
                self.frontier.note(now, call_id(header), &causes);
                self.hold(now, call_id(header), &causes, args, asker);
            }
            Body::Call(verb, args, _) if is_new => {
                self.effects.push(Effect::Serve(verb, args, Some(asker)));
            }
            _ => self.effects.push(Effect::Send(hop, frame::encode(header, &Body::ProbeAnswer))),
        }
    }

    fn hold(
        &mut self,
        now: Mono,
        call: CallId,
        causes: &[Cause],
        args: Vec<Bytes>,
        asker: Asker<T>,
    ) {
        let bytes = weight(Verb::Publish, &args);
        let serve = Effect::Serve(Verb::Publish, args, Some(asker));
        self.held.push(now, call, causes, bytes, serve);
    }

    fn confirm_overdue(&mut self, now: Mono) {
        for effect in self.held.tick(now) {
            if let Effect::Serve(_, _, asker) = effect {
                self.effects.extend(asker.take().map(Effect::Confirm));
            }
        }
    }

    fn start_probing(&mut self, now: Mono) {
        self.probes_left = PROBES_MAX;
        self.probe_at.get_or_insert(now.after_micros(WAIT_MICROS));
    }

    fn tick(&mut self, now: Mono) {
        while let Some(first) = self.calls.first_entry().filter(|it| it.get().deadline <= now) {
            let call = first.remove();
            self.peers.iter_mut().for_each(|(id, peer)| peer.is_late |= call.awaited.contains(id));
            self.effects.push(Effect::Done(call.ticket, call.answers));
            self.probe_at.get_or_insert(now);
        }
        if self.probe_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        for (&callee, peer) in &mut self.peers {
            let is_behind = peer.is_late || peer.acked < self.last.position;
            if is_behind && (self.probes_left > 0 || self.links.contains(&callee)) {
                peer.detour += usize::from(peer.is_late);
                let Some(hop) = peer.hop(callee, &self.links) else { continue };
                let probe = frame::encode(Header { callee, sent: now, ..self.last }, &Body::Probe);
                self.effects.push(Effect::Send(hop, probe));
                self.probe_at = Some(now.after_micros(WAIT_MICROS));
            }
        }
        self.probes_left = self.probes_left.saturating_sub(1);
    }
}

impl Peer {
    /// The peer's own link, or another one if that is down or silent. Each unanswered probe then tries the next.
    fn hop(&self, id: NodeId, links: &BTreeSet<NodeId>) -> Option<NodeId> {
        let direct = links.get(&id).filter(|_| self.detour < DIRECT_PROBES_MAX);
        direct.or_else(|| links.iter().nth(self.detour.checked_rem(links.len())?)).copied()
    }
}

/// The last publish call that a header counts.
fn call_id(header: Header) -> CallId {
    CallId { boot: header.boot, published: header.published }
}

#[cfg(test)]
mod causal_tests;
#[cfg(test)]
mod tests;
