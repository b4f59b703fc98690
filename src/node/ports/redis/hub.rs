//! This node's subscribers, and the messages that wait for them.
//!
//! A subscriber never skips a message. It is removed instead, and its connection then closes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use bytes::Bytes;
use coterie_base::SmallSet;
use coterie_base::metrics::Limit;
use coterie_base::sync::lock;
use coterie_protocol::broadcast::publish;
use coterie_protocol::broadcast::publish::{Content, LastPositions};
use coterie_redis::{Error, Glob};
use tokio::sync::Notify;

use super::awaited::HOSTS_MAX;
use crate::ports::admission::memory::{Pool, Standing};

/// How far a subscriber may fall behind. Redis has the same default.
const BEHIND_BYTES_MAX: usize = 32 << 20;
/// What a subscription takes besides its name, and a queued message besides its text.
const SUBSCRIPTION_BYTES: usize = 384;
const DELIVERY_BYTES: usize = 128;

pub(super) struct Hub {
    state: Mutex<Registry>,
    pub(super) subscribed: Notify,
    /// When the node was last found not to be cut off.
    pub(super) connected_at: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Channel,
    Pattern,
    /// A sharded channel. No pattern matches it, and a channel of the same name is another one.
    Shard,
}

pub(super) struct Registry {
    /// By kind.
    topics: [BTreeMap<Bytes, Topic>; 3],
    subscribers: BTreeMap<u64, Subscriber>,
    last_id: u64,
    /// The limit of the queued messages. Subscriptions stay for long, and get half of it.
    bytes_max: usize,
    subscription_bytes: usize,
    /// The text of a message counts once, however many wait for it.
    queued_bytes: usize,
    /// For both. A message cannot wait for the pool, so their own limits bound it.
    charge: Standing,
    /// The latest message of each key and connection, to detect one that arrives out of order.
    positions: LastPositions,
}

struct Topic {
    glob: Option<Glob>,
    subscribers: BTreeSet<u64>,
}

#[derive(Default)]
struct Subscriber {
    /// By kind.
    names: [BTreeSet<Bytes>; 3],
    queue: VecDeque<(Via, Arc<Message>)>,
    behind_bytes: usize,
    /// Whether the slots of its sharded channels may have moved.
    has_new_routing: bool,
    /// A hash of the client's IP address, if its library would lose sharded channels that move. They then stay on this
    /// node even if their slots leave.
    pinned_host: Option<u32>,
    wake: Arc<Notify>,
}

/// A channel and a payload.
type Message = [Bytes; 2];
pub(super) type Delivery = (Via, Message);

/// The subscription that a message has matched.
pub(super) enum Via {
    Channel,
    Pattern(Bytes),
    Shard,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

impl Hub {
    pub(super) fn new(pool: &Arc<Pool>) -> Self {
        let state = Mutex::new(Registry::new(pool));
        Self { state, subscribed: Notify::new(), connected_at: Mutex::default() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Registry> {
        lock(&self.state)
    }

    /// The numbers of channels, patterns and subscribers.
    pub(super) fn counts(&self) -> (usize, usize, usize) {
        let Registry { topics: [channels, patterns, _], subscribers, .. } = &*self.lock();
        (channels.len(), patterns.len(), subscribers.len())
    }
}

impl Registry {
    fn new(pool: &Arc<Pool>) -> Self {
        Self {
            topics: Default::default(),
            subscribers: BTreeMap::new(),
            last_id: 0,
            bytes_max: pool.size() / 2,
            subscription_bytes: 0,
            queued_bytes: 0,
            charge: Standing::new(pool, 0),
            positions: LastPositions::default(),
        }
    }

    /// Adds a subscriber. It is woken when its queue stops being empty, and when it is removed.
    pub(super) fn join(&mut self) -> (u64, Arc<Notify>) {
        self.last_id += 1;
        (self.last_id, self.subscribers.entry(self.last_id).or_default().wake.clone())
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.take(id, usize::MAX);
        for kind in Kind::ALL {
            let names: Vec<Bytes> = self.names_of(id, kind).cloned().collect();
            names.iter().for_each(|name| self.unsubscribe(id, kind, name));
        }
        if let Some(subscriber) = self.subscribers.remove(&id) {
            subscriber.wake.notify_one();
        }
    }

    /// Removes everybody who has subscribed to such a name, and returns their number.
    pub(super) fn remove_all(&mut self, is_affected: impl Fn(Kind, &Bytes) -> bool) -> usize {
        let mut ids = BTreeSet::<u64>::new();
        for kind in Kind::ALL {
            let topics = self.topics[kind as usize].iter().filter(|it| is_affected(kind, it.0));
            ids.extend(topics.flat_map(|it| &it.1.subscribers));
        }
        ids.iter().for_each(|id| self.remove(*id));
        ids.len()
    }

    /// Wakes the subscribers of sharded channels, so that they check the slots of those.
    pub(super) fn note_new_routing(&mut self) {
        let all = self.subscribers.values_mut();
        for subscriber in all.filter(|it| !it.names[Kind::Shard as usize].is_empty()) {
            subscriber.has_new_routing = true;
            subscriber.wake.notify_one();
        }
    }

    /// True once after each [`Self::note_new_routing`].
    pub(super) fn take_new_routing(&mut self, id: u64) -> bool {
        self.subscribers.get_mut(&id).is_some_and(|it| std::mem::take(&mut it.has_new_routing))
    }

    pub(super) fn set_pinned_host(&mut self, id: u64, host: Option<u32>) {
        if let Some(subscriber) = self.subscribers.get_mut(&id) {
            subscriber.pinned_host = host;
        }
    }

    /// The distinct hosts whose sharded channels stay on this node, in order.
    pub(super) fn pinned_hosts(&self) -> Vec<u32> {
        let all = self.subscribers.values().filter(|it| !it.names[Kind::Shard as usize].is_empty());
        let hosts: SmallSet<u32> = all.filter_map(|it| it.pinned_host).collect();
        hosts.into_iter().take(HOSTS_MAX).collect()
    }

    pub(super) fn check_room(&self, names: &[Bytes]) -> Result<(), Error> {
        if self.subscription_bytes + names.iter().map(cost).sum::<usize>() > self.bytes_max / 2 {
            return Err(Error::refusal(
                "this node has too many subscriptions; nothing was changed",
            ));
        }
        Ok(())
    }

    pub(super) fn subscribe(&mut self, id: u64, kind: Kind, name: &[u8]) {
        let (name, subscriber) = (Bytes::copy_from_slice(name), self.subscribers.get_mut(&id));
        if subscriber.is_some_and(|it| it.names[kind as usize].insert(name.clone())) {
            self.subscription_bytes += cost(&name);
            let topic = self.topics[kind as usize].entry(name).or_insert_with_key(|name| Topic {
                glob: if kind == Kind::Pattern { Glob::new(name).ok() } else { None },
                subscribers: BTreeSet::new(),
            });
            topic.subscribers.insert(id);
            self.update_charge();
        }
    }

    pub(super) fn unsubscribe(&mut self, id: u64, kind: Kind, name: &Bytes) {
        let topics = &mut self.topics[kind as usize];
        if self.subscribers.get_mut(&id).is_some_and(|it| it.names[kind as usize].remove(name))
            && let Some(topic) = topics.get_mut(name)
        {
            self.subscription_bytes -= cost(name);
            topic.subscribers.remove(&id);
            if topic.subscribers.is_empty() {
                topics.remove(name);
            }
            self.update_charge();
        }
    }

    pub(super) fn names(&self, kind: Kind) -> impl Iterator<Item = &Bytes> {
        self.topics[kind as usize].keys()
    }

    pub(super) fn names_of(&self, id: u64, kind: Kind) -> impl Iterator<Item = &Bytes> {
        self.subscribers.get(&id).into_iter().flat_map(move |it| &it.names[kind as usize])
    }

    pub(super) fn subscriptions_of(&self, id: u64, kinds: &[Kind]) -> usize {
        let Some(subscriber) = self.subscribers.get(&id) else { return 0 };
        kinds.iter().map(|kind| subscriber.names[*kind as usize].len()).sum()
    }

    pub(super) fn subscribers_of(&self, kind: Kind, channel: &[u8]) -> usize {
        self.topics[kind as usize].get(channel).map_or(0, |it| it.subscribers.len())
    }

    /// Like [`Self::publish`]. If a later message of its key or connection has overtaken it,
    /// its subscribers are removed instead, because they would take it for the newest.
    pub(super) fn publish_in_order(&mut self, message: &publish::Message) -> usize {
        let publish::Message { content, sent, committed } = message;
        if !self.subscribers.is_empty()
            && [sent, committed].map(|it| self.positions.is_overtaken(*it)).contains(&true)
        {
            let ids = matching(&self.topics, content).flat_map(|it| &it.1.subscribers);
            let ids: BTreeSet<u64> = ids.copied().collect();
            ids.iter().for_each(|id| self.remove(*id));
            if !ids.is_empty() {
                tracing::warn!(
                    subscribers = ids.len(),
                    "disconnected Redis subscribers: a message came out of order"
                );
            }
        }
        self.publish(content)
    }

    /// Queues a message, and returns for how many subscriptions.
    fn publish(&mut self, content: &Content) -> usize {
        let Content { channel, payload, is_sharded } = content;
        let (size, mut message, mut count) = (channel.len() + payload.len(), None, 0);
        let mut slow = BTreeSet::new();
        for (name, topic) in matching(&self.topics, content) {
            // A slice would keep its whole read buffer alive.
            let copy = || Arc::new([channel, payload].map(|it| Bytes::copy_from_slice(it)));
            let message: &Arc<Message> = message.get_or_insert_with(copy);
            for id in &topic.subscribers {
                let subscriber = self.subscribers.get_mut(id).expect("removal unsubscribes");
                if subscriber.queue.is_empty() {
                    subscriber.wake.notify_one();
                } else if subscriber.behind_bytes > BEHIND_BYTES_MAX {
                    slow.insert(*id);
                }
                let via = match topic.glob {
                    Some(_) => Via::Pattern(name.clone()),
                    None if *is_sharded => Via::Shard,
                    None => Via::Channel,
                };
                subscriber.queue.push_back((via, message.clone()));
                subscriber.behind_bytes += DELIVERY_BYTES + size;
                count += 1;
            }
        }
        self.queued_bytes += count * DELIVERY_BYTES + message.map_or(0, |_| size);
        while let Some(id) = slow.pop_first().or_else(|| self.slowest_if_full()) {
            Limit::RedisReplies.reached(BEHIND_BYTES_MAX.min(self.bytes_max));
            self.remove(id);
        }
        self.update_charge();
        count
    }

    /// The size of a subscriber's next message.
    pub(super) fn next_bytes(&self, id: u64) -> Option<usize> {
        self.subscribers.get(&id)?.queue.front().map(|it| delivery_bytes(&it.1))
    }

    /// Takes the messages that fit into `bytes`. `None` if the subscriber has been removed.
    pub(super) fn take(&mut self, id: u64, mut bytes: usize) -> Option<Vec<Delivery>> {
        let (subscriber, mut taken) = (self.subscribers.get_mut(&id)?, Vec::new());
        while let Some((via, message)) =
            subscriber.queue.pop_front_if(|it| delivery_bytes(&it.1) <= bytes)
        {
            let size = message[0].len() + message[1].len();
            // The text is counted once for all subscribers, so only the last one to take it frees it.
            let freed = if Arc::strong_count(&message) == 1 { size } else { 0 };
            self.queued_bytes -= DELIVERY_BYTES + freed;
            subscriber.behind_bytes -= DELIVERY_BYTES + size;
            bytes -= DELIVERY_BYTES + size;
            taken.push((via, Arc::unwrap_or_clone(message)));
        }
        if subscriber.queue.is_empty() {
            subscriber.queue = VecDeque::new();
        }
        self.update_charge();
        Some(taken)
    }

    fn update_charge(&mut self) {
        self.charge.resize(self.subscription_bytes + self.queued_bytes);
    }

    fn slowest_if_full(&self) -> Option<u64> {
        let all = (self.queued_bytes > self.bytes_max).then_some(&self.subscribers)?;
        all.iter().max_by_key(|it| it.1.behind_bytes).map(|it| *it.0)
    }
}

/// The channel and the patterns that receive a message.
fn matching<'a>(
    [channels, patterns, shards]: &'a [BTreeMap<Bytes, Topic>; 3],
    Content { channel, is_sharded, .. }: &Content,
) -> impl Iterator<Item = (&'a Bytes, &'a Topic)> {
    let patterns = (!is_sharded).then_some(patterns).into_iter().flatten();
    let patterns =
        patterns.filter(move |it| it.1.glob.as_ref().is_some_and(|it| it.matches(channel)));
    let channels = if *is_sharded { shards } else { channels };
    channels.get_key_value(channel).into_iter().chain(patterns)
}

fn delivery_bytes([channel, payload]: &Message) -> usize {
    DELIVERY_BYTES + channel.len() + payload.len()
}

/// The memory of a subscription, if its name is compiled as a pattern.
fn cost(name: &Bytes) -> usize {
    // A compiled token takes 16 bytes, and a character class has a table of 256 more.
    let token = |byte: &u8| if matches!(byte, b'?' | b'[') { 272 } else { 16 };
    SUBSCRIPTION_BYTES + name.iter().map(token).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use coterie_protocol::broadcast::publish::Position;

    use super::*;

    fn news(bytes: usize) -> Content {
        Content { channel: "news".into(), payload: vec![0; bytes].into(), is_sharded: false }
    }

    #[test]
    fn a_message_that_was_overtaken_removes_only_its_subscribers() {
        let mut hub = Registry::new(&Pool::new(2 * 9000, 0));
        let (affected, other) = (hub.join().0, hub.join().0);
        hub.subscribe(affected, Kind::Pattern, b"n*");
        hub.subscribe(other, Kind::Channel, b"sport");
        let key = coterie_protocol::model::register::RegisterKey::new(b"k").unwrap();
        let receivers = [7, 9, 8].map(|version| {
            let committed = Position::of_commit(key.stored(), version);
            hub.publish_in_order(&publish::Message {
                content: news(0),
                sent: Position::default(),
                committed,
            })
        });
        assert_eq!(receivers, [1, 1, 0]);
        assert!(hub.take(affected, 0).is_none() && hub.take(other, 0).is_some());
    }

    #[test]
    fn subscriptions_and_unread_messages_never_keep_out_large_requests() {
        use crate::ports::admission::memory::Need;
        let pool = Pool::new(32 << 20, 0);
        let (mut hub, _connections) = (Registry::new(&pool), Standing::new(&pool, 16 << 20));
        let stalled = hub.join().0;
        hub.subscribe(stalled, Kind::Channel, b"news");
        (0..7).for_each(|_| assert_eq!(hub.publish(&news(1 << 20)), 1));
        assert_eq!(pool.room(Need::Ordinary) >> 20, 4);
        hub.remove(stalled);
        assert_eq!(pool.room(Need::Ordinary) >> 20, 8);
    }

    #[test]
    fn a_full_hub_drops_only_its_slowest_subscriber_and_gets_all_memory_back() {
        let mut hub = Registry::new(&Pool::new(2 * 3000, 0));
        let (fast, slow) = (hub.join().0, hub.join().0);
        hub.subscribe(fast, Kind::Channel, b"news");
        hub.subscribe(slow, Kind::Pattern, b"n*");
        for receivers in [2, 2, 2, 1] {
            assert_eq!(hub.publish(&news(1000)), receivers);
            assert_eq!(hub.take(fast, usize::MAX).unwrap().len(), 1);
        }
        assert!(hub.take(slow, 0).is_none());
        assert!(hub.check_room(&["?".repeat(10).into()]).is_err());
        assert_eq!(
            (hub.remove_all(|_, _| true), hub.queued_bytes, hub.subscription_bytes),
            (1, 0, 0)
        );
    }
}
