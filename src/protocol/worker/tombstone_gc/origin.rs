//! How a disk came to what it holds: what that says of rounds that closed without it is told in [`super::newcomer`].

use bytes::{BufMut, Bytes, BytesMut};

use super::super::Worker;
use super::ROUNDS_PREFIX;
use crate::protocol::codec::{DecodeError, Reader, Write};
use crate::protocol::placement::View;
use crate::protocol::rounds::{Rounds, Stay};
use crate::protocol::step::{Effect, Page};
use crate::types::{NodeId, Partition};

/// What follows [`ROUNDS_PREFIX`] in the key under which it is marked how this disk has joined: no
/// partition's, which has two bytes.
const JOINED: &[u8] = b"joined";

/// How a disk came to what it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It has always been in its place; or something is left on it of what it held under another id, whose
    /// rounds it knows.
    Old,
    /// It began with nothing, when it joined or took the place of another.
    New,
    /// It has joined again: something may be left of before.
    Again,
}

/// How a disk has joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Joined {
    stay: Stay,
    /// If not, it had joined with an earlier version, too, so that something may be left of before.
    is_first: bool,
}

impl Worker {
    pub(super) fn origin(&self) -> Origin {
        let Some(view) = self.view.as_ref().filter(|view| !view.has_past) else {
            return Origin::Old;
        };
        match self.collect.joined.filter(|joined| joined.stay.id == view.me) {
            Some(Joined { is_first: true, .. }) => Origin::New,
            Some(Joined { is_first: false, .. }) => Origin::Again,
            None if view.is_replacement => Origin::New,
            None => Origin::Old,
        }
    }

    /// Whether all that is held of a partition came to this disk since it has its id, and no round of the
    /// partition was opened here since: then what is held is of what others brought, or new. Only what shows
    /// that counts: that it has joined, or took the place of another. Any other disk that does not know a closed round
    /// may have been set back.
    pub(super) fn is_newcomer_to(&self, partition: Partition) -> bool {
        self.origin() == Origin::New
            && !self.collect.has_opened(partition)
            && !self.collect.unreadable.contains(&partition)
    }

    fn stay(&self) -> Option<Stay> {
        let id = self.view.as_ref()?.me;
        let joined = self.collect.joined.map(|joined| joined.stay).filter(|stay| stay.id == id);
        Some(joined.unwrap_or(Stay { id, joined: 0 }))
    }

    /// Whether the copy of a partition was told where the rounds are, or has caught up, in this disk's present stay: it can have
    /// missed no round but the one that was open then.
    pub(super) fn is_told(&self, partition: Partition) -> bool {
        let told_in = self.collect.rounds.get(&partition).and_then(|rounds| rounds.told_in);
        told_in.is_some() && told_in == self.stay()
    }

    /// The same state, of a copy that [is told](Self::is_told).
    pub(super) fn as_told(&self, state: Rounds) -> Rounds {
        Rounds { told_in: self.stay(), ..state }
    }

    /// A member of a live version, and not of the oldest, has just joined.
    pub(super) fn mark_joined(&mut self, view: &View, out: &mut Vec<Effect>) {
        if view.oldest().my_member().is_some() {
            return;
        }
        let Some(first) = view.live().iter().find(|version| version.my_member().is_some()) else {
            return;
        };
        let stay = Stay { id: view.me, joined: first.tag().number };
        let before = self.collect.joined.filter(|before| before.stay.id == stay.id);
        let is_first = before.is_none_or(|before| before.is_first && before.stay == stay);
        let joined = Joined { stay, is_first };
        if self.collect.joined != Some(joined) {
            self.collect.joined = Some(joined);
            self.commit_meta([ROUNDS_PREFIX, JOINED].concat().into(), Some(joined.encode()), out);
        }
    }

    /// At the start: whether this disk has joined.
    pub(super) fn find_joined(&mut self, page: &Page) {
        let mark =
            page.entries.iter().find(|(key, _)| key.strip_prefix(ROUNDS_PREFIX) == Some(JOINED));
        if let Some(joined) = mark.and_then(|(_, value)| Joined::decode(value.clone()).ok()) {
            self.collect.joined = Some(joined);
        }
    }
}

impl Joined {
    fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u128_le(self.stay.id.0);
        out.bool(self.is_first);
        out.varint(self.stay.joined.into());
        out.freeze()
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let (id, is_first) = (NodeId(r.u128()?), r.bool()?);
        let joined = u32::try_from(r.varint()?).map_err(|_| DecodeError::Malformed("joined"))?;
        r.end()?;
        Ok(Self { stay: Stay { id, joined }, is_first })
    }
}
