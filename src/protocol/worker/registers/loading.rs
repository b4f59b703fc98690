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
use crate::protocol::scan::RangeScan;
use crate::protocol::worker::continuation::OpId;
use crate::protocol::worker::services::{Context, Env, Route};
use crate::types::{Partition, Wall};

/// The registers that a wave loads for each request.
const WAVE_KEYS: usize = 32;
/// A query loads no more than its limit at a time, but enough to get past tombstones.
const WAVE_KEYS_MIN: usize = 4;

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
    scan: RangeScan,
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
            let question = Question::List(Box::new(scan.clone()));
            Range::Asked(Round::start(ballot, question, route.clone(), request.trace, cx).into())
        };
        self.readers.push(Reader { op, prefix, request, scan, range });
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
                    reader.range = Range::Listed(Listing::merge(&listings, &reader.scan));
                }
            }
        }
        Ok(())
    }

    /// The registers to load next. It refuses the transactions whose values have turned out too large.
    pub fn next_wave(
        &mut self,
        partition: Partition,
        results: &mut Results,
        cx: &Context,
    ) -> BTreeSet<RegisterKey> {
        // Registers with the same expiry must expire together, although their loads end at different times.
        let now = time(&cx.env).earliest;
        self.states.retain(|_, state| state.expiry().is_none_or(|expiry| expiry > now));
        let states = &self.states;
        let mut wave = BTreeSet::new();
        let mut want = |keys: &[RegisterKey], count: usize| {
            wave.extend(keys.iter().filter(|key| !states.contains_key(key)).take(count).cloned());
        };
        self.transactions.retain(|(op, request)| {
            let size_hint = |key: &RegisterKey| cx.store.cache.size_hint(partition, key.stored());
            let admitted = admit(request, states, size_hint);
            match admitted {
                Ok(()) => want(keys_of(request), WAVE_KEYS),
                Err(error) => results.push_back((*op, Err(error))),
            }
            admitted.is_ok()
        });
        for Reader { prefix, request, scan, range, .. } in &mut self.readers {
            let Range::Listed(listing) = range else { continue };
            // Two quorums can list different unfinished creates. All pages must show the same ones.
            listing.include(states.keys(), scan);
            let query = query_of(request);
            if let Err(rest) = query.page(prefix, listing, states, Wall(0)) {
                want(rest, (query.limit as usize).clamp(WAVE_KEYS_MIN, WAVE_KEYS));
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

/// Refuses a transaction whose loaded values are too large, or whose allowance the others are known to exceed.
fn admit(
    request: &Queued,
    states: &BTreeMap<RegisterKey, State>,
    size_hint: impl Fn(&RegisterKey) -> usize,
) -> Result<(), RegisterError> {
    let keys = keys_of(request);
    let loaded: usize = keys.iter().filter_map(|key| states.get(key)).map(State::size).sum();
    let expected: usize = keys.iter().filter(|key| !states.contains_key(key)).map(size_hint).sum();
    Transaction::admit(loaded, request.allowance)?;
    Ok(request.allowance.check((loaded + expected).min(Transaction::BYTES_MAX))?)
}

fn query_of(request: &Queued) -> &Query {
    let Operation::Query(query) = &request.operation else { unreachable!("a reader has a query") };
    query
}
