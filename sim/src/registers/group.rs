//! Requests on a group of registers in the partition of a script's key.

use bytes::Bytes;
use coterie_protocol::model::Direction;
use coterie_protocol::model::register::{
    Form, Operation, Query, QueryPage, RegisterKey, RegisterResult, Request, StepResults,
    Transaction, TransactionBody, TransactionStep, Write,
};

use super::script::{A, B, C, Kind, Script};
use crate::model::node::held_at;
use crate::model::place::Place;

const ADD: Write = Write::Increment { delta: 1, ttl_ms: None };

/// A query of the whole group.
pub(super) fn everything(direction: Direction) -> Query {
    Query {
        start: Bytes::new(),
        end: None,
        direction,
        limit: 1_000,
        keys_only: false,
        form: Form::Basic,
        hold: None,
    }
}

pub(super) fn store(value: impl Into<Bytes>, ttl_ms: Option<u64>) -> Write {
    Write::Set { kind: 0, value: value.into(), ttl_ms, keep_ttl: false }
}

impl Script {
    /// The register with this sort key. It has the hash tag of the script's key.
    pub(super) fn item(&self, sort: &str) -> RegisterKey {
        let name = self.key.name();
        let tag = name.split_inclusive(|byte| *byte == b'}').next().unwrap();
        RegisterKey::new(&[tag, b"/", sort.as_bytes()].concat()).unwrap()
    }

    /// A transaction that does the same to each of these items. Without a write, it reads them.
    pub(super) fn each(&self, sorts: &[impl AsRef<str>], write: Option<Write>) -> Request {
        let keys = sorts.iter().map(|sort| self.item(sort.as_ref())).collect();
        let steps = vec![TransactionStep { condition: None, write }; sorts.len()];
        Request::transact(Transaction::new(keys, TransactionBody::Steps(steps)).unwrap())
    }

    pub(super) fn add_to_both(&self) -> Request {
        self.each(&["a", "b"], Some(ADD))
    }

    pub(super) fn get_both(&self) -> Request {
        self.each(&["a", "b"], None)
    }

    pub(super) fn on(&self, sort: &str, operation: Operation) -> Request {
        Request::new(self.item(sort), operation)
    }

    pub(super) fn query(&self, query: Query) -> Request {
        self.on("", Operation::Query(query.into()))
    }

    /// Sends a request, and lets it get as far as it can without a timeout.
    pub(super) fn submit(&mut self, via: usize, request: impl FnOnce(&Self) -> Request) -> usize {
        let request = request(self);
        let timeout = self.timeout + request.operation.hold();
        let call = self.world.call_register(via, request, timeout);
        self.run(100);
        call
    }

    pub(super) fn call(
        &mut self,
        via: usize,
        request: impl FnOnce(&Self) -> Request,
    ) -> RegisterResult {
        let call = self.submit(via, request);
        let result = self.result(call).expect("the node is running");
        // A call that begins at the instant of the reply would count as concurrent.
        self.run(1);
        result
    }

    /// The values that the steps of a transaction show. It must succeed.
    pub(super) fn values(&mut self, via: usize, request: fn(&Self) -> Request) -> Vec<Bytes> {
        match StepResults::decode(self.call(via, request).unwrap().value).unwrap() {
            StepResults::Answers(answers) => answers.into_iter().map(|it| it.value).collect(),
            rejected @ StepResults::Rejected(..) => panic!("{rejected:?}"),
        }
    }

    pub(super) fn page(&mut self, via: usize, query: &Query) -> QueryPage {
        QueryPage::decode(self.call(via, |s| s.query(query.clone())).unwrap().value).unwrap()
    }

    /// Sets both items to 1, and begins to add one more. The peers get neither the write of `b`, nor
    /// any event that `is_also_held` by its receiver and kind.
    pub(super) fn apply_half(&mut self, is_also_held: fn(usize, Kind) -> bool) {
        assert_eq!(self.values(A, Self::add_to_both), ["1", "1"]);
        self.marked = Some(self.item("b"));
        self.hold(move |_, to, kind| kind == Kind::MarkedAccept || is_also_held(to, kind));
        self.submit(A, Self::add_to_both);
    }

    /// They keep their reserve, and refuse only new values.
    pub(super) fn fill_disks(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.world.nodes[node].disk.capacity = Some(0);
            self.world.report_disk(node);
            self.world.settle(node);
        }
    }

    pub(super) fn has_journal(&self, node: usize) -> bool {
        let place = Place { key: RegisterKey::journal().stored().clone(), ..self.place() };
        held_at(&self.world.nodes[node], &place).is_some()
    }

    /// Kills A, and loses its held messages.
    pub(super) fn lose_proposer(&mut self) {
        self.world.kill(A);
        self.only(&[B, C]);
        self.discard();
    }
}
