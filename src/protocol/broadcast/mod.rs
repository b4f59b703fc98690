//! Calls from one node to all others, for publish/subscribe. Nothing is stored or sent again.
//!
//! - A node serves each caller's calls at most once, and in order.
//! - Every frame counts what its caller has published, so a receiver sees a gap. Peers are probed
//!   until they acknowledge the last call, so that its loss shows too, unless the caller dies.
//! - A peer that misses a deadline is *late*. No call waits for it until it answers in time again.
//! - A peer without a link, or with a silent one, is reached through another.

pub(crate) mod frame;
pub(crate) mod publish;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::frame::{Body, Counts, Header, Verb};
use crate::types::{Boot, Mono, NodeId};

/// The weight of the calls that a node runs at a time. Replication shares their streams.
pub(crate) const WINDOW: u32 = 1 << 20;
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

pub(crate) enum Input<T> {
    Call(T, Verb, Vec<Bytes>),
    Frame(NodeId, Bytes),
    /// A peer has a new stream, and may have restarted.
    Connected(NodeId),
    /// Whether a peer can be reached directly.
    Link(NodeId, bool),
    Members(Vec<NodeId>),
    Tick,
}

/// To be carried out in order.
pub(crate) enum Effect<T> {
    Send(NodeId, Bytes),
    /// Messages of this peer were lost.
    Gap(NodeId),
    /// Serve a call, and send the answer with this header to `hop`.
    Serve {
        verb: Verb,
        args: Vec<Bytes>,
        hop: NodeId,
        header: Header,
    },
    Done(T, Vec<Counts>),
}

/// `T` stands for whoever waits for a call.
pub(crate) struct Broadcast<T> {
    /// The header of the last call, addressed to this node.
    last: Header,
    peers: BTreeMap<NodeId, Peer>,
    links: BTreeSet<NodeId>,
    /// By position.
    calls: BTreeMap<u64, Call<T>>,
    probe_at: Option<Mono>,
    probes_left: u32,
    effects: Vec<Effect<T>>,
}

#[derive(Default)]
struct Peer {
    is_late: bool,
    acked: u64,
    /// Its probes while late, since it last connected or answered directly. Selects the link to use.
    detour: usize,
    /// The newest header from each of its processes.
    seen: Vec<Header>,
}

struct Call<T> {
    ticket: T,
    deadline: Mono,
    awaited: Vec<NodeId>,
    answers: Vec<Counts>,
}

/// About the bytes that a call and its answer take.
pub(crate) fn weight(verb: Verb, args: &[Bytes]) -> u64 {
    let is_list = matches!(verb, Verb::ListChannels | Verb::ListPatterns);
    let base = if is_list { WINDOW / 4 } else { 128 };
    u64::from(base) + args.iter().map(|arg| arg.len() as u64 + 4).sum::<u64>()
}

impl<T> Broadcast<T> {
    pub(crate) fn new(me: NodeId, boot: Boot) -> Self {
        let last =
            Header { caller: me, callee: me, boot, position: 0, published: 0, sent: Mono(0) };
        let (peers, links, calls, effects) = Default::default();
        Self { last, peers, links, calls, probe_at: None, probes_left: 0, effects }
    }

    /// When it needs the next tick.
    pub(crate) fn deadline(&self) -> Option<Mono> {
        self.calls.values().take(1).map(|call| call.deadline).chain(self.probe_at).min()
    }

    pub(crate) fn step(&mut self, now: Mono, input: Input<T>) -> Vec<Effect<T>> {
        match input {
            Input::Call(ticket, verb, args) => self.call(now, ticket, verb, args),
            Input::Frame(hop, bytes) => self.receive(now, hop, bytes),
            // A new process then sees its gap before it has subscribers.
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
            Input::Tick => self.tick(now),
        }
        std::mem::take(&mut self.effects)
    }

    fn call(&mut self, now: Mono, ticket: T, verb: Verb, args: Vec<Bytes>) {
        let oldest = self.last.position.saturating_sub(BACKLOG_MAX);
        self.last.position += weight(verb, &args);
        self.last.published += u64::from(verb == Verb::Publish);
        let (body, mut awaited) = (Body::Call(verb, args), Vec::new());
        for (&callee, peer) in self.peers.iter().filter(|(_, it)| !it.is_late || it.acked >= oldest)
        {
            let Some(hop) = peer.hop(callee, &self.links) else { continue };
            let header = Header { callee, sent: now, ..self.last };
            self.effects.push(Effect::Send(hop, frame::encode(header, &body)));
            awaited.extend((!peer.is_late).then_some(callee));
        }
        let (deadline, answers) = (now.after_micros(WAIT_MICROS), Vec::new());
        self.wait_or_end(self.last.position, Call { ticket, deadline, awaited, answers });
        self.start_probing(now);
    }

    fn wait_or_end(&mut self, position: u64, call: Call<T>) {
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
            self.serve(hop, header, body);
        } else if header.boot == self.last.boot
            && let Some(peer) = self.peers.get_mut(&header.callee)
        {
            peer.acked = peer.acked.max(header.position);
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

    fn serve(&mut self, hop: NodeId, header: Header, body: Body) {
        let seen = &mut self.peers.entry(header.caller).or_default().seen;
        let before = seen.iter().find(|it| it.boot == header.boot);
        let (position, published) = before.map_or((0, 0), |it| (it.position, it.published));
        let is_new = header.position > position;
        if is_new {
            seen.retain(|it| it.boot != header.boot);
            seen.insert(0, header);
            seen.truncate(BOOTS_MAX);
        }
        let carried = u64::from(matches!(body, Body::Call(Verb::Publish, _)));
        if header.published.saturating_sub(published) > carried {
            self.effects.push(Effect::Gap(header.caller));
        }
        self.effects.push(match body {
            Body::Call(verb, args) if is_new => Effect::Serve { verb, args, hop, header },
            _ => Effect::Send(hop, frame::encode(header, &Body::ProbeAnswer)),
        });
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
    fn hop(&self, id: NodeId, links: &BTreeSet<NodeId>) -> Option<NodeId> {
        let direct = links.get(&id).filter(|_| self.detour < DIRECT_PROBES_MAX);
        direct.or_else(|| links.iter().nth(self.detour.checked_rem(links.len())?)).copied()
    }
}

#[cfg(test)]
mod tests;
