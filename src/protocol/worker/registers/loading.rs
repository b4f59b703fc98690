//! The first stage of a turn: it lists the ranges of queries, and loads the registers of all requests.
//!
//! Registers are loaded in waves, so that a request whose values are too large is found early. All loaded
//! states are final, and none has expired when the stage ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::batch::{Queued, Requests, time};
use super::round::{Round, Tally};
use super::shared::{Finished, Lost, Results};
use crate::protocol::defect::SeededDefect;
use crate::protocol::message::{CallId, Question};
use crate::protocol::register::{
    Answer, Ballot, Listing, Operation, Query, Refusal, RegisterError, RegisterKey, RegisterResult,
    State, Status, Transaction,
};
use crate::protocol::worker::continuation::OpId;
use crate::protocol::worker::services::{Context, Env, Route};
use crate::types::Wall;

/// The registers that a wave loads for each request.
const WAVE_KEYS: usize = 32;

#[derive(Debug, Default)]
pub struct Loading {
    pub transactions: Requests,
    pub states: BTreeMap<RegisterKey, State>,
    readers: Vec<Reader>,
}

/// A query.
#[derive(Debug)]
struct Reader {
    op: OpId,
    prefix: RegisterKey,
    request: Queued,
    range: Range,
}

#[derive(Debug)]
enum Range {
    Asked(Box<Round>),
    Listed(Listing),
}

impl Loading {
    /// Starts to list the range of a query.
    pub fn add_query(
        &mut self,
        op: OpId,
        prefix: RegisterKey,
        request: Queued,
        ballot: Ballot,
        route: &Arc<Route>,
        cx: &mut Context,
    ) {
        let scan = query_of(&request).scan(&prefix);
        let range = if scan.keys.is_empty() {
            Range::Listed(Listing { keys: Vec::new(), is_complete: true })
        } else {
            let question = Question::List(Box::new(scan));
            Range::Asked(Round::start(ballot, question, route.clone(), request.trace, cx).into())
        };
        self.readers.push(Reader { op, prefix, request, range });
    }

    pub fn writes(&self) -> bool {
        self.transactions.iter().any(|(_, request)| request.operation.is_write())
    }

    pub fn is_listing(&self) -> bool {
        self.readers.iter().any(|reader| matches!(reader.range, Range::Asked(_)))
    }

    pub fn round(&mut self, call: CallId) -> Option<&mut Round> {
        self.rounds().find(|round| round.call() == call)
    }

    pub fn restart(&mut self, route: &Arc<Route>, cx: &mut Context) {
        for round in self.rounds() {
            round.restart(round.question().clone(), route.clone(), cx);
        }
    }

    /// Takes the listings that a quorum has sent.
    pub fn tally(&mut self, cx: &mut Context) -> Result<(), Lost> {
        for reader in &mut self.readers {
            let Range::Asked(round) = &reader.range else { continue };
            match round.tally(cx) {
                Tally::Pending => {}
                Tally::Lost => return Err(Lost),
                Tally::Won => {
                    round.cancel(&mut cx.env);
                    let is_local = cx.env.has(SeededDefect::QueryListsLocally);
                    let grants =
                        round.grants().filter(|it| !is_local || it.0 == round.route().view.me);
                    let listings: Vec<_> =
                        grants.filter_map(|it| it.1.listing.as_deref()).collect();
                    let direction = query_of(&reader.request).direction;
                    reader.range = Range::Listed(Listing::merge(&listings, direction));
                }
            }
        }
        Ok(())
    }

    /// The registers to load next. It refuses the transactions whose values have turned out too large.
    pub fn next_wave(&mut self, results: &mut Results, env: &Env) -> BTreeSet<RegisterKey> {
        // Registers with the same expiry must expire together, although their loads end at different times.
        let now = time(env).earliest;
        self.states.retain(|_, state| state.expiry().is_none_or(|expiry| expiry > now));
        let states = &self.states;
        let mut wave = BTreeSet::new();
        let mut want = |keys: &[RegisterKey]| {
            wave.extend(
                keys.iter().filter(|key| !states.contains_key(key)).take(WAVE_KEYS).cloned(),
            );
        };
        self.transactions.retain(|(op, request)| {
            let keys = keys_of(request);
            let bytes = keys.iter().filter_map(|key| states.get(key)).map(State::size).sum();
            match Transaction::admit(bytes, request.allowance) {
                Ok(()) => want(keys),
                Err(error) => {
                    results.push_back((*op, Err(error)));
                    return false;
                }
            }
            true
        });
        for Reader { prefix, request, range, .. } in &self.readers {
            if let Range::Listed(listing) = range
                && let Err(rest) = query_of(request).page(prefix, listing, states, Wall(0))
            {
                want(rest);
            }
        }
        wave
    }

    /// Answers the queries, once no wave is left. The caller must confirm the ballot.
    pub fn take_pages(&mut self, env: &Env) -> Vec<Finished> {
        let finish = |reader: Reader| {
            let result = reader.result(&self.states, env);
            (reader.op, reader.request, result)
        };
        std::mem::take(&mut self.readers).into_iter().map(finish).collect()
    }

    /// Returns its requests.
    pub fn abandon(mut self, env: &mut Env) -> Vec<OpId> {
        self.rounds().for_each(|round| round.cancel(env));
        let transactions = self.transactions.iter().map(|(op, _)| *op);
        transactions.chain(self.readers.iter().map(|reader| reader.op)).collect()
    }

    fn rounds(&mut self) -> impl Iterator<Item = &mut Round> {
        self.readers.iter_mut().filter_map(|reader| match &mut reader.range {
            Range::Asked(round) => Some(&mut **round),
            Range::Listed(_) => None,
        })
    }
}

impl Reader {
    fn result(&self, states: &BTreeMap<RegisterKey, State>, env: &Env) -> RegisterResult {
        let Range::Listed(listing) = &self.range else { unreachable!("all ranges are listed") };
        let page = query_of(&self.request).page(&self.prefix, listing, states, time(env).latest);
        let page = page.expect("all waves are loaded");
        if env.expiry_clock().is_unknown() && page.items.iter().any(|item| item.ttl_ms.is_some()) {
            return Err(RegisterError::NotStarted(Refusal::UncertainClock));
        }
        let output = page.encode();
        self.request.allowance.check(output.len())?;
        Ok(Answer::with_output(Status::Unchanged, 0, output))
    }
}

/// The keys of a transaction. A query has none.
pub fn keys_of(request: &Queued) -> &[RegisterKey] {
    if let Operation::Transact(transaction) = &request.operation { transaction.keys() } else { &[] }
}

fn query_of(request: &Queued) -> &Query {
    let Operation::Query(query) = &request.operation else { unreachable!("a reader has a query") };
    query
}
