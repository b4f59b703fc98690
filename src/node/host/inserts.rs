//! Sorts the writes of an insert into pages, and hands each page to its worker.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use super::Host;
use super::hosted::HostedWorker;
use super::turn::Waiter;
use crate::protocol::model::insert::{InsertPage, Inserted};
use crate::protocol::model::op::{Action, Op};
use crate::protocol::worker::WorkerInput;

impl<C: HostedWorker> Host<C> {
    /// Returns for each write whether it was stored.
    pub(in crate::node) fn insert(
        &self,
        ops: Vec<Op>,
        timeout_micros: u64,
    ) -> impl Future<Output = Vec<bool>> + use<C> {
        let mut stored = vec![false; ops.len()];
        let mut pages = BTreeMap::<_, (Vec<usize>, Vec<_>)>::new();
        let partitions = self.partitions();
        for (place, op) in ops.into_iter().enumerate() {
            let (Some(partitions), Action::Put(put)) = (partitions, op.action) else { continue };
            let partition = op.key.partition(partitions);
            let (places, writes) = pages.entry((self.index(partition), partition)).or_default();
            places.push(place);
            writes.push((op.key, put));
        }
        let (mut pages, mut begun) = (pages.into_iter().peekable(), Vec::new());
        while let Some(&((worker, _), _)) = pages.peek() {
            let own: Vec<_> = std::iter::from_fn(|| pages.next_if(|it| it.0.0 == worker)).collect();
            self.0.turn(worker, |turn| {
                let deadline = turn.now.mono.after_micros(timeout_micros);
                for ((_, partition), (places, writes)) in own {
                    let (answer, answered) = oneshot::channel();
                    let ticket = turn.state.expect(Waiter::Insert(answer));
                    let page = Box::new(InsertPage { partition, writes });
                    turn.input(WorkerInput::Insert { ticket, page, deadline });
                    begun.push((places, answered));
                }
            });
        }
        async move {
            for (places, answered) in begun {
                if let Ok(Inserted::Stored(records)) = answered.await {
                    places.into_iter().zip(records).for_each(|(at, it)| stored[at] = it.is_some());
                }
            }
            stored
        }
    }
}
