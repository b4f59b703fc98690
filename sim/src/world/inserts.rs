//! Writes that try an insert first, as those of a bulk load do.

use coterie::protocol::model::insert::{InsertPage, Inserted};
use coterie::protocol::model::op::{Action, Outcome, Receipt};
use coterie::protocol::model::quorum::QuorumKind;
use coterie::protocol::step::Ticket;
use coterie::protocol::worker::WorkerInput;

use super::state::World;
use crate::model::history::Attempt;

impl World {
    /// Replaces some requests by an insert. The request follows it, unless it stores the write.
    pub(super) fn try_insert(&mut self, request: WorkerInput) -> WorkerInput {
        if let WorkerInput::Client { ticket, op, deadline, .. } = &request
            && self.has_inserts
            && op.quorum() != QuorumKind::Sloppy
            && let Action::Put(put) = &op.action
            && put.is_insertable()
            && put.request.is_some()
        {
            let partition = op.partition(self.config.partitions);
            let page =
                Box::new(InsertPage { partition, writes: vec![(op.key.clone(), put.clone())] });
            let insert = WorkerInput::Insert { ticket: *ticket, page, deadline: *deadline };
            self.behind_inserts.insert(*ticket, request);
            return insert;
        }
        request
    }

    pub(super) fn insert_ends(
        &mut self,
        node: usize,
        worker: usize,
        ticket: Ticket,
        end: Inserted,
    ) {
        let Some(request) = self.behind_inserts.remove(&ticket) else {
            return self.observer.foreign_answer(self.time, node, ticket);
        };
        let Attempt { op, .. } =
            self.history.attempts[usize::try_from(ticket.0).expect("it is an index")];
        self.history.ops[op].maybe |= end == Inserted::Unknown;
        let Inserted::Stored(records) = end else { return self.feed(node, worker, request) };
        let Some(record) = records.into_iter().flatten().next() else {
            return self.feed(node, worker, request);
        };
        let process = self.nodes[node].process.as_ref().expect("it has just replied");
        let view = process.view.as_ref().expect("it has found the replicas");
        let partition = self.history.ops[op].op.partition(self.config.partitions);
        let receipt = Receipt {
            dot: record.siblings()[0].dot,
            seen: record.context(),
            partial: false,
            homes: view.newest().replica_names(partition).cloned().collect(),
            hints: vec![],
            placement: view.newest().tag().number,
        };
        self.reply(node, ticket, Outcome::Written(receipt));
    }
}
