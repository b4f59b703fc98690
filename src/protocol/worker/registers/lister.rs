//! Asks a quorum for the register names in a range, in as many rounds as a query or a transaction needs.
//!
//! It leaves out the names whose tombstones are known to be final, so they are never loaded. They then count like names
//! that have no record. Unless a round completes the listing, its last name stays, because it marks how far the listing
//! reaches.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::TraceContext;

use super::deleted_runs::{DeletedRuns, Run, hull};
use super::round::{Round, Tally};
use super::shared::Lost;
use crate::defect::SeededDefect;
use crate::model::register::{Ballot, Listing, LocalCopy, RegisterKey, RegisterState, TurnLimit};
use crate::model::{Direction, RangeScan, just_after};
use crate::wire::Question;
use crate::worker::services::{Context, Env, Route};

/// A round asks for this many times the names that are listed, so that tombstones cost few rounds.
const GROWTH: usize = 8;
/// A round may read this much, however small its request's allowance is.
const BYTES_MIN: usize = 16 << 10;

#[derive(Debug)]
pub struct Lister {
    /// The whole range, and the limits of the first round.
    scan: RangeScan,
    /// False if its caller needs to load every tombstone.
    skips_deleted: bool,
    pub listing: Listing,
    /// How many of its names are known to exist before they are loaded.
    pub existing: usize,
    /// The number of names received, including the skipped tombstones.
    listed: usize,
    pub round: Option<Box<Round>>,
    /// The names that `learn` has not processed yet, each with whether it was skipped as a tombstone.
    trail: VecDeque<(RegisterKey, bool)>,
    stretch: Stretch,
}

/// The tombstones that have followed the last existing register.
#[derive(Debug)]
struct Stretch {
    /// The key bound just past that register, or the start of the range if there is none.
    edge: Bytes,
    deleted: Option<Range<Bytes>>,
    count: usize,
}

#[derive(Clone, Copy)]
pub struct Asking<'a> {
    pub ballot: Ballot,
    pub route: &'a Arc<Route>,
    pub trace: Option<TraceContext>,
}

/// Which of the proposer's own copies are final.
#[derive(Clone, Copy)]
pub struct Finality<'a> {
    pub ballot: Ballot,
    pub is_settled: bool,
    /// Whether a key may have changed since it was listed, or is changing.
    pub is_changing: &'a dyn Fn(&RegisterKey) -> bool,
}

impl Lister {
    pub fn new(scan: RangeScan, skips_deleted: bool) -> Self {
        let edge = match scan.direction {
            Direction::Forward => scan.keys.start.clone(),
            Direction::Backward => scan.keys.end.clone(),
        };
        Self {
            listing: Listing { is_complete: scan.keys.is_empty(), ..Listing::default() },
            scan,
            skips_deleted,
            existing: 0,
            listed: 0,
            round: None,
            trail: VecDeque::new(),
            stretch: Stretch { edge, deleted: None, count: 0 },
        }
    }

    pub fn lists(&self, scan: &RangeScan, skips_deleted: bool) -> bool {
        self.scan == *scan && self.skips_deleted == skips_deleted
    }

    /// The stored keys that it has covered.
    pub fn reach(&self) -> Range<Bytes> {
        self.listing.reach(&self.scan)
    }

    /// Starts a round that lists about `bytes` of records, unless one is running or the listing is complete.
    pub fn extend(
        &mut self,
        bytes: usize,
        runs: &DeletedRuns,
        asking: Asking<'_>,
        cx: &mut Context,
    ) {
        if self.round.is_some() || self.listing.is_complete {
            return;
        }
        let mut scan = self.scan.clone();
        scan.bytes_max =
            scan.bytes_max.min(u32::try_from(bytes.max(BYTES_MIN)).unwrap_or(u32::MAX));
        if let Some(last) = self.listing.keys.last() {
            scan.skip_through(last.stored());
            let count = (GROWTH * self.listed).min(TurnLimit::ITEMS_MAX);
            scan.count_max = scan.count_max.max(u32::try_from(count).unwrap_or(u32::MAX));
        }
        if self.skips_deleted {
            runs.skip(&mut scan);
        }
        if scan.keys.is_empty() {
            self.listing.is_complete = true;
            return;
        }
        let Asking { ballot, route, trace } = asking;
        let question = Question::List(Box::new(scan));
        self.round = Some(Round::start(ballot, question, route.clone(), trace, cx).into());
    }

    /// Takes the listings, once a quorum has sent them. Until the partition is settled, any replica may hold the
    /// only copy of an unknown create, so it also waits for the others that are likely to answer.
    pub fn tally(&mut self, finality: Finality<'_>, cx: &mut Context) -> Result<(), Lost> {
        let Some(round) = &self.round else { return Ok(()) };
        match round.tally(cx) {
            Tally::Pending => return Ok(()),
            Tally::Lost => return Err(Lost),
            Tally::Won if !finality.is_settled && round.expects_more(1, cx) => return Ok(()),
            Tally::Won => round.cancel(&mut cx.env),
        }
        let Question::List(scan) = round.question() else { unreachable!("it only lists") };
        let is_local = cx.env.has(SeededDefect::QueryListsLocally);
        let grants = round.grants().filter(|it| !is_local || it.0 == round.route().view.me);
        let listings: Vec<_> = grants.filter_map(|it| it.1.listing.as_deref()).collect();
        let Listing { keys, is_complete, .. } = Listing::merge(&listings, scan);
        let own = round.own_grant().and_then(|it| it.listing.as_deref());
        let mut own = own.into_iter().flat_map(|it| it.keys.iter().zip(&it.copies)).peekable();
        // This is the index of the last name, which an incomplete listing never skips. In a complete listing, it lies
        // past the end.
        let marker = keys.len().saturating_sub(usize::from(!is_complete));
        self.listed += keys.len();
        for (index, key) in keys.into_iter().enumerate() {
            let copy = own.next_if(|it| *it.0 == key).and_then(|it| *it.1);
            // Only a final tombstone may be skipped. Otherwise another replica may hold a newer value. `None` means
            // that only a load can tell whether the register exists.
            let exists = copy.filter(|it| finality.holds(&key, *it)).map(|it| it.exists);
            let is_skipped = self.skips_deleted && exists == Some(false) && index < marker;
            self.existing += usize::from(exists == Some(true));
            self.trail.push_back((key.clone(), is_skipped));
            self.listing.keys.extend((!is_skipped).then_some(key));
        }
        self.listing.is_complete = is_complete;
        self.round = None;
        Ok(())
    }

    /// Adds those of the keys that lie in the part of the range that it has covered.
    pub fn include<'a>(&mut self, keys: impl Iterator<Item = &'a RegisterKey>) {
        self.listing.include(keys, &self.scan);
    }

    /// Reports the runs of tombstones that lie before the first register that is not loaded.
    pub fn learn(
        &mut self,
        states: &BTreeMap<RegisterKey, RegisterState>,
        runs: &mut DeletedRuns,
        env: &Env,
    ) {
        let (direction, deleted_min) = (self.scan.direction, env.config.tuning.deleted_run_min);
        let mut report = |stretch: &Stretch| {
            if let Some(deleted) = stretch.deleted.clone() {
                let keys = hull(&deleted, &(stretch.edge.clone()..stretch.edge.clone()));
                runs.learn(Run { keys, deleted }, stretch.count, deleted_min);
            }
        };
        let is_known = |it: &mut (RegisterKey, bool)| it.1 || states.contains_key(&it.0);
        let mut has_advanced = false;
        while let Some((key, _)) = self.trail.pop_front_if(is_known) {
            has_advanced = true;
            let name = key.stored().bytes();
            let own = Bytes::copy_from_slice(name)..just_after(name);
            if states.get(&key).is_some_and(|it| it.value.is_some()) {
                report(&self.stretch);
                let edge = if direction == Direction::Forward { own.end } else { own.start };
                self.stretch = Stretch { edge, deleted: None, count: 0 };
            } else {
                let deleted = &mut self.stretch.deleted;
                *deleted = Some(deleted.as_ref().map_or_else(|| own.clone(), |it| hull(it, &own)));
                self.stretch.count += 1;
            }
        }
        if has_advanced {
            report(&self.stretch);
        }
    }

    /// Leaves out the names that have been loaded as deleted, so that they count toward no limit.
    pub fn drop_deleted(&mut self, states: &BTreeMap<RegisterKey, RegisterState>) {
        let marker = self.listing.keys.last().cloned();
        let is_deleted = |key: &RegisterKey| states.get(key).is_some_and(|it| it.value.is_none());
        self.listing.keys.retain(|key| !is_deleted(key) || Some(key) == marker.as_ref());
    }
}

impl Finality<'_> {
    /// A copy of the current ballot is final once its batch has ended, because a term never abandons an Accept.
    fn holds(self, key: &RegisterKey, copy: LocalCopy) -> bool {
        (self.is_settled || copy.ballot == self.ballot) && !(self.is_changing)(key)
    }
}
