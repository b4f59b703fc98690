//! The first stage of a turn: it lists the ranges of its requests, and loads their registers.
//!
//! Registers are loaded in waves, each within what the request's allowance has left. A load that finds a larger
//! record only reports its size. All loaded states are final, and none has expired when the stage ends.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::batch::{Proposing, Queued, Requests, time};
use super::deleted_runs::DeletedRuns;
use super::lister::{Asking, Finality, Lister};
use super::reader::{Answering, Reader, query_of};
use super::round::Round;
use super::shared::{Finished, Lost, Results};
use super::snapshots::{OfTerm, Snapshots};
use super::turn_memory::TurnMemory;
use crate::base::collections::{ColdSort as _, SmallMap};
use crate::base::types::Partition;
use crate::protocol::defect::SeededDefect;
use crate::protocol::model::register::{
    Ballot, Condition, Form, Hold, Loaded, Operation, RangeAction, RegisterError, RegisterKey,
    RegisterState, Transaction, TurnLimit,
};
use crate::protocol::model::scan::{Direction, RangeScan};
use crate::protocol::ring::zones::MinZones;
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
    /// A running round finishes, even if its requests have left.
    listers: Vec<Lister>,
    /// The position of the lister of each range of a transaction.
    ranges: Vec<(OpId, usize)>,
    readers: Vec<Reader>,
}

/// Chooses the loads of one wave.
struct Planner<'a> {
    states: &'a BTreeMap<RegisterKey, RegisterState>,
    sizes: &'a SmallMap<RegisterKey, usize>,
    ballot: Ballot,
    route: &'a Arc<Route>,
    runs: &'a DeletedRuns,
    snapshots: &'a Snapshots,
    wave: Wave,
}

impl Loading {
    pub fn add(
        &mut self,
        (op, key, mut request): (OpId, RegisterKey, Queued),
        route: &Route,
        term: &mut Proposing<'_>,
        memory: &TurnMemory,
        env: &mut Env,
    ) {
        let Operation::Transact(transaction) = &mut request.operation else {
            let (query, partition) = (query_of(&request), route.partition);
            let (scan, mut since) = (query.scan(&key), None);
            let lister = match &query.hold {
                _ if query.form == Form::Kept => {
                    self.lister_of(RangeScan { keys: Range::default(), ..scan }, true)
                }
                // It adds the names of its kept states. A tombstone can show a change in its gap.
                Some(Hold { id: Some(id), keys, .. }) => {
                    let at = &mut OfTerm { partition, stamps: term.stamps, memory };
                    since = Some(term.snapshots.resume(*id, keys, at, env));
                    self.push_lister(Lister::new(scan, since == Some(id.stamp)))
                }
                Some(_) | None => self.lister_of(scan, true),
            };
            let hold = HOLD_TIMEOUTS * env.config.tuning.replica_timeout;
            let hurry_at = env.now.mono.after_micros(hold);
            return self.readers.push(Reader { op, key, request, lister, hurry_at, since });
        };
        if transaction.ranges().is_some() {
            seed_defects(transaction, env);
            // A load would store a tombstone in a second zone.
            let skips_deleted = request.min_zones == MinZones::One || !route.one_zone_has_majority;
            for scan in scans(transaction, env) {
                let lister = self.lister_of(scan, skips_deleted);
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
    pub fn tally(&mut self, finality: Finality<'_>, cx: &mut Context) -> Result<(), Lost> {
        self.listers.iter_mut().try_for_each(|lister| lister.tally(finality, cx))
    }

    /// The ranges of which its queries are about to open snapshots, once no wave is left.
    pub fn openings(&self) -> impl Iterator<Item = &Range<Bytes>> {
        let holds = self.readers.iter().map(|it| it.opens(&self.listers[it.lister], &self.states));
        holds.flatten().map(|hold| &hold.keys)
    }

    /// Starts the next listings, and returns the registers to load. It refuses the requests that have turned
    /// out too large.
    pub fn next_wave(
        &mut self,
        term: &Proposing<'_>,
        route: &Arc<Route>,
        runs: &mut DeletedRuns,
        results: &mut Results,
        cx: &mut Context,
    ) -> Wave {
        // Registers with the same expiry must expire together, although their loads end at different times.
        let now = time(&cx.env).earliest;
        self.states.retain(|_, state| state.expiry().is_none_or(|expiry| expiry > now));
        self.listers.iter_mut().for_each(|lister| lister.learn(&self.states, runs, &cx.env));
        self.drop_deleted();
        let Self { transactions, states, sizes, listers, ranges, readers } = self;
        let (ballot, snapshots, wave) = (term.stamps.ballot, &*term.snapshots, Wave::new());
        let mut planner = Planner { states, sizes, ballot, route, runs, snapshots, wave };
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
        partition: Partition,
        term: &mut Proposing<'_>,
        memory: &mut TurnMemory,
        cx: &mut Context,
    ) -> Vec<Finished> {
        let mut with = Answering { partition, states: &self.states, term, memory };
        let finish = |reader: Reader| {
            let result = reader.result(&self.listers[reader.lister], &mut with, cx);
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

    /// Keeps the tombstones in the ranges of transactions from filling the memory. A page of a query is bounded.
    fn drop_deleted(&mut self) {
        let Self { transactions, states, listers, ranges, .. } = self;
        ranges.iter().for_each(|(_, lister)| listers[*lister].drop_deleted(states));
        if !ranges.is_empty() && states.len() > 2 * TurnLimit::ITEMS_MAX {
            let named = transactions.iter().flat_map(|(_, request)| keys_of(request));
            let listed = listers.iter().flat_map(|lister| &lister.listing.keys);
            let mut needed: Vec<_> = named.chain(listed).collect();
            needed.cold_sort();
            states.retain(|key, state| state.value.is_some() || needed.binary_search(&key).is_ok());
        }
    }

    /// Requests for the same range share a lister, unless they continue a snapshot.
    fn lister_of(&mut self, scan: RangeScan, skips_deleted: bool) -> usize {
        let is_shared = |at| !self.readers.iter().any(|it| it.lister == at && it.since.is_some());
        let fits = |at: &usize| self.listers[*at].lists(&scan, skips_deleted) && is_shared(*at);
        let found = (0..self.listers.len()).find(fits);
        found.unwrap_or_else(|| self.push_lister(Lister::new(scan, skips_deleted)))
    }

    fn push_lister(&mut self, lister: Lister) -> usize {
        self.listers.push(lister);
        self.listers.len() - 1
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
        let exists =
            |key: &&&RegisterKey| self.states.get(**key).is_some_and(|it| it.value.is_some());
        let names: usize = listed.iter().filter(exists).map(|key| key.stored().bytes().len()).sum();
        let items = listed.iter().filter(exists).count();
        let items = listers.iter().map(|it| it.existing).fold(items, usize::max);
        if items > TurnLimit::ITEMS_MAX || names > TurnLimit::BYTES_MAX {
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
        listers.iter_mut().for_each(|it| it.extend(share, self.runs, self.asking(request), cx));
        Ok(())
    }

    fn plan_query(
        &mut self,
        reader: &Reader,
        lister: &mut Lister,
        cx: &mut Context,
    ) -> Result<(), RegisterError> {
        let Reader { request, hurry_at, .. } = reader;
        let (query, snapshot) =
            (reader.query(), reader.snapshot(self.route.partition, self.snapshots)?);
        // Two quorums can list different unfinished creates, and all pages of a turn must show the same ones.
        lister.include(self.states.iter().filter(|it| it.1.value.is_some()).map(|it| it.0));
        if let Some(snapshot) = snapshot {
            // So many of them fill the page.
            let (kept, count) =
                (snapshot.states(lister.reach()).map(|it| it.0), query.items_max() + 1);
            let kept: Vec<_> = match query.direction {
                Direction::Forward => kept.take(count).collect(),
                Direction::Backward => kept.rev().take(count).collect(),
            };
            lister.include(kept.iter());
        }
        let loaded = Loaded { present: self.states, kept: snapshot.map(|it| &it.kept) };
        let covered = query.coverage(&lister.listing, loaded);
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
            lister.extend(room, self.runs, self.asking(request), cx);
            // A run of deleted items may have taken it to the end, and past kept states.
            if lister.round.is_none() {
                return self.plan_query(reader, lister, cx);
            }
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
            RangeAction::Close(_) | RangeAction::Reopen(_) => return true,
        })
    };
    // One item more than a turn reads shows that the range is too large.
    let count_max = u32::try_from(TurnLimit::ITEMS_MAX + 1).unwrap_or(u32::MAX);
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
