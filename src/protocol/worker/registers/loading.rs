//! The first stage of a turn: it lists the ranges of its requests, and loads their registers.
//!
//! Registers are loaded in waves, each within what the request's allowance has left. A load that finds a larger
//! record only reports its size. All loaded states are final, and none has expired when the stage ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::batch::{Queued, Requests, Stamps, time};
use super::group_versions::GroupVersions;
use super::lister::{Asking, Lister};
use super::round::Round;
use super::shared::{Finished, Lost, Results};
use crate::base::collections::{ColdSort as _, SmallMap};
use crate::base::types::Mono;
use crate::protocol::defect::SeededDefect;
use crate::protocol::model::register::{
    Answer, Ballot, Condition, Form, Listing, Operation, PageInstant, Query, RangeAction, Refusal,
    RegisterError, RegisterKey, RegisterResult, RegisterState, Snapshot, Status, Transaction,
};
use crate::protocol::model::scan::{Direction, RangeScan};
use crate::protocol::wire::allowance::{Allowance, Oversized};
use crate::protocol::wire::message::CallId;
use crate::protocol::worker::continuation::OpId;
use crate::protocol::worker::services::{Context, Env, Route};

/// The registers that a wave loads for each request.
const WAVE_KEYS: usize = 512;
/// A query loads no more than its limit at a time, but enough to get past tombstones.
const WAVE_KEYS_MIN: usize = 4;
/// After this many replica timeouts, a query settles for what it has loaded, because writers wait.
const HOLD_TIMEOUTS: u64 = 2;
/// A record of this size is loaded without regard to allowances.
const SMALL_BYTES: usize = 256;
/// A request that outgrows its allowance asks for this many times what it has loaded.
const GROWTH: usize = 4;

/// The registers to load, each with the size of the largest record that is wanted.
pub type Wave = BTreeMap<RegisterKey, usize>;

#[derive(Debug, Default)]
pub struct Loading {
    pub transactions: Requests,
    pub states: BTreeMap<RegisterKey, RegisterState>,
    /// The sizes of the records that were too large for their loads.
    pub sizes: SmallMap<RegisterKey, usize>,
    /// Requests for the same range share one. A running round finishes, even if its requests have left.
    listers: Vec<Lister>,
    /// The position of the lister of each range of a transaction.
    ranges: Vec<(OpId, usize)>,
    readers: Vec<Reader>,
}

/// A query.
#[derive(Debug)]
struct Reader {
    op: OpId,
    key: RegisterKey,
    request: Queued,
    /// Its position.
    lister: usize,
    hurry_at: Mono,
}

/// Chooses the loads of one wave.
struct Planner<'a> {
    states: &'a BTreeMap<RegisterKey, RegisterState>,
    sizes: &'a SmallMap<RegisterKey, usize>,
    ballot: Ballot,
    route: &'a Arc<Route>,
    wave: Wave,
}

impl Loading {
    pub fn add(&mut self, op: OpId, key: RegisterKey, mut request: Queued, env: &Env) {
        let Operation::Transact(transaction) = &mut request.operation else {
            let lister = self.lister_of(query_of(&request).scan(&key));
            let hold = HOLD_TIMEOUTS * env.config.tuning.replica_timeout;
            let hurry_at = env.now.mono.after_micros(hold);
            return self.readers.push(Reader { op, key, request, lister, hurry_at });
        };
        if transaction.ranges().is_some() {
            seed_defects(transaction, env);
            for scan in scans(transaction, env) {
                let lister = self.lister_of(scan);
                self.ranges.push((op, lister));
            }
        }
        self.transactions.push_back((op, request));
    }

    pub fn writes(&self) -> bool {
        self.transactions.iter().any(|(_, request)| request.operation.is_write())
    }

    pub fn is_listing(&mut self) -> bool {
        self.rounds().next().is_some()
    }

    pub fn round(&mut self, call: CallId) -> Option<&mut Round> {
        self.rounds().find(|round| round.call() == call)
    }

    pub fn restart(&mut self, route: &Arc<Route>, cx: &mut Context) {
        for round in self.rounds() {
            round.restart(round.question().clone(), route.clone(), cx);
        }
    }

    /// Takes the listings that enough replicas have sent.
    pub fn tally(&mut self, is_settled: bool, cx: &mut Context) -> Result<(), Lost> {
        self.listers.iter_mut().try_for_each(|lister| lister.tally(is_settled, cx))
    }

    /// Starts the next listings, and returns the registers to load. It refuses the requests that have turned
    /// out too large.
    pub fn next_wave(
        &mut self,
        ballot: Ballot,
        route: &Arc<Route>,
        results: &mut Results,
        cx: &mut Context,
    ) -> Wave {
        // Registers with the same expiry must expire together, although their loads end at different times.
        let now = time(&cx.env).earliest;
        self.states.retain(|_, state| state.expiry().is_none_or(|expiry| expiry > now));
        let Self { transactions, states, sizes, listers, ranges, readers } = self;
        let mut planner = Planner { states, sizes, ballot, route, wave: Wave::new() };
        let mut keeps = |op: OpId, planned: Result<(), RegisterError>| {
            planned.map_err(|error| results.push_back((op, Err(error)))).is_ok()
        };
        transactions.retain(|(op, request)| {
            let own = listers.iter_mut().enumerate().filter(|it| ranges.contains(&(*op, it.0)));
            let own = own.map(|it| it.1).collect();
            keeps(*op, planner.plan_transaction(request, own, cx))
        });
        // A reader leaves only between its rounds.
        readers.retain(|reader| {
            let lister = &mut listers[reader.lister];
            lister.round.is_some() || keeps(reader.op, planner.plan_query(reader, lister, cx))
        });
        planner.wave
    }

    /// Answers the queries, once no wave is left. The caller must confirm the ballot.
    pub fn take_pages(
        &mut self,
        versions: &mut GroupVersions,
        stamps: &mut Stamps,
        env: &Env,
    ) -> Vec<Finished> {
        let finish = |reader: Reader| {
            let listing = &self.listers[reader.lister].listing;
            let result = reader.result(listing, &self.states, versions, stamps, env);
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

    fn lister_of(&mut self, scan: RangeScan) -> usize {
        self.listers.iter().position(|it| it.lists(&scan)).unwrap_or_else(|| {
            self.listers.push(Lister::new(scan));
            self.listers.len() - 1
        })
    }

    fn rounds(&mut self) -> impl Iterator<Item = &mut Round> {
        self.listers.iter_mut().filter_map(|lister| lister.round.as_deref_mut())
    }
}

impl Planner<'_> {
    fn plan_transaction(
        &mut self,
        request: &Queued,
        mut listers: Vec<&mut Lister>,
        cx: &mut Context,
    ) -> Result<(), RegisterError> {
        let mut keys: Vec<&RegisterKey> = keys_of(request).iter().collect();
        let mut listed: Vec<_> = listers.iter().flat_map(|it| &it.listing.keys).collect();
        if listers.len() > 1 {
            listed.cold_sort();
            listed.dedup();
        }
        let names: usize = listed.iter().map(|key| key.stored().bytes().len()).sum();
        if listed.len() > Snapshot::RECORDS_MAX || names > Snapshot::BYTES_MAX {
            return Err(RegisterError::TooLarge);
        } else if !listed.is_empty() {
            keys.retain(|key| listed.binary_search(key).is_err());
            keys.extend(listed);
        }
        let loaded: usize =
            keys.iter().filter_map(|key| self.states.get(*key)).map(RegisterState::size).sum();
        Transaction::admit(loaded, Allowance::UNLIMITED)?;
        keys.retain(|key| !self.states.contains_key(*key));
        let expected: usize = keys.iter().map(|key| self.size_of(key, cx)).sum();
        let needed = (names + loaded + expected).min(Transaction::BYTES_MAX);
        let is_listed = listers.iter().all(|it| it.listing.is_complete);
        admit(request, needed, if is_listed { needed } else { Transaction::BYTES_MAX })?;
        let room = request.allowance.bytes().min(Transaction::BYTES_MAX) - loaded;
        if !keys.is_empty() {
            self.want(&keys[..keys.len().min(WAVE_KEYS)], room, cx);
            return Ok(());
        }
        let share = room / listers.len().max(1);
        listers.iter_mut().for_each(|it| it.extend(share, self.asking(request), cx));
        Ok(())
    }

    fn plan_query(
        &mut self,
        reader: &Reader,
        lister: &mut Lister,
        cx: &mut Context,
    ) -> Result<(), RegisterError> {
        let Reader { request, hurry_at, .. } = reader;
        let query = query_of(request);
        lister.include(self.states);
        let covered = query.coverage(&lister.listing, self.states);
        if covered.is_finished || covered.records > 0 && cx.env.now.mono >= *hurry_at {
            return Ok(());
        }
        let rest = lister.listing.keys[covered.records..].iter();
        let count = (query.limit as usize).max(covered.records).clamp(WAVE_KEYS_MIN, WAVE_KEYS);
        let keys: Vec<_> = rest.filter(|key| !self.states.contains_key(*key)).take(count).collect();
        let needed = covered.bytes + keys.first().map_or(0, |key| self.size_of(key, cx));
        admit(request, needed, query.form.bytes_max())?;
        let room =
            request.allowance.bytes().min(query.form.bytes_max()).saturating_sub(covered.bytes);
        if keys.is_empty() {
            lister.extend(room, self.asking(request), cx);
        } else {
            self.want(&keys, room, cx);
        }
        Ok(())
    }

    /// Adds the first of the keys, and as many more as fit `room`. Those of unknown size get equal shares.
    fn want(&mut self, keys: &[&RegisterKey], room: usize, cx: &Context) {
        let share = (room / keys.len()).max(SMALL_BYTES);
        let mut known = 0;
        for &key in keys {
            let size = self.size_of(key, cx);
            // The record may have grown since its size was learned.
            let wanted = self.wave.entry(key.clone()).or_default();
            *wanted = (*wanted).max(share).max(2 * size);
            known += size;
            if known > room {
                return;
            }
        }
    }

    /// Zero unless it is known to be large.
    fn size_of(&self, key: &RegisterKey, cx: &Context) -> usize {
        let hint = cx.store.cache.size_hint(self.route.partition, key.stored());
        self.sizes.get(key).copied().unwrap_or(hint)
    }

    fn asking(&self, request: &Queued) -> Asking<'_> {
        Asking { ballot: self.ballot, route: self.route, trace: request.trace }
    }
}

impl Reader {
    fn result(
        &self,
        listing: &Listing,
        states: &BTreeMap<RegisterKey, RegisterState>,
        versions: &mut GroupVersions,
        stamps: &mut Stamps,
        env: &Env,
    ) -> RegisterResult {
        let (query, time) = (query_of(&self.request), time(env).latest);
        let coverage = query.coverage(listing, states);
        let mut page = query.page(&self.key, listing, &coverage, states, time);
        if env.expiry_clock().is_unknown() && page.items.iter().any(|item| item.ttl_ms.is_some()) {
            return Err(RegisterError::NotStarted(Refusal::UncertainClock));
        }
        if query.form != Form::Basic {
            if page.last.is_some() {
                versions.watch(&self.key, stamps);
            }
            let is_hurried = !coverage.is_finished;
            page.instant =
                Some(PageInstant { group_version: versions.of(&self.key), time, is_hurried });
        }
        let output = page.encode();
        self.request.allowance.check(output.len())?;
        Ok(Answer::with_output(Status::Unchanged, 0, output))
    }
}

/// Refuses a request that needs more than its allowance. It then asks for ample room, up to the most that it
/// `may_need`, because each further attempt queues again and repeats the work.
fn admit(request: &Queued, needed: usize, may_need: usize) -> Result<(), Oversized> {
    let ample = (GROWTH * needed).min(may_need).max(needed);
    request.allowance.check(needed).or_else(|_| request.allowance.check(ample))
}

/// The keys that a transaction names. A query has none.
pub fn keys_of(request: &Queued) -> &[RegisterKey] {
    if let Operation::Transact(transaction) = &request.operation { transaction.keys() } else { &[] }
}

/// The key of a transaction's request.
pub fn key_of(request: &Queued) -> &RegisterKey {
    let Operation::Transact(it) = &request.operation else { unreachable!("it is a transaction") };
    it.key()
}

fn scans(transaction: &Transaction, env: &Env) -> Vec<RangeScan> {
    let Some(ranges) = transaction.ranges() else { return Vec::new() };
    let is_skipped = |action| {
        env.has(match action {
            RangeAction::Require(0) => SeededDefect::EmptyRangeNotListed,
            RangeAction::Require(_) => SeededDefect::UnchangedRangeNotListed,
            RangeAction::RequireNoOthers | RangeAction::Delete => {
                SeededDefect::DeletedRangeNotListed
            }
        })
    };
    // One record more than a snapshot holds shows that the range is too large.
    let count_max = u32::try_from(Snapshot::RECORDS_MAX + 1).unwrap_or(u32::MAX);
    let scan = |step| {
        let (keys, direction) = (ranges.keys_of(step), Direction::Forward);
        RangeScan { keys, direction, count_max, bytes_max: u32::MAX }
    };
    ranges.steps.iter().filter(|step| !is_skipped(step.action)).map(scan).collect()
}

fn seed_defects(transaction: &mut Transaction, env: &Env) {
    for condition in transaction.conditions_mut() {
        match condition {
            Condition::Within(least, _) if env.has(SeededDefect::AtLeastIgnored) => {
                *least = i64::MIN;
            }
            Condition::Within(_, most) if env.has(SeededDefect::AtMostIgnored) => *most = i64::MAX,
            _ => {}
        }
    }
}

fn query_of(request: &Queued) -> &Query {
    let Operation::Query(query) = &request.operation else { unreachable!("a reader has a query") };
    query
}
