//! Write history: keeps a late attempt of a retried request from undoing a newer write.
//!
//! A retried request can be stored twice, under two dots. For example:
//!
//! 1. Set A times out, and is stored only on a node that is then cut off.
//! 2. The client retries A on the other nodes, and then overwrites it with Set B.
//! 3. The node returns. B has not seen the dot of the first attempt, so the merge keeps both as siblings.
//!
//! Each sibling therefore *lists* the requests that it replaced, and reads skip a listed sibling. Here, B lists A.
//!
//! An *update* is a write with a context, and a *plain* write has none. A plain write that has not read a majority of
//! the replicas is *blind*. `Lineage` selects what a read returns in three stages:
//!
//! 1. `unreplaced` skips the listed siblings. A new write inherits its list and its cutoffs from the rest.
//! 2. `current` also skips those that a cutoff hides (see `cutoff`), and those that yield to another write.
//! 3. `readable` also skips tombstones and expired values. If one of those is plain, it hides earlier plain values.
//!
//! Invariants:
//!
//! - A sibling's history is fixed when the sibling is written, except that its value can be freed. Merges only carry it
//!   along: dropping listed siblings would make merging depend on its order.
//! - A record without any history is encoded in format 1, which the first release reads.

use coterie_base::{Actor, Dot, RequestId, Stamp, Wall};
use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::cutoff::Cutoffs;
use super::sibling::Sibling;
use super::vector::VersionVector;
use crate::codec::{DecodeError, Reader, Write};

/// A retry is recognised across this many later writes.
pub const REPLACES_MAX: usize = 8;
/// The length of a full list. An attempt that is too late to be recognised counts as a new write. The spare entry keeps
/// it from pushing out a request whose retry is still in time.
const LISTED_MAX: usize = REPLACES_MAX + 1;
/// Requests that the decoder accepts, so that a later release can list more in the same format.
const REPLACES_DECODED_MAX: u8 = 32;
/// The first byte of a history holds its [`Basis`] in these bits, and its length in the others.
const BASIS_BITS: u8 = 0xc0;

/// The histories of a record's siblings.
pub(super) type Histories = SmallVec<(Dot, History), 1>;

/// Identifies a request by its id and its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub(super) u64);

/// How a sibling was written. The default describes a sibling of record format 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    basis: Basis,
    /// The requests that it replaced, newest first.
    replaces: Vec<Fingerprint>,
    /// The sibling's own fingerprint, once its value has been freed.
    pub(super) freed: Option<Fingerprint>,
    /// Which unseen writes count as replaced.
    pub(super) cutoffs: Cutoffs,
}

/// The cutoffs and the list that a context carries from its read to its write. The write's coordinator may lack the
/// siblings that the context covers, and then cannot inherit from them directly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Heritage {
    pub(super) cutoffs: Cutoffs,
    replaces: Vec<Fingerprint>,
}

/// What a write knew of earlier writes, and so how far its list can be trusted. The values are part of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
enum Basis {
    /// An update. Every other basis is that of a plain write.
    #[default]
    Context = 0x00,
    /// The write read a majority of the replicas first.
    Majority = 0x80,
    /// The write knew only the copies that its coordinator could reach.
    Blind = 0xc0,
    /// Blind, and it replaced another blind write, which may be the newer request. Its list is *doubtful*.
    BlindOverBlind = 0x40,
}

/// The siblings of a record with their histories, both sorted by dot.
#[derive(Clone, Copy)]
pub(super) struct Lineage<'a> {
    pub(super) siblings: &'a [Sibling],
    pub(super) histories: &'a [(Dot, History)],
    /// Returns the fingerprint of a sibling with a request ID. A record computes it, and a digest has it stored.
    pub(super) identify: fn(&Sibling) -> Option<Fingerprint>,
}

impl Fingerprint {
    /// The fingerprint of a Set of `value`, or of a Delete.
    pub(crate) fn new(request: RequestId, value: Option<&[u8]>) -> Self {
        let id = xxh3_64(&request.0);
        Self(value.map_or(id, |value| xxh3_64_with_seed(value, id)))
    }

    pub(super) fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }

    pub(super) fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    pub(super) fn of(sibling: &Sibling) -> Option<Self> {
        sibling.request.map(|_| Self::of_content(sibling))
    }

    /// Like [`Self::of`], but a missing request ID counts as zero.
    pub(super) fn of_content(sibling: &Sibling) -> Self {
        Self::new(sibling.request.unwrap_or(RequestId([0; 16])), sibling.value().map(AsRef::as_ref))
    }
}

impl History {
    pub(super) const NONE: &Self =
        &Self { basis: Basis::Context, replaces: Vec::new(), freed: None, cutoffs: Cutoffs::NONE };

    /// Whether its sibling was written without a context.
    pub(super) fn is_plain(&self) -> bool {
        self.basis != Basis::Context
    }

    /// Whether its sibling was written with neither a context nor a read of a majority.
    pub(super) fn is_blind(&self) -> bool {
        matches!(self.basis, Basis::Blind | Basis::BlindOverBlind)
    }

    /// Adds the cutoffs and the list that the write's context carries.
    pub(super) fn inherit(&mut self, heritage: &Heritage) {
        self.cutoffs = self.cutoffs.inherit(heritage.cutoffs);
        let merged = merge_lists(&[&self.replaces, &heritage.replaces]);
        self.replaces = merged.take(LISTED_MAX).collect();
    }

    /// Lists `alias` too, if `request` is listed.
    pub(super) fn add_alias(&mut self, request: Fingerprint, alias: Fingerprint) {
        if self.replaces.contains(&request) {
            self.replaces.push(alias);
        }
    }

    pub(super) fn encoded_len(&self) -> usize {
        1 + 8 * self.replaces.len() + self.freed.map_or(0, |_| 9) + self.cutoffs.encoded_len()
    }

    pub(super) fn encode(&self, out: &mut impl Write) {
        #[expect(clippy::cast_possible_truncation, reason = "at most REPLACES_DECODED_MAX")]
        out.put_u8(self.basis as u8 | self.replaces.len() as u8);
        self.replaces.iter().for_each(|request| out.put_u64_le(request.0));
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let head = reader.u8()?;
        let count = head & !BASIS_BITS;
        if count > REPLACES_DECODED_MAX {
            return Err(DecodeError::Malformed("write history"));
        }
        let mut replaces = Vec::with_capacity(count.into());
        for _ in 0..count {
            replaces.push(Fingerprint(reader.u64()?));
        }
        let plain = [Basis::Majority, Basis::Blind, Basis::BlindOverBlind];
        let basis = plain.into_iter().find(|it| *it as u8 == head & BASIS_BITS).unwrap_or_default();
        Ok(Self { basis, replaces, freed: None, cutoffs: Cutoffs::NONE })
    }
}

impl Heritage {
    pub(super) fn encoded_len(&self) -> usize {
        self.cutoffs.encoded_len() + 1 + 8 * self.replaces.len()
    }

    pub(super) fn encode(&self, out: &mut impl Write) {
        self.cutoffs.encode(out);
        out.varint(self.replaces.len() as u64);
        self.replaces.iter().for_each(|request| out.put_u64_le(request.0));
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (cutoffs, count) = (Cutoffs::decode(reader)?, reader.count(8)?);
        if cutoffs == Cutoffs::NONE || count > REPLACES_DECODED_MAX.into() {
            return Err(DecodeError::Malformed("cutoffs"));
        }
        let replaces = (0..count).map(|_| reader.u64().map(Fingerprint));
        Ok(Self { cutoffs, replaces: replaces.collect::<Result<_, _>>()? })
    }
}

impl<'a> Lineage<'a> {
    /// The history of a new write. `covered` is its context or, for a plain write, the record's version vector.
    pub(super) fn next(
        self,
        context: Option<&VersionVector>,
        read_majority: bool,
        covered: &VersionVector,
    ) -> History {
        let basis = match context {
            Some(_) => Basis::Context,
            None if read_majority => Basis::Majority,
            None if self.histories.iter().any(|(_, it)| it.is_blind()) => Basis::BlindOverBlind,
            None => Basis::Blind,
        };
        // Inherit nothing from a listed sibling. It is a stale attempt: its list would push out more recent requests,
        // and its cutoffs would hide newer writes.
        let mut superseded = self.unreplaced();
        superseded.retain(|sibling| covered.covers(sibling.dot));
        let cutoffs = self.inherited_cutoffs(&superseded);
        History { basis, replaces: self.list_for_successor(&superseded), freed: None, cutoffs }
    }

    /// What a context of this record carries. `None` if there are no cutoffs, so that most contexts stay short.
    pub(super) fn heritage(self) -> Option<Heritage> {
        let siblings = self.unreplaced();
        let cutoffs = Some(self.inherited_cutoffs(&siblings)).filter(|it| *it != Cutoffs::NONE)?;
        // Leave out doubtful lists. An update's list is always trusted, so a wrong entry that it inherited
        // would hide an acknowledged write.
        let trusted = siblings.iter().rev().filter(|it| !self.is_doubtful(it));
        let lists: SmallVec<_, 1> = trusted.map(|it| self.trusted_list(it)).collect();
        Some(Heritage { cutoffs, replaces: merge_lists(&lists).take(LISTED_MAX).collect() })
    }

    /// The cutoffs that a write inherits by superseding these siblings.
    fn inherited_cutoffs(self, siblings: &[&Sibling]) -> Cutoffs {
        let cutoffs = siblings.iter().map(|it| self.history(it.dot).cutoffs);
        cutoffs.fold(Cutoffs::NONE, Cutoffs::inherit)
    }

    /// If a sibling lists the request, returns a dot with which to acknowledge its retry. The request's own dot is no
    /// longer known, so this one is made up, and sorts just before that sibling.
    pub(super) fn replaced_request(self, request: Fingerprint) -> Option<Dot> {
        let successor = self.siblings.iter().find(|it| self.trusted_list(it).contains(&request))?;
        Some(Dot::new(Actor(request.0), Stamp(successor.dot.stamp.0.saturating_sub(1))))
    }

    /// The requests that a sibling replaced, or none if its list may be wrong.
    ///
    /// For example, A is acknowledged, and the first attempt of B then reaches only an isolated node. A delayed attempt
    /// of A overwrites it there, and lists B. That list would hide the acknowledged retry of B. A doubtful list is
    /// therefore ignored if a sibling that is not doubtful shows another attempt of its writer, here of A.
    fn trusted_list(self, sibling: &Sibling) -> &'a [Fingerprint] {
        let mut informed = self.siblings.iter().filter(|it| !self.is_doubtful(it)).peekable();
        // The `peek` only avoids hashing the value when there is nothing to compare it with.
        if self.is_doubtful(sibling)
            && informed.peek().is_some()
            && let Some(request) = self.fingerprint_of(sibling)
            && informed.any(|other| {
                other.request == sibling.request
                    || self.history(other.dot).replaces.contains(&request)
            })
        {
            return &[];
        }
        &self.history(sibling.dot).replaces
    }

    /// Whether an attempt of this request has a list that `trusted_list` ignores.
    pub(super) fn has_ignored_list(self, request: RequestId) -> bool {
        let mut attempts = self.siblings.iter().filter(|it| it.request == Some(request));
        attempts.any(|it| self.trusted_list(it).len() < self.history(it.dot).replaces.len())
    }

    /// The fingerprint by which histories list a sibling, if it has a request ID.
    fn fingerprint_of(self, sibling: &Sibling) -> Option<Fingerprint> {
        sibling.request?;
        self.history(sibling.dot).freed.or_else(|| (self.identify)(sibling))
    }

    fn is_doubtful(self, sibling: &Sibling) -> bool {
        self.history(sibling.dot).basis == Basis::BlindOverBlind
    }

    /// The siblings that no trusted list names, oldest first.
    pub(super) fn unreplaced(self) -> SmallVec<&'a Sibling, 1> {
        match self.siblings {
            [only] => SmallVec::from([only]),
            all => {
                let listed: Vec<&Fingerprint> =
                    all.iter().flat_map(|it| self.trusted_list(it)).collect();
                let is_listed = |sibling: &Sibling| {
                    !listed.is_empty()
                        && self.fingerprint_of(sibling).is_some_and(|it| listed.contains(&&it))
                };
                let left: SmallVec<_, _> = all.iter().filter(|it| !is_listed(it)).collect();
                // Two retried writes can list each other. Keep them all then, or the key would look absent.
                if left.is_empty() { all.iter().collect() } else { left }
            }
        }
    }

    /// The siblings that reads and the check for conflicts consider, oldest first. It includes tombstones.
    pub(super) fn current(self) -> Vec<&'a Sibling> {
        let mut left = self.unreplaced().into_vec();
        // Even an ignored list hides the siblings with earlier timestamps. Otherwise a second attempt of a blind write
        // would bring back what the first one replaced.
        let doubtful: Vec<Dot> =
            left.iter().filter(|it| self.is_doubtful(it)).map(|it| it.dot).collect();
        for dot in doubtful {
            let is_listed = |request| self.history(dot).replaces.contains(&request);
            left.retain(|it| it.dot >= dot || !self.fingerprint_of(it).is_some_and(is_listed));
        }
        // Cutoffs apply after the lists, so that a late attempt of a replaced delete hides nothing.
        let holders = left.clone();
        left.retain(|it| !holders.iter().any(|holder| self.cuts_off(holder, it)));
        // This comes last, because a write does not yield to a plain write that is itself hidden.
        let winner = self.yielding_winner(&left);
        left.retain(|it| !self.yields(it) || Some(it.dot) == winner);
        left
    }

    /// Of the siblings that yield, the only one that reads consider. Beside a plain write, there is none.
    fn yielding_winner(self, current: &[&Sibling]) -> Option<Dot> {
        if current.iter().any(|it| self.is_plain(it)) {
            return None;
        }
        let yielding = current.iter().filter(|it| self.yields(it));
        // A bulk delete removes only what it has read, so a value wins over a delete. A freed value
        // still has its expiry, so freeing it does not change the winner.
        let rank = |it: &&&Sibling| (it.value().is_some() || it.expiry.is_some(), it.dot);
        yielding.max_by_key(rank).map(|it| it.dot)
    }

    fn yields(self, sibling: &Sibling) -> bool {
        self.history(sibling.dot).cutoffs.yields_from.is_some()
    }

    /// The stamp of the last plain write that `context` supersedes, directly or through writes that yield.
    pub(super) fn last_plain_in(self, context: &VersionVector) -> Stamp {
        let superseded = self.unreplaced().into_iter().filter(|it| context.covers(it.dot));
        let stamp = |sibling: &Sibling| {
            let history = self.history(sibling.dot);
            history.is_plain().then_some(sibling.dot.stamp).or(history.cutoffs.yields_from)
        };
        superseded.filter_map(stamp).max().unwrap_or(Stamp(0))
    }

    /// Whether the cutoffs of `holder` hide `sibling`.
    fn cuts_off(self, holder: &Sibling, sibling: &Sibling) -> bool {
        let (ours, theirs) = (self.history(holder.dot), self.history(sibling.dot));
        if theirs.is_plain() {
            ours.cutoffs.hide_plain(sibling.dot.stamp, ours.is_plain())
        } else {
            ours.cutoffs.hide_update(sibling.dot.stamp, theirs.cutoffs)
        }
    }

    /// Whether the sibling's write had read a majority.
    pub(super) fn is_checked(self, sibling: &Sibling) -> bool {
        self.history(sibling.dot).basis == Basis::Majority
    }

    /// Whether the sibling was written without a context.
    pub(super) fn is_plain(self, sibling: &Sibling) -> bool {
        self.history(sibling.dot).is_plain()
    }

    /// The values that a read may return at `wall`, oldest first.
    pub(super) fn readable(self, wall: Wall) -> Vec<&'a Sibling> {
        let mut left = self.current();
        let is_plain = |sibling: &Sibling| self.is_plain(sibling);
        // Among plain writes the last one wins, even if it is a tombstone or has expired. Skipping
        // only that sibling would bring an older value back.
        let last_dead = left.iter().rev().find(|it| is_plain(it) && !it.is_live(wall));
        let last_dead = last_dead.map(|sibling| sibling.dot);
        left.retain(|it| it.is_live(wall) && !(is_plain(it) && Some(it.dot) < last_dead));
        left
    }

    pub(super) fn history(self, dot: Dot) -> &'a History {
        let found = self.histories.binary_search_by_key(&dot, |(dot, _)| *dot);
        found.map_or(History::NONE, |at| &self.histories[at].1)
    }

    /// The histories of `siblings`, taken from `sources`. A freed copy's history wins, because a merge keeps the freed
    /// sibling, and only that history has its fingerprint.
    pub(super) fn histories_of(siblings: &[Sibling], sources: &[Self]) -> Histories {
        let find = |sibling: &Sibling| {
            let found = sources.iter().map(|source| source.history(sibling.dot));
            let found = found.filter(|history| *history != History::NONE);
            Some((sibling.dot, found.min_by_key(|history| history.freed.is_none())?.clone()))
        };
        siblings.iter().filter_map(find).collect()
    }

    /// The list of a new write: the siblings that it supersedes, newest first, and then their own lists, merged.
    fn list_for_successor(self, superseded: &[&Sibling]) -> Vec<Fingerprint> {
        let newest_first = || superseded.iter().rev();
        let lists: SmallVec<_, 1> = newest_first().map(|it| self.trusted_list(it)).collect();
        let inherited = merge_lists(&lists);
        let mut replaces = Vec::new();
        for request in newest_first().filter_map(|it| self.fingerprint_of(it)).chain(inherited) {
            if replaces.len() < LISTED_MAX && !replaces.contains(&request) {
                replaces.reserve_exact(LISTED_MAX - replaces.len());
                replaces.push(request);
            }
        }
        replaces
    }
}

/// Merges lists that are each newest first into one, newest first.
///
/// A request's *age* is the number of writes that are known to have followed it. Where lists disagree, the highest age
/// counts, so that a stale list cannot push out newer requests.
fn merge_lists(lists: &[&[Fingerprint]]) -> impl Iterator<Item = Fingerprint> + use<> {
    let mut ages = SmallVec::<(Fingerprint, usize), LISTED_MAX>::new();
    // Two passes, because a later list can raise the ages in an earlier one.
    for list in lists.iter().chain(lists) {
        let mut age = 0;
        for &request in *list {
            match ages.iter_mut().find(|(listed, _)| *listed == request) {
                Some((_, known_age)) => {
                    // The rest of this list is older still, so it ages too.
                    age = age.max(*known_age);
                    *known_age = age;
                }
                None => ages.push((request, age)),
            }
            age += 1;
        }
    }
    ages.sort_by_key(|(_, age)| *age);
    ages.into_iter().map(|(request, _)| request)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::model::record::{Content, Record};

    const NOW: Wall = Wall(1_000);

    /// Request `id`, written at `stamp`. An empty value stands for a Delete.
    fn attempt(id: u8, stamp: u64, value: &'static str) -> Sibling {
        let content =
            if value.is_empty() { Content::Tombstone } else { Content::Value(value.into()) };
        let dot = Dot::new(Actor(stamp), Stamp(stamp));
        Sibling { dot, content, expiry: None, request: (id != 0).then_some(RequestId([id; 16])) }
    }

    fn plain(writes: impl IntoIterator<Item = Sibling>) -> Record {
        writes
            .into_iter()
            .fold(Record::default(), |old, new| old.write_with_history(None, true, new))
    }

    fn shown(record: &Record) -> Vec<Bytes> {
        record.visible(NOW).iter().filter_map(|sibling| sibling.value().cloned()).collect()
    }

    fn lists(record: &Record, id: u8, value: &str) -> bool {
        let request = Fingerprint::new(RequestId([id; 16]), Some(value.as_bytes()));
        record.replaced_request(request).is_some()
    }

    #[test]
    fn a_second_attempt_of_a_replaced_request_is_hidden_whatever_its_timestamp() {
        let orphan = plain([attempt(1, 99, "old")]);
        let overwritten = plain([attempt(1, 1, "old"), attempt(2, 2, "new")]).merge(&orphan);
        assert_eq!((overwritten.siblings().len(), shown(&overwritten)), (2, vec!["new".into()]));
        let deleted = plain([attempt(1, 1, "old"), attempt(2, 2, "")]).merge(&orphan);
        assert_eq!(shown(&deleted), [""; 0]);
    }

    #[test]
    fn a_request_is_listed_across_nine_writes_and_no_more() {
        let after = |later: u8| plain((1..=1 + later).map(|id| attempt(id, id.into(), "v")));
        assert!(lists(&after(9), 1, "v"));
        assert!(!lists(&after(10), 1, "v"));
        assert!(!lists(&after(8), 1, "other content"));
    }

    #[test]
    fn a_late_attempt_does_not_push_recent_requests_out_of_the_list() {
        let chain = |ids: std::ops::RangeInclusive<u8>| ids.map(|id| attempt(id, id.into(), "v"));
        let orphan = plain(chain(1..=9).chain([attempt(10, 99, "v")]));
        let merged = plain(chain(1..=17)).merge(&orphan);
        let next = merged.write_with_history(None, true, attempt(18, 100, "v"));
        assert!((9..=17).all(|id| lists(&next, id, "v")));
    }

    #[test]
    fn the_stale_list_of_a_concurrent_write_does_not_push_recent_requests_out() {
        let chain = |ids: std::ops::RangeInclusive<u8>| ids.map(|id| attempt(id, id.into(), "v"));
        let slow = plain(chain(1..=8).chain([attempt(50, 50, "v")]));
        let next =
            plain(chain(1..=15)).merge(&slow).write_with_history(None, true, attempt(51, 51, "v"));
        assert!((8..=15).chain([50]).all(|id| lists(&next, id, "v")));
    }

    #[test]
    fn a_late_attempt_on_an_isolated_node_does_not_replace_the_newer_request_that_it_met() {
        let blind = |old: Record, new| old.write_with_history(None, false, new);
        let isolated =
            [attempt(2, 2, "new"), attempt(1, 9, "old")].into_iter().fold(Record::default(), blind);
        let retried = plain([attempt(1, 1, "old"), attempt(2, 3, "new")]);
        assert_eq!(shown(&retried.merge(&isolated)), ["new"]);
        // Here the retry comes after the isolated node is back, and must not count as replaced.
        let healed = plain([attempt(1, 1, "old")]).merge(&isolated);
        assert!(!lists(&healed, 2, "new"));
        assert!(!lists(&healed.write_with_history(None, true, attempt(2, 10, "new")), 2, "new"));
    }

    #[test]
    fn a_second_blind_attempt_does_not_revive_what_the_first_one_replaced() {
        let blind = |old: Record, new| old.write_with_history(None, false, new);
        let first = [attempt(1, 1, "a"), attempt(2, 3, "b"), attempt(3, 4, "c")];
        let first = first.into_iter().fold(Record::default(), blind);
        let orphans = [attempt(1, 2, "a"), attempt(3, 5, "c")];
        let orphans = orphans.map(|orphan| blind(Record::default(), orphan));
        assert_eq!(shown(&first.merge(&orphans[0]).merge(&orphans[1])), ["c"]);
    }

    #[test]
    fn two_retried_writes_that_replace_each_other_are_ordered_by_timestamp() {
        let one = plain([attempt(1, 1, "a"), attempt(2, 3, "b")]);
        let other = plain([attempt(2, 2, "b"), attempt(1, 4, "a")]);
        assert_eq!(shown(&one.merge(&other)), ["b", "a"]);
    }

    #[test]
    fn a_newer_plain_tombstone_or_expired_value_hides_older_plain_values() {
        let value = plain([attempt(0, 5, "v")]);
        let expired = Sibling { expiry: Some(NOW), ..attempt(0, 6, "short") };
        assert_eq!(shown(&value.merge(&plain([attempt(0, 6, "")]))), [""; 0]);
        assert_eq!(shown(&value.merge(&plain([expired]))), [""; 0]);
        assert_eq!(shown(&value.merge(&plain([attempt(0, 4, "")]))), ["v"]);
    }

    #[test]
    fn timestamps_hide_neither_writes_with_a_context_nor_those_of_format_1() {
        let (none, empty) = (VersionVector::default(), Record::default());
        let tombstone = plain([attempt(0, 6, "")]);
        let with_context = empty.write_with_history(Some(&none), true, attempt(0, 5, "v"));
        let format_1 = empty.write(&none, attempt(0, 5, "v"));
        assert_eq!(shown(&with_context.merge(&tombstone)), ["v"]);
        assert_eq!(shown(&format_1.merge(&tombstone)), ["v"]);
        let delete_with_context = empty.write_with_history(Some(&none), true, attempt(0, 6, ""));
        assert_eq!(shown(&plain([attempt(0, 5, "v")]).merge(&delete_with_context)), ["v"]);
    }

    #[test]
    fn a_delete_and_an_empty_value_are_different_requests() {
        let id = RequestId([1; 16]);
        assert_ne!(Fingerprint::new(id, None), Fingerprint::new(id, Some(b"")));
    }

    #[test]
    fn only_a_record_with_history_uses_format_2() {
        let with = plain([attempt(1, 1, "v")]);
        let without = with.write(with.seen(), attempt(2, 2, "v"));
        assert_eq!((with.encode()[0], without.encode()[0]), (2, 1));
        // The same record has no second encoding.
        let mut padded = without.encode().to_vec();
        padded[0] = 2;
        padded.push(0);
        assert_eq!(Record::decode(padded.into()), Err(DecodeError::Malformed("write history")));
    }

    #[test]
    fn the_decoder_accepts_32_listed_requests() {
        let listing = |count: u8| {
            let mut bytes = plain([attempt(1, 1, "v")]).encode().to_vec();
            *bytes.last_mut().unwrap() |= count;
            bytes.resize(bytes.len() + 8 * usize::from(count), 7);
            Record::decode(bytes.clone().into()).map(|record| record.encode() == bytes)
        };
        assert_eq!(listing(32), Ok(true));
        assert_eq!(listing(33), Err(DecodeError::Malformed("write history")));
    }
}
