//! Write history: what keeps an acknowledged write in place when an older one turns up later.
//!
//! A retried request can be written twice, under two dots. A later write supersedes the attempt
//! that it saw, but the other attempt is concurrent with it and survives every merge. So each
//! sibling lists the requests that it replaced, and reads skip a sibling that another one lists.
//!
//! Invariants:
//!
//! - A sibling's history is fixed when the sibling is written, except that its value can be freed.
//!   Merges only carry it along: dropping listed siblings would make merging depend on its order.
//! - A record without any history is encoded in format 1, which the first release reads.

use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::cutoff::Cutoffs;
use super::sibling::Sibling;
use super::vector::VersionVector;
use crate::base::types::{Actor, Dot, RequestId, Stamp, Wall};
use crate::protocol::wire::codec::{DecodeError, Reader, Write};

/// A retry is recognised across this many later writes.
pub const REPLACES_MAX: usize = 8;
/// Requests that a write lists. An attempt that comes too late is written again, and takes the spare
/// place instead of that of a request which is still in time.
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

/// What a context hands on from the siblings that it covers, because the coordinator of its write may
/// never receive them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Heritage {
    pub(super) cutoffs: Cutoffs,
    replaces: Vec<Fingerprint>,
}

/// What a write was based on, and so how far its list can be trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(u8)]
enum Basis {
    /// A context. Every other basis is that of a *plain* write.
    #[default]
    Context = 0x00,
    /// A read of a majority.
    Majority = 0x80,
    /// Only what the coordinator could reach.
    Blind = 0xc0,
    /// The same, and that included another write without a context, which may be newer than this request.
    BlindOverBlind = 0x40,
}

/// The siblings of a record with their histories, both sorted by dot.
#[derive(Clone, Copy)]
pub(super) struct Lineage<'a> {
    pub(super) siblings: &'a [Sibling],
    pub(super) histories: &'a [(Dot, History)],
    /// The fingerprint of a sibling that has a request ID.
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
    /// The history of a new write that supersedes `covered`.
    pub(super) fn next(
        self,
        context: Option<&VersionVector>,
        read_majority: bool,
        covered: &VersionVector,
    ) -> History {
        let basis = match context {
            Some(_) => Basis::Context,
            None if read_majority => Basis::Majority,
            None if self.histories.iter().any(|it| it.1.is_blind()) => Basis::BlindOverBlind,
            None => Basis::Blind,
        };
        // A sibling that is listed already has its place in the list of a newer one. Its own list is
        // older still, and would push more recent requests out.
        let mut superseded = self.unreplaced();
        superseded.retain(|sibling| covered.covers(sibling.dot));
        let cutoffs = self.cutoffs_of(&superseded);
        History { basis, replaces: self.replaced_by(&superseded), freed: None, cutoffs }
    }

    /// Nothing without cutoffs, so that most contexts stay short. A doubtful list is left out, because
    /// that of its heir would be trusted.
    pub(super) fn heritage(self) -> Option<Heritage> {
        let siblings = self.unreplaced();
        let cutoffs = Some(self.cutoffs_of(&siblings)).filter(|it| *it != Cutoffs::NONE)?;
        let trusted = siblings.iter().rev().filter(|it| !self.is_doubtful(it));
        let lists: SmallVec<_, 1> = trusted.map(|it| self.list_of(it)).collect();
        Some(Heritage { cutoffs, replaces: merge_lists(&lists).take(LISTED_MAX).collect() })
    }

    /// What a write inherits that supersedes these siblings.
    fn cutoffs_of(self, siblings: &[&Sibling]) -> Cutoffs {
        let cutoffs = siblings.iter().map(|it| self.history(it.dot).cutoffs);
        cutoffs.fold(Cutoffs::NONE, Cutoffs::inherit)
    }

    /// The dot for the receipt of a request that a sibling has replaced, if one has. The request's
    /// own dot is no longer known, so this one only orders it just before that sibling.
    pub(super) fn replaced_request(self, request: Fingerprint) -> Option<Dot> {
        let by = self.siblings.iter().find(|it| self.list_of(it).contains(&request))?;
        Some(Dot::new(Actor(request.0), Stamp(by.dot.stamp.0.saturating_sub(1))))
    }

    /// The requests that a sibling replaced.
    ///
    /// A late attempt on an isolated node can overwrite the failed first attempt of a *newer*
    /// request there, and so list it wrongly. Such a list is ignored once a better informed sibling
    /// shows that its request was written before.
    fn list_of(self, sibling: &Sibling) -> &'a [Fingerprint] {
        let mut informed = self.siblings.iter().filter(|it| !self.is_doubtful(it)).peekable();
        if self.is_doubtful(sibling)
            && informed.peek().is_some()
            && let Some(request) = self.request_of(sibling)
            && informed.any(|it| {
                it.request == sibling.request || self.history(it.dot).replaces.contains(&request)
            })
        {
            return &[];
        }
        &self.history(sibling.dot).replaces
    }

    /// Whether an attempt of this request has replaced others, but [its list](Self::list_of) is ignored.
    pub(super) fn has_ignored_list(self, request: RequestId) -> bool {
        let mut attempts = self.siblings.iter().filter(|it| it.request == Some(request));
        attempts.any(|it| self.list_of(it).len() < self.history(it.dot).replaces.len())
    }

    /// The fingerprint by which histories list a sibling, if it has a request ID.
    fn request_of(self, sibling: &Sibling) -> Option<Fingerprint> {
        sibling.request?;
        self.history(sibling.dot).freed.or_else(|| (self.identify)(sibling))
    }

    fn is_doubtful(self, sibling: &Sibling) -> bool {
        self.history(sibling.dot).basis == Basis::BlindOverBlind
    }

    /// The siblings that no other sibling has replaced, oldest first. Two retried writes can
    /// replace each other; if that leaves none, all of them count.
    pub(super) fn unreplaced(self) -> SmallVec<&'a Sibling, 1> {
        match self.siblings {
            [only] => SmallVec::from([only]),
            all => {
                let listed: Vec<&Fingerprint> =
                    all.iter().flat_map(|it| self.list_of(it)).collect();
                let is_listed = |sibling: &Sibling| {
                    !listed.is_empty()
                        && self.request_of(sibling).is_some_and(|it| listed.contains(&&it))
                };
                let left: SmallVec<_, _> = all.iter().filter(|it| !is_listed(it)).collect();
                if left.is_empty() { all.iter().collect() } else { left }
            }
        }
    }

    /// The unreplaced siblings that reads consider, oldest first. A list that is ignored otherwise
    /// still hides the siblings that its writer beats by timestamp.
    pub(super) fn current(self) -> Vec<&'a Sibling> {
        let mut left = self.unreplaced().into_vec();
        let doubtful: Vec<Dot> =
            left.iter().filter(|it| self.is_doubtful(it)).map(|it| it.dot).collect();
        for dot in doubtful {
            let is_listed = |request| self.history(dot).replaces.contains(&request);
            left.retain(|it| it.dot >= dot || !self.request_of(it).is_some_and(is_listed));
        }
        let holders = left.clone();
        left.retain(|it| !holders.iter().any(|holder| self.cuts_off(holder, it)));
        let winner = self.yielding_winner(&left);
        left.retain(|it| !self.yields(it) || Some(it.dot) == winner);
        left
    }

    /// The one sibling that reads consider among those that yield. Beside a plain write, there is none.
    ///
    /// A bulk delete removes only what it has read, so a value wins over a delete. A freed value still has its
    /// expiry, so freeing it does not change the winner.
    fn yielding_winner(self, current: &[&Sibling]) -> Option<Dot> {
        if current.iter().any(|it| self.is_plain(it)) {
            return None;
        }
        let yielding = current.iter().filter(|it| self.yields(it));
        let rank = |it: &&&Sibling| (it.value().is_some() || it.expiry.is_some(), it.dot);
        yielding.max_by_key(rank).map(|it| it.dot)
    }

    fn yields(self, sibling: &Sibling) -> bool {
        self.history(sibling.dot).cutoffs.yields_from.is_some()
    }

    /// The stamp of the last plain write that `context` supersedes, directly or through writes that yield.
    pub(super) fn last_plain_in(self, context: &VersionVector) -> Stamp {
        let superseded = self.unreplaced().into_iter().filter(|it| context.covers(it.dot));
        let stamp = |it: &Sibling| {
            self.is_plain(it).then_some(it.dot.stamp).or(self.history(it.dot).cutoffs.yields_from)
        };
        superseded.filter_map(stamp).max().unwrap_or(Stamp(0))
    }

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

    /// The values that a read may return at `wall`, oldest first. Among writes without a context
    /// the last writer wins, also when it is a tombstone or has expired.
    pub(super) fn readable(self, wall: Wall) -> Vec<&'a Sibling> {
        let mut left = self.current();
        let is_plain = |sibling: &Sibling| self.is_plain(sibling);
        let deleted = left.iter().rev().find(|it| is_plain(it) && !it.is_live(wall));
        let deleted = deleted.map(|sibling| sibling.dot);
        left.retain(|it| it.is_live(wall) && !(is_plain(it) && Some(it.dot) < deleted));
        left
    }

    pub(super) fn history(self, dot: Dot) -> &'a History {
        let found = self.histories.binary_search_by_key(&dot, |(dot, _)| *dot);
        found.map_or(History::NONE, |at| &self.histories[at].1)
    }

    /// The histories of `siblings`, taken from `sources`. That of a freed copy wins.
    pub(super) fn histories_of(siblings: &[Sibling], sources: &[Self]) -> Histories {
        let find = |sibling: &Sibling| {
            let found = sources.iter().map(|source| source.history(sibling.dot));
            let found = found.filter(|history| *history != History::NONE);
            Some((sibling.dot, found.min_by_key(|history| history.freed.is_none())?.clone()))
        };
        siblings.iter().filter_map(find).collect()
    }

    /// What a write lists: the siblings that it supersedes, newest first, and then their own lists, merged.
    fn replaced_by(self, superseded: &[&Sibling]) -> Vec<Fingerprint> {
        let newest_first = || superseded.iter().rev();
        let lists: SmallVec<_, 1> = newest_first().map(|it| self.list_of(it)).collect();
        let inherited = merge_lists(&lists);
        let mut replaces = Vec::new();
        for request in newest_first().filter_map(|it| self.request_of(it)).chain(inherited) {
            if replaces.len() < LISTED_MAX && !replaces.contains(&request) {
                replaces.reserve_exact(LISTED_MAX - replaces.len());
                replaces.push(request);
            }
        }
        replaces
    }
}

/// Interleaves lists that are each newest first. A request that several lists share ranks as old as
/// the list that knows most writes after it, so a stale list cannot displace newer requests.
fn merge_lists(lists: &[&[Fingerprint]]) -> impl Iterator<Item = Fingerprint> + use<> {
    let mut ages = SmallVec::<(Fingerprint, usize), LISTED_MAX>::new();
    // The second pass applies to the first lists what the later ones have shown.
    for list in lists.iter().chain(lists) {
        let mut age = 0;
        for &request in *list {
            match ages.iter_mut().find(|(known, _)| *known == request) {
                Some((_, known)) => {
                    age = age.max(*known);
                    *known = age;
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
    use crate::protocol::model::record::{Content, Record};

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
    fn an_orphan_does_not_push_recent_requests_out_of_the_list() {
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
