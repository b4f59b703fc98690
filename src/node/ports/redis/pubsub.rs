//! The publish/subscribe commands, and the sharing of scripts. The bus takes them to every node.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use coterie_base::NodeId;
use coterie_base::metrics::Reason;
use coterie_base::sync::lock;
use coterie_protocol::broadcast::frame::{Counts, Verb};
use coterie_protocol::broadcast::publish;
use coterie_protocol::broadcast::publish::{Message, sum};
use coterie_redis::{
    Error, Glob, Protocol, Reply, check_channel, check_name, check_size, is, is_sentinel_channel,
    is_sentinel_event,
};
use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::hub::{Delivery, Hub, Kind, Via};
use super::node::{Cause, Failure, Node, unconfirmed};
use super::routing::{Routes, Routing};
use crate::peers::bus::Listener;
use crate::ports::admission::access::Grant;
use crate::ports::node::NodeApi;

/// The names that one node lists. They share a stream with replication.
const LIST_BYTES_MAX: usize = 4 << 20;
/// Asking whether the node is cut off locks the control core, so a "no" is kept for this long.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The subscriptions of one connection.
pub(super) struct Subscriptions<'a, B> {
    node: &'a Node<B>,
    /// Its ID in the hub and its signal, while it has subscriptions.
    joined: Option<(u64, Arc<Notify>)>,
    /// From its last subscription command. It is renewed before messages are written, so a revocation applies to them.
    grant: Grant,
    is_listening: bool,
    /// A hash of the client's IP address, if its library would lose sharded channels that move. They then stay on this
    /// node, which gets their messages too.
    pinned_host: Option<u32>,
}

/// Serves the bus, and disconnects the subscribers while the node is cut off.
pub(super) fn start<B: NodeApi>(node: &Arc<Node<B>>, stop: &CancellationToken) {
    node.bus.listen(Box::new(Arc::downgrade(node)));
    let node = node.clone();
    let watch = async move {
        loop {
            // Without subscribers there is nobody to disconnect, so the check sleeps until one arrives.
            if node.hub.counts().2 == 0 {
                node.hub.subscribed.notified().await;
            }
            tokio::time::sleep(CHECK_EVERY).await;
            if node.is_ready() && check_connected(&node).is_err() {
                disconnect_all(&node, "this node is cut off");
            }
        }
    };
    tokio::spawn(stop.clone().run_until_cancelled_owned(watch).boxed());
}

/// Tells the subscribers of sharded channels whenever slots may have left this node.
pub(super) fn follow_slots(hub: Arc<Hub>, mut routes: Routes, stop: &CancellationToken) {
    let follow = async move {
        let mut known = None::<Arc<Routing>>;
        while routes.0.changed().await.is_ok() {
            let (before, now) = (known.take(), routes.current());
            if now.as_ref().is_some_and(|now| before.is_none_or(|it| !it.moves_same_channels(now)))
            {
                hub.lock().note_new_routing();
            }
            known = now;
        }
    };
    tokio::spawn(stop.clone().run_until_cancelled_owned(follow).boxed());
}

pub(super) fn check_publish<B: NodeApi>(
    node: &Node<B>,
    grant: &Grant,
    args: &[Bytes],
) -> Result<(), Error> {
    grant.write(&args[1])?;
    check_channel(&args[1])?;
    check_size(args[2].len(), node.limits.value_bytes)?;
    check_connected(node).map_err(|failure| failure.error)
}

/// Sends messages in order, and returns how many subscriptions each has reached.
pub(super) async fn publish<B: NodeApi>(
    node: &Node<B>,
    messages: Vec<Message>,
) -> Vec<Result<usize, Failure>> {
    let mut results = Vec::new();
    for (count, args) in publish::calls(&messages) {
        match call(node, Verb::Publish, args).await {
            Ok(answers) => {
                // Redis Cluster counts only this node's subscribers, whose answer is the last.
                let own = node.routes.as_ref().map(|_| answers.len().saturating_sub(1));
                results.extend((0..count).map(|at| Ok(sum(&answers[own.unwrap_or(0)..], at))));
            }
            Err(failure) => results.extend(vec![Err(failure); count]),
        }
    }
    results
}

/// PUBSUB.
pub(super) async fn query<B: NodeApi>(
    node: &Node<B>,
    grant: &Grant,
    args: &[Bytes],
) -> Result<Reply, Failure> {
    check_connected(node)?;
    let (what, names) = (&args[1], &args[2..]);
    names.iter().try_for_each(|name| check_name(name))?;
    let channels = async |verb| {
        let channels = list(node, verb, names).await?;
        Ok(Reply::Array(Reply::bulks(channels.iter().filter(|it| grant.may_read(it)))))
    };
    let subscribers = async |verb| {
        names.iter().try_for_each(|name| grant.locate(name)).map_err(Error::from)?;
        call(node, verb, names.to_vec()).await
    };
    let answers = if is(what, "channels") && names.len() <= 1 {
        return channels(Verb::ListChannels).await;
    } else if is(what, "numpat") && names.is_empty() {
        return Ok(Reply::count(list(node, Verb::ListPatterns, names).await?.len()));
    } else if is(what, "shardchannels") && names.len() <= 1 {
        return channels(Verb::ListShardChannels).await;
    } else if is(what, "numsub") {
        subscribers(Verb::CountSubscribers).await?
    } else if is(what, "shardnumsub") {
        subscribers(Verb::CountShardSubscribers).await?
    } else {
        return Err(Error::subcommand(args).into());
    };
    let pair = |at: usize| [Reply::Bulk(names[at].clone()), Reply::count(sum(&answers, at))];
    Ok(Reply::Array((0..names.len()).flat_map(pair).collect()))
}

/// Loads a script on every node that answers. Without one, they forget all scripts.
pub(super) async fn share_script<B: NodeApi>(node: &Node<B>, source: Option<Bytes>) {
    if node.is_ready() {
        node.bus.call(Verb::Script, source.into_iter().collect()).await;
    }
}

impl<B: NodeApi> Listener for Weak<Node<B>> {
    fn serve(&self, verb: Verb, args: &[Bytes]) -> Counts {
        self.upgrade().map_or_else(Counts::new, |node| serve(&node, verb, args))
    }

    fn gap(&self, peer: NodeId) {
        if let Some(node) = self.upgrade() {
            let name = node.backend.view().and_then(|it| it.name_of(peer).map(ToString::to_string));
            let name = name.unwrap_or_else(|| peer.to_string());
            disconnect_all(&node, &format!("messages from {name} were lost"));
        }
    }
}

impl<'a, B: NodeApi> Subscriptions<'a, B> {
    pub(super) fn new(node: &'a Node<B>) -> Self {
        Self { node, joined: None, grant: Grant::default(), is_listening: false, pinned_host: None }
    }

    pub(super) fn set_pinned_host(&mut self, host: Option<u32>) {
        self.pinned_host = host;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.joined.is_none()
    }

    /// Whether it has a channel that is not Sentinel's.
    pub(super) fn is_listening(&self) -> bool {
        self.is_listening
    }

    /// SUBSCRIBE, its variants and their opposites. Returns the waiting messages, then the confirmations.
    pub(super) fn change(
        &mut self,
        command: &str,
        mut names: Vec<Bytes>,
        grant: &Grant,
        protocol: Protocol,
    ) -> Result<Bytes, Error> {
        let kind = match command {
            "psubscribe" | "punsubscribe" => Kind::Pattern,
            "ssubscribe" | "sunsubscribe" => Kind::Shard,
            _ => Kind::Channel,
        };
        let counted: &[Kind] = match kind {
            Kind::Channel | Kind::Pattern => &[Kind::Channel, Kind::Pattern],
            Kind::Shard => &[Kind::Shard],
        };
        let (node, adds) = (self.node, !command.ends_with("unsubscribe"));
        let mut out = BytesMut::new();
        if adds {
            names.iter().try_for_each(|name| check_subscribe(node, grant, kind, name))?;
            node.hub.lock().check_room(&names)?;
        }
        let mut hub = node.hub.lock();
        // Under the lock, so that `follow_slots` cannot miss a subscription to a slot that is leaving.
        if adds
            && kind == Kind::Shard
            && let Some(routing) = self.routing()
        {
            routing.check_channels(&names)?;
        }
        self.grant = grant.clone();
        let id = self.joined.get_or_insert_with(|| hub.join()).0;
        hub.set_pinned_host(id, self.pinned_host);
        if !hub.take(id, usize::MAX).is_some_and(|it| self.write(it, protocol, &mut out)) {
            // `take_pushes` closes the connection.
            hub.remove(id);
            return Ok(out.freeze());
        }
        let mut confirm = |name: Option<&Bytes>, count: usize| {
            let parts = vec![Reply::text(command), Reply::optional(name), Reply::count(count)];
            out.extend_from_slice(&Reply::Push(parts).encoded(protocol));
        };
        if names.is_empty() {
            names.extend(hub.names_of(id, kind).cloned());
        }
        for name in &names {
            if adds {
                hub.subscribe(id, kind, name);
            } else {
                hub.unsubscribe(id, kind, name);
            }
            confirm(Some(name), hub.subscriptions_of(id, counted));
        }
        if names.is_empty() {
            confirm(None, hub.subscriptions_of(id, counted));
        }
        self.is_listening = Kind::ALL.into_iter().any(|kind| {
            hub.names_of(id, kind).any(|name| kind == Kind::Shard || !is_sentinel_channel(name))
        });
        if hub.subscriptions_of(id, &Kind::ALL) == 0 {
            hub.remove(id);
            self.joined = None;
        }
        node.hub.subscribed.notify_one();
        Ok(out.freeze())
    }

    pub(super) fn next_bytes(&self) -> Option<usize> {
        self.joined.as_ref().and_then(|(id, _)| self.node.hub.lock().next_bytes(*id))
    }

    /// Appends the waiting messages that fit into `room`. Returns false if the connection must close.
    pub(super) fn take_pushes(
        &mut self,
        protocol: Protocol,
        out: &mut BytesMut,
        room: usize,
    ) -> bool {
        if self.joined.is_some() && self.node.routes.is_some() {
            self.end_moved(protocol, out);
        }
        let Some((id, _)) = &self.joined else { return true };
        let taken = self.node.hub.lock().take(*id, room);
        let goes_on = taken.is_some_and(|it| it.is_empty() || self.write(it, protocol, out));
        if !goes_on {
            self.node.hub.lock().remove(*id);
        }
        goes_on
    }

    /// Waits until `take_pushes` has news. Cancel-safe.
    pub(super) async fn pushed(&self) {
        match &self.joined {
            Some((_, wake)) => wake.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Only on the cluster-mode listener, and if its channels follow their slots.
    fn routing(&self) -> Option<Arc<Routing>> {
        self.node.routes.as_ref().filter(|_| self.pinned_host.is_none())?.current()
    }

    /// Ends the subscriptions whose slots have left. Clients then subscribe at the new master, and
    /// would otherwise get each message from both nodes.
    fn end_moved(&mut self, protocol: Protocol, out: &mut BytesMut) {
        let Some((id, _)) = self.joined else { return };
        let mut hub = self.node.hub.lock();
        let Some(routing) = hub.take_new_routing(id).then(|| self.routing()).flatten() else {
            return;
        };
        let moved = hub.names_of(id, Kind::Shard).filter(|name| routing.has_moved(name));
        let (moved, grant): (Vec<Bytes>, _) = (moved.cloned().collect(), self.grant.clone());
        drop(hub);
        if !moved.is_empty()
            && let Ok(pushes) = self.change("sunsubscribe", moved, &grant, protocol)
        {
            out.extend_from_slice(&pushes);
        }
    }

    /// Returns false if the user has lost the role for one of the messages.
    fn write(&self, messages: Vec<Delivery>, protocol: Protocol, out: &mut BytesMut) -> bool {
        let Ok(grant) = self.grant.renew() else { return false };
        for (via, message) in messages {
            let (kind, pattern) = match via {
                Via::Channel => ("message", None),
                Via::Pattern(pattern) => ("pmessage", Some(pattern)),
                Via::Shard => ("smessage", None),
            };
            // A pattern such as `*` needs no role, so it only skips what the user may not read. Any other subscription
            // was checked, so the role has been revoked since.
            if grant.may_read(&message[0]) {
                let parts =
                    [Bytes::from(kind)].into_iter().chain(pattern).chain(message).map(Reply::Bulk);
                out.extend_from_slice(&Reply::Push(parts.collect()).encoded(protocol));
            } else if !pattern.is_some_and(|it| is_sentinel_channel(&it)) {
                return false;
            }
        }
        true
    }
}

impl<B> Drop for Subscriptions<'_, B> {
    fn drop(&mut self) {
        if let Some((id, _)) = &self.joined {
            self.node.hub.lock().remove(*id);
        }
    }
}

/// This node's answer to a call.
fn serve<B>(node: &Node<B>, verb: Verb, args: &[Bytes]) -> Counts {
    let (hub, mut counts) = (&node.hub, Counts::new());
    let kind = match verb {
        Verb::ListPatterns => Kind::Pattern,
        Verb::CountShardSubscribers | Verb::ListShardChannels => Kind::Shard,
        Verb::Publish | Verb::CountSubscribers | Verb::ListChannels | Verb::Script => Kind::Channel,
    };
    match (verb, args.first()) {
        (Verb::Publish, _) => {
            for message in publish::messages(args) {
                counts.push((Bytes::new(), hub.lock().publish_in_order(&message)));
            }
        }
        (Verb::CountSubscribers | Verb::CountShardSubscribers, _) => {
            counts
                .extend(args.iter().map(|it| (Bytes::new(), hub.lock().subscribers_of(kind, it))));
        }
        (Verb::ListChannels | Verb::ListPatterns | Verb::ListShardChannels, pattern) => {
            counts.extend(hub.lock().names(kind).map(|name| (name.clone(), 1)));
            if let Some(Ok(glob)) = pattern.map(|it| Glob::new(it)) {
                counts.retain(|it| glob.matches(&it.0));
            }
            if counts.iter().map(|it| it.0.len()).sum::<usize>() > LIST_BYTES_MAX {
                // A count of zero tells `list` that there are too many names.
                counts = vec![(Bytes::new(), 0)];
            }
        }
        (Verb::Script, Some(source)) => drop(node.scripts.load(source)),
        (Verb::Script, None) => node.scripts.flush(),
    }
    counts
}

/// Sentinel's clients need no role. Their patterns, such as `*`, match only what the user may read.
fn check_subscribe<B: NodeApi>(
    node: &Node<B>,
    grant: &Grant,
    kind: Kind,
    name: &[u8],
) -> Result<(), Error> {
    check_name(name)?;
    if ["__keyspace@", "__keyevent@", "__keyspace*", "__keyevent*", "__key*"]
        .iter()
        .any(|it| name.starts_with(it.as_bytes()))
    {
        return Err(Error::refusal("keyspace notifications are not supported by Coterie")
            .because(Reason::Unsupported));
    }
    match kind {
        Kind::Channel if is_sentinel_event(name) => return Ok(()),
        Kind::Pattern if is_sentinel_channel(name) => return Ok(()),
        Kind::Channel | Kind::Shard => grant.read(name)?,
        Kind::Pattern => grant.scan(&Glob::new(name)?.prefix())?,
    }
    check_connected(node).map_err(|failure| failure.error)
}

fn check_connected<B: NodeApi>(node: &Node<B>) -> Result<(), Failure> {
    if lock(&node.hub.connected_at).is_none_or(|at| at.elapsed() >= CHECK_EVERY) {
        node.check_ready()?;
        if node.is_cut_off() {
            return Err(node.in_mode(Failure::unchanged(Cause::CutOff, "this node is cut off")));
        }
        *lock(&node.hub.connected_at) = Some(Instant::now());
    }
    Ok(())
}

/// A closed connection is how a Redis client learns that it may have missed messages.
fn disconnect_all<B>(node: &Node<B>, why: &str) {
    let subscribers =
        node.hub.lock().remove_all(|kind, name| kind == Kind::Shard || !is_sentinel_event(name));
    if subscribers > 0 {
        tracing::warn!(subscribers, "disconnected the Redis subscribers: {why}");
    }
}

/// Calls every node, and fails unless half of them respond.
async fn call<B: NodeApi>(
    node: &Node<B>,
    verb: Verb,
    args: Vec<Bytes>,
) -> Result<Vec<Counts>, Failure> {
    // Cluster-mode clients add up the counts of all masters, so each gives only its own.
    if node.routes.is_some() && verb != Verb::Publish {
        return Ok(vec![serve(node, verb, &args)]);
    }
    let members = node.backend.view().map_or(1, |view| view.members().len());
    let answers = node.bus.call(verb, args.clone()).await.unwrap_or_default();
    if publish::is_confirmed(&answers, members) {
        return Ok(answers);
    }
    // A message is never sent again. A node that answers a later call has seen it, or its gap.
    let (began, publishes) = (Instant::now(), verb == Verb::Publish);
    let (verb, args) = if publishes { (Verb::CountSubscribers, Vec::new()) } else { (verb, args) };
    while began.elapsed() < node.timeout && check_connected(node).is_ok() {
        tokio::time::sleep(CHECK_EVERY).await;
        let later = node.bus.call(verb, args.clone()).await.unwrap_or_default();
        if publish::is_confirmed(&later, members) {
            return Ok(if publishes { answers } else { later });
        }
    }
    Err(if publishes {
        unconfirmed()
    } else {
        Failure::unchanged(Cause::Unavailable, "most nodes did not answer")
    })
}

/// The distinct names of all nodes. A node that has too many answers with a count of zero.
async fn list<B: NodeApi>(
    node: &Node<B>,
    verb: Verb,
    args: &[Bytes],
) -> Result<BTreeSet<Bytes>, Failure> {
    let all = call(node, verb, args.to_vec()).await?.into_iter().flatten();
    let names: Option<BTreeSet<Bytes>> =
        all.map(|(name, count)| (count > 0).then_some(name)).collect();
    names.ok_or_else(|| Error::refusal("a node has too many subscriptions to list them").into())
}
