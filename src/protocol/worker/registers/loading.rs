//! The first stage of a turn: finds and loads the registers that its transactions and queries need.
//!
//! A transaction needs the keys that it names, and every item in its ranges. A query needs one page of items.
//!
//! 1. `add` takes each request, and gives each of its ranges a lister, which asks a quorum for the names.
//! 2. `next_wave` returns a *wave*: the next names to load. If a request has none left, its listing continues.
//! 3. The turn loads the wave into `states`, and `tally` collects the listings. Steps 2 and 3 repeat until no request
//!    needs more. Every loaded state is then final, and none has expired.
//! 4. `take_pages` answers the queries. The turn then evaluates the transactions.
//!
//! Waves bound the memory. Each load has a size limit, derived from what is left of its request's allowance. For a
//! larger record it reports only the size, and the next wave raises the limit or refuses the request.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{ColdSort as _, Partition, SmallMap};

use super::batch::{Proposing, Queued, Requests, time};
use super::deleted_runs::DeletedRuns;
use super::lister::{Asking, Finality, Lister};
use super::reader::{Answering, Reader, query_of};
use super::round::Round;
use super::shared::{Finished, Lost, Results};
use super::snapshots::{OfTerm, Snapshots};
use super::turn_memory::TurnMemory;
use crate::allowance::{Allowance, Oversized};
use crate::defect::SeededDefect;
use crate::model::register::{
    Ballot, Condition, Form, Hold, Loaded, Operation, RangeAction, RegisterError, RegisterKey,
    RegisterState, Transaction, TurnLimit,
};
use crate::model::{Direction, RangeScan};
use crate::ring::zones::MinZones;
use crate::wire::CallId;
use crate::worker::continuation::OpId;
use crate::worker::services::{Context, Env, Route};

/// The most registers that a wave loads for one request.
const WAVE_KEYS: usize = 512;
/// A query with a smaller limit still loads this many registers at a time, because some may be tombstones.
const WAVE_KEYS_MIN: usize = 4;
/// After this many replica timeouts, a query returns a short page, because the turn blocks writers.
const HOLD_TIMEOUTS: u64 = 2;
/// The lowest size limit of a load, however little of the allowance is left.
const SMALL_BYTES: usize = 256;
/// A request that outgrows its allowance asks for this many times the bytes that it needs so far.
const GROWTH: usize = 4;

/// The registers to load, each with the size limit of its load in bytes.
pub type Wave = BTreeMap<RegisterKey, usize>;

#[derive(Debug, Default)]
pub struct Loading {
    pub transactions: Requests,
    /// The registers loaded so far, including absent ones. All requests of the turn share them.
    pub states: BTreeMap<RegisterKey, RegisterState>,
    /// The sizes of the records that exceeded the limit of their load.
    pub sizes: SmallMap<RegisterKey, usize>,
    /// `ranges` and `readers` hold indexes into this, so a lister stays even if its requests have left.
    listers: Vec<Lister>,
    ranges: Vec<TransactionRange>,
    /// The queries.
    readers: Vec<Reader>,
}

/// Links a transaction to the lister of one of its ranges.
#[derive(Debug, PartialEq, Eq)]
struct TransactionRange {
    op: OpId,
    lister: usize,
}

/// Builds one wave. For each request, it adds loads, continues a listing, refuses the request, or finds it complete.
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
            return self.add_query((op, key, request), route.partition, term, memory, env);
        };
        if transaction.ranges().is_some() {
            seed_defects(transaction, env);
            // The result depends on the tombstones too. If a majority does not ensure the two zones that the
            // request needs, they must be loaded, because the load copies them to a second zone.
            let skips_deleted = request.min_zones == MinZones::One || !route.one_zone_has_majority;
            for scan in range_scans(transaction, env) {
                let lister = self.shared_lister(scan, skips_deleted);
                self.ranges.push(TransactionRange { op, lister });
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

    /// Collects the results of the listing rounds that have enough votes.
    pub fn tally(&mut self, finality: Finality<'_>, cx: &mut Context) -> Result<(), Lost> {
        self.listers.iter_mut().try_for_each(|lister| lister.tally(finality, cx))
    }

    /// The ranges on which queries are about to open snapshots. Valid only once the last wave is loaded.
    pub fn openings(&self) -> impl Iterator<Item = &Range<Bytes>> {
        let holds = self.readers.iter().map(|it| it.opens(&self.listers[it.lister], &self.states));
        holds.flatten().map(|hold| &hold.keys)
    }

    /// Returns the registers to load next, starts the listing rounds that are due, and refuses requests that have
    /// proved too large. Loading is complete when the wave is empty and no listing round is running.
    pub fn next_wave(
        &mut self,
        term: &Proposing<'_>,
        route: &Arc<Route>,
        runs: &mut DeletedRuns,
        results: &mut Results,
        cx: &mut Context,
    ) -> Wave {
        // Loads end at different times, but the turn shows one instant. A value that has expired since its load is
        // therefore loaded again, which stores its tombstone.
        let now = time(&cx.env).earliest;
        self.states.retain(|_, state| state.expiry().is_none_or(|expiry| expiry > now));
        // The listers must see the loaded tombstones before those are dropped.
        self.listers.iter_mut().for_each(|lister| lister.learn(&self.states, runs, &cx.env));
        self.drop_tombstones();

        let Self { transactions, states, sizes, listers, ranges, readers } = self;
        let (ballot, snapshots, wave) = (term.stamps.ballot, &*term.snapshots, Wave::new());
        let mut planner = Planner { states, sizes, ballot, route, runs, snapshots, wave };
        let mut keep_or_refuse = |op: OpId, planned: Result<(), RegisterError>| {
            planned.map_err(|error| results.push_back((op, Err(error)))).is_ok()
        };
        transactions.retain(|(op, request)| {
            let is_own = |lister: usize| ranges.contains(&TransactionRange { op: *op, lister });
            let own = listers.iter_mut().enumerate().filter(|(index, _)| is_own(*index));
            let own_listers = own.map(|(_, lister)| lister).collect();
            keep_or_refuse(*op, planner.plan_transaction(request, own_listers, cx))
        });
        readers.retain(|reader| {
            let lister = &mut listers[reader.lister];
            let awaits_listing = lister.round.is_some();
            awaits_listing || keep_or_refuse(reader.op, planner.plan_query(reader, lister, cx))
        });
        planner.wave
    }

    /// Builds each query's page, once loading is complete. The caller must confirm the ballot before it sends them,
    /// because a deposed proposer's pages may be stale.
    pub fn take_pages(
        &mut self,
        partition: Partition,
        term: &mut Proposing<'_>,
        memory: &mut TurnMemory,
        cx: &mut Context,
    ) -> Vec<Finished> {
        let mut answering = Answering { partition, states: &self.states, term, memory };
        let finish = |reader: Reader| {
            let result = reader.result(&self.listers[reader.lister], &mut answering, cx);
            (reader.op, reader.request, result)
        };
        std::mem::take(&mut self.readers).into_iter().map(finish).collect()
    }

    /// Cancels the listing rounds, and returns the requests, which the caller must refuse.
    pub fn abandon(mut self, env: &mut Env) -> Vec<OpId> {
        self.rounds().for_each(|round| round.cancel(env));
        let transactions = self.transactions.iter().map(|(op, _)| *op);
        transactions.chain(self.readers.iter().map(|reader| reader.op)).collect()
    }

    fn add_query(
        &mut self,
        (op, key, request): (OpId, RegisterKey, Queued),
        partition: Partition,
        term: &mut Proposing<'_>,
        memory: &TurnMemory,
        env: &mut Env,
    ) {
        let query = query_of(&request);
        let (scan, mut since) = (query.scan(&key), None);
        let lister = match &query.hold {
            // A scan reads the replicas itself and only opens its snapshot here, so it lists an empty range.
            _ if query.form == Form::Kept => {
                self.shared_lister(RangeScan { keys: Range::default(), ..scan }, true)
            }
            // A later page of a snapshot. If that has a gap, only a tombstone reveals a delete in the gap.
            Some(Hold { id: Some(id), keys, .. }) => {
                let of_term = &mut OfTerm { partition, stamps: term.stamps, memory };
                since = Some(term.snapshots.resume(*id, keys, of_term, env));
                let skips_deleted = since == Some(id.stamp);
                self.push_lister(Lister::new(scan, skips_deleted))
            }
            Some(_) | None => self.shared_lister(scan, true),
        };
        let hurry_at = env.now.mono.after_micros(HOLD_TIMEOUTS * env.config.tuning.replica_timeout);
        self.readers.push(Reader { op, key, request, lister, hurry_at, since });
    }

    /// Forgets loaded tombstones. They count toward no limit of a transaction, so its ranges could otherwise fill the
    /// memory with them. A query's page ends after a bounded number.
    fn drop_tombstones(&mut self) {
        let Self { transactions, states, listers, ranges, .. } = self;
        ranges.iter().for_each(|range| listers[range.lister].drop_deleted(states));
        if !ranges.is_empty() && states.len() > 2 * TurnLimit::ITEMS_MAX {
            // A tombstone that is still named or listed must stay, or the next wave would load it again.
            let named = transactions.iter().flat_map(|(_, request)| keys_of(request));
            let listed = listers.iter().flat_map(|lister| &lister.listing.keys);
            let mut needed: Vec<_> = named.chain(listed).collect();
            needed.cold_sort();
            states.retain(|key, state| state.value.is_some() || needed.binary_search(&key).is_ok());
        }
    }

    /// Finds or adds the lister of a range, and returns its index. A query that continues a snapshot shares its
    /// lister with nobody, because it adds the names of the snapshot's kept states to the listing.
    fn shared_lister(&mut self, scan: RangeScan, skips_deleted: bool) -> usize {
        let is_private = |at| self.readers.iter().any(|it| it.lister == at && it.since.is_some());
        let fits = |at: &usize| self.listers[*at].lists(&scan, skips_deleted) && !is_private(*at);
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
        // A transaction lists forward, so a single listing is already sorted.
        let mut listed: Vec<_> = listers.iter().flat_map(|it| &it.listing.keys).collect();
        if listers.len() > 1 {
            listed.cold_sort();
            listed.dedup();
        }
        let name_bytes = self.check_range_limits(&listed, &listers)?;
        let mut keys: Vec<&RegisterKey> = keys_of(request).iter().collect();
        keys.retain(|key| listed.binary_search(key).is_err());
        keys.extend(listed);

        // The fixed limit comes first: a larger allowance would not help a transaction that exceeds it.
        let loaded_bytes: usize =
            keys.iter().filter_map(|key| self.states.get(*key)).map(RegisterState::size).sum();
        Transaction::admit(loaded_bytes, Allowance::UNLIMITED)?;
        keys.retain(|key| !self.states.contains_key(*key));
        let unloaded_bytes: usize = keys.iter().map(|key| self.known_size(key, cx)).sum();
        let needed = (name_bytes + loaded_bytes + unloaded_bytes).min(Transaction::BYTES_MAX);
        let is_listed = listers.iter().all(|lister| lister.listing.is_complete);
        check_allowance(request, needed, if is_listed { needed } else { Transaction::BYTES_MAX })?;

        // Load all known names before listing more, so that an oversized range is refused early.
        let room = request.allowance.bytes().min(Transaction::BYTES_MAX) - loaded_bytes;
        if keys.is_empty() {
            let share = room / listers.len().max(1);
            listers.iter_mut().for_each(|it| it.extend(share, self.runs, self.asking(request), cx));
        } else {
            self.add_loads(&keys[..keys.len().min(WAVE_KEYS)], room, cx);
        }
        Ok(())
    }

    /// Refuses a transaction whose ranges hold too many items. Returns the size of the loaded items' names.
    fn check_range_limits(
        &self,
        listed: &[&RegisterKey],
        listers: &[&mut Lister],
    ) -> Result<usize, RegisterError> {
        let exists = |key: &RegisterKey| self.states.get(key).is_some_and(|it| it.value.is_some());
        let existing = || listed.iter().copied().filter(|&key| exists(key));
        let name_bytes: usize = existing().map(|key| key.stored().bytes().len()).sum();
        let items = listers.iter().map(|it| it.existing).fold(existing().count(), usize::max);
        if items > TurnLimit::ITEMS_MAX || name_bytes > TurnLimit::BYTES_MAX {
            return Err(RegisterError::TooLarge);
        }
        Ok(name_bytes)
    }

    fn plan_query(
        &mut self,
        reader: &Reader,
        lister: &mut Lister,
        cx: &mut Context,
    ) -> Result<(), RegisterError> {
        let (request, query) = (&reader.request, reader.query());
        let snapshot = reader.snapshot(self.route.partition, self.snapshots)?;
        // Two quorums can list different unfinished creates. Each page includes every item that the turn has loaded,
        // or two pages of the same instant could contradict each other.
        lister.include(self.states.iter().filter(|it| it.1.value.is_some()).map(|it| it.0));
        if let Some(snapshot) = snapshot {
            // An item that was deleted after the snapshot opened may not be listed, but belongs on the page.
            let kept = snapshot.states(lister.reach()).map(|it| it.0);
            let more_than_a_page = query.items_max() + 1;
            let kept: Vec<_> = match query.direction {
                Direction::Forward => kept.take(more_than_a_page).collect(),
                Direction::Backward => kept.rev().take(more_than_a_page).collect(),
            };
            lister.include(kept.iter());
        }

        let loaded = Loaded { present: self.states, kept: snapshot.map(|it| &it.kept) };
        let covered = query.coverage(&lister.listing, loaded);
        // Even a short page covers a record, because the next page starts after its last one.
        if covered.is_finished || (covered.records > 0 && cx.env.now.mono >= reader.hurry_at) {
            return Ok(());
        }

        let rest = lister.listing.keys[covered.records..].iter();
        let count = (query.limit as usize).max(covered.records).clamp(WAVE_KEYS_MIN, WAVE_KEYS);
        let keys: Vec<_> = rest.filter(|key| !self.states.contains_key(*key)).take(count).collect();
        let needed = covered.bytes + keys.first().map_or(0, |key| self.known_size(key, cx));
        check_allowance(request, needed, query.form.bytes_max())?;
        let room =
            request.allowance.bytes().min(query.form.bytes_max()).saturating_sub(covered.bytes);
        if keys.is_empty() {
            lister.extend(room, self.runs, self.asking(request), cx);
            // No round starts if the rest of the range is known to be deleted. The listing is then complete, and
            // the kept states in that part must still be included.
            if lister.round.is_none() {
                return self.plan_query(reader, lister, cx);
            }
        } else {
            self.add_loads(&keys, room, cx);
        }
        Ok(())
    }

    /// Adds keys to the wave in order, until their known sizes exceed `room` bytes. `keys` must not be empty.
    fn add_loads(&mut self, keys: &[&RegisterKey], room: usize, cx: &Context) {
        let equal_share = (room / keys.len()).max(SMALL_BYTES);
        let mut known_bytes = 0;
        for &key in keys {
            let size = self.known_size(key, cx);
            // Twice the known size, because the record may have grown since.
            let limit = self.wave.entry(key.clone()).or_default();
            *limit = (*limit).max(equal_share).max(2 * size);
            known_bytes += size;
            if known_bytes > room {
                return;
            }
        }
    }

    /// The size of a record that an earlier load or the cache has found to be large, or else zero.
    fn known_size(&self, key: &RegisterKey, cx: &Context) -> usize {
        let hint = cx.store.cache.size_hint(self.route.partition, key.stored());
        self.sizes.get(key).copied().unwrap_or(hint)
    }

    fn asking(&self, request: &Queued) -> Asking<'_> {
        Asking { ballot: self.ballot, route: self.route, trace: request.trace }
    }
}

/// Refuses a request that needs more than its allowance. The refusal reports more than `needed`, up to `may_need`,
/// because each retry with a larger allowance queues again and repeats the work.
fn check_allowance(request: &Queued, needed: usize, may_need: usize) -> Result<(), Oversized> {
    let ample = (GROWTH * needed).min(may_need).max(needed);
    request.allowance.check(needed).or_else(|_| request.allowance.check(ample))
}

/// The keys that a transaction names. A query has none.
pub fn keys_of(request: &Queued) -> &[RegisterKey] {
    if let Operation::Transact(transaction) = &request.operation { transaction.keys() } else { &[] }
}

/// The key of a transaction's request.
pub fn key_of(request: &Queued) -> &RegisterKey {
    let Operation::Transact(transaction) = &request.operation else {
        unreachable!("it is a transaction")
    };
    transaction.key()
}

/// What to list for each range step. A step that closes or reopens a group reads no range.
fn range_scans(transaction: &Transaction, env: &Env) -> Vec<RangeScan> {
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
    // One item more than the limit proves that the range is too large.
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
