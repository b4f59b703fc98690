//! Publishes the Redis messages of committed scripts and transactions, in the order of their commits.
//!
//! One call to the bus runs at a time, and takes all messages that have arrived since the last one.

use std::sync::Mutex;

use coterie_base::sync::lock;
use coterie_protocol::broadcast::frame::Verb;
use coterie_protocol::broadcast::publish;
use coterie_protocol::broadcast::publish::Message;
use coterie_protocol::model::register::Extras;
use coterie_protocol::worker::Publication;
use tokio::sync::Notify;

use crate::peers::bus::Bus;

/// The queue needs no bound of its own, because each publication belongs to an admitted request.
#[derive(Default)]
pub(super) struct Publisher {
    queue: Mutex<Vec<Publication>>,
    queued: Notify,
}

impl Publisher {
    pub(super) fn push(&self, publication: Publication) {
        lock(&self.queue).push(publication);
        self.queued.notify_one();
    }

    /// Waits for publications, sends their messages, and returns them. A publication's answer gets the subscriber
    /// counts only if half of the `members` have confirmed all of its messages.
    pub(super) async fn next(&self, bus: &Bus, members: impl Fn() -> usize) -> Vec<Publication> {
        self.queued.notified().await;
        let mut all = std::mem::take(&mut *lock(&self.queue));
        let messages: Vec<Message> = all.iter().flat_map(|it| it.messages.clone()).collect();
        let mut receivers = Vec::with_capacity(messages.len());
        for (count, args) in publish::calls(&messages) {
            let answers = bus.call(Verb::Publish, args).await.unwrap_or_default();
            let is_confirmed = publish::is_confirmed(&answers, members());
            receivers.extend((0..count).map(|at| is_confirmed.then(|| publish::sum(&answers, at))));
        }
        let mut rest = &receivers[..];
        for publication in &mut all {
            let own = rest.split_off(..publication.messages.len()).unwrap_or_default();
            let receivers = own.iter().copied().collect::<Option<_>>().unwrap_or_default();
            publication.answer.extras = Some(Box::new(Extras { receivers, ..Extras::default() }));
        }
        all
    }
}
