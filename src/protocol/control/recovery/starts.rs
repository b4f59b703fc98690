//! Decides from a peer's mark (see [`super::marks`]) whether this disk was rolled back.
//!
//! A disk records each start of a process, and the commit at which its recovery ended. A peer's mark *m* is the
//! highest commit that a process announced. That commit was lost if the next start recovered less:
//!
//! ```text
//!   rollback ⇔ another process was started under the generation of m's
//!           ∨ no later start is known here
//!           ∨ m.number > recovered by the first later start
//! ```
//!
//! The disk's current commit number proves nothing. It may have been rolled back while that peer was away, and
//! have grown since.

use std::ops::Bound::{Excluded, Unbounded};

use coterie_base::{Boot, CommitNumber, Generation, NodeId, SmallMap};

use crate::codec::{DecodeError, Reader, Write};
use crate::control::interface::Identity;
use crate::control::wire::encoding::{put, put_u64};
use crate::control::wire::messages::CommitMark;
use crate::step::Change;

pub(crate) const STARTS_KEY: &[u8] = b"control/starts";
const STARTS_MAX: usize = 64;

/// A process that was started on this disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Start {
    boot: u64,
    recovered: CommitNumber,
}

/// The last starts on a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Starts {
    of: NodeId,
    by_generation: SmallMap<Generation, Start>,
}

impl Starts {
    pub(crate) fn new(of: NodeId) -> Self {
        Self { of, by_generation: SmallMap::new() }
    }

    /// Discards the starts if the disk has a new node ID.
    pub(crate) fn still_of(self, id: NodeId) -> Self {
        if self.of == id { self } else { Self::new(id) }
    }

    /// Records the start of this process. The returned write must precede every other commit.
    pub(crate) fn begin(&mut self, me: &Identity) -> Change {
        let start = Start { boot: me.boot.0, recovered: me.recovered };
        self.by_generation.insert(me.generation, start);
        while self.by_generation.len() > STARTS_MAX {
            let Some(least) = self.least_telling() else { break };
            self.by_generation.remove(&least);
        }
        self.to_stored()
    }

    pub(crate) fn to_stored(&self) -> Change {
        put(STARTS_KEY, |out| self.encode(out))
    }

    /// The start to drop: the one in the older half whose successor recovered the fewest further commits, and so
    /// detects nearly the same rollbacks. A crash loop therefore displaces its own starts, and not older evidence.
    fn least_telling(&self) -> Option<Generation> {
        let next = self.by_generation.values().skip(1);
        let gaps = self.by_generation.iter().zip(next).map(|((generation, start), next)| {
            (next.recovered.0.saturating_sub(start.recovered.0), *generation)
        });
        gaps.take(STARTS_MAX / 2).min().map(|(_, generation)| generation)
    }

    /// If a mark proves a rollback, returns the generation and the recovered commit of the start that shows it.
    pub(crate) fn forgotten(
        &self,
        mark: CommitMark,
        me: Boot,
    ) -> Option<(Generation, CommitNumber)> {
        // This process's own commits are no evidence against it.
        if mark.number == CommitNumber(0) || mark.boot == me.0 {
            return None;
        }
        // The disk is an old copy if it has used the mark's generation for another process, or has not passed it.
        let twin = self.by_generation.get_key_value(&mark.generation);
        let twin = twin.filter(|(_, start)| start.boot != mark.boot);
        let mut later = self.by_generation.range((Excluded(mark.generation), Unbounded));
        let later = later.next();
        let unknown =
            twin.or_else(|| self.by_generation.last_key_value().filter(|_| later.is_none()));
        // Only the first later start counts, because the disk may have grown past the mark since.
        let less = later.filter(|(_, start)| mark.number > start.recovered);
        unknown.or(less).map(|(generation, start)| (*generation, start.recovered))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.of.0.to_le_bytes());
        out.varint(self.by_generation.len() as u64);
        for (generation, start) in &self.by_generation {
            put_u64(out, generation.0);
            put_u64(out, start.boot);
            put_u64(out, start.recovered.0);
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let of = NodeId(r.u128()?);
        let count = r.count(24)?;
        let entry = |_| {
            let (generation, boot) = (Generation(r.u64()?), r.u64()?);
            Ok((generation, Start { boot, recovered: CommitNumber(r.u64()?) }))
        };
        let by_generation = (0..count).map(entry).collect::<Result<_, DecodeError>>()?;
        Ok(Self { of, by_generation })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use coterie_base::NodeName;

    use super::*;

    fn identity(generation: u64, boot: u64, recovered: u64) -> Identity {
        Identity {
            id: NodeId(1),
            name: NodeName::new("node-0").unwrap(),
            generation: Generation(generation),
            boot: Boot(boot),
            recovered: CommitNumber(recovered),
        }
    }

    /// A disk on which these processes were started: generation, boot and what was recovered.
    fn disk(started: &[(u64, u64, u64)]) -> Starts {
        let mut starts = Starts::new(NodeId(1));
        for &(generation, boot, recovered) in started {
            let change = starts.begin(&identity(generation, boot, recovered));
            let stored: Bytes = change.value.unwrap();
            assert_eq!(Starts::decode(&mut Reader::new(stored)), Ok(starts.clone()));
        }
        starts
    }

    fn mark(generation: u64, boot: u64, number: u64) -> CommitMark {
        CommitMark { generation: Generation(generation), boot, number: CommitNumber(number) }
    }

    #[test]
    fn a_peer_that_remembers_more_than_was_recovered_shows_a_rollback() {
        let rollback = |mark| disk(&[(5, 7, 100)]).forgotten(mark, Boot(7)).is_some();
        assert!(!rollback(CommitMark::default()));
        assert!(!rollback(mark(4, 1, 100)));
        assert!(rollback(mark(4, 1, 101)));
        assert!(!rollback(mark(5, 7, 101)), "announced by this very process");
        assert!(rollback(mark(5, 1, 100)), "a generation that this disk never knew of");
        assert!(rollback(mark(9, 1, 100)));
    }

    #[test]
    fn a_rollback_is_detected_even_after_the_disk_has_grown_past_the_mark() {
        // The process of generation 5 had come to 120; its disk was rolled back to 100, and went on to 150.
        let rolled_back = disk(&[(4, 1, 80), (5, 2, 90), (6, 3, 100), (7, 4, 150)]);
        let found = Some((Generation(6), CommitNumber(100)));
        assert_eq!(rolled_back.forgotten(mark(5, 2, 120), Boot(4)), found);
        assert_eq!(rolled_back.forgotten(mark(5, 2, 100), Boot(4)), None);
        assert_eq!(rolled_back.forgotten(mark(6, 3, 150), Boot(4)), None);
        // It was rolled back to before that process had started: another one has its generation.
        let rolled_back = disk(&[(4, 1, 80), (5, 3, 85), (6, 4, 150)]);
        assert!(rolled_back.forgotten(mark(5, 2, 84), Boot(4)).is_some());
    }

    #[test]
    fn a_disk_that_takes_a_new_id_begins_with_no_past() {
        let mut starts = disk(&[(5, 7, 100)]).still_of(NodeId(2));
        starts.begin(&Identity { id: NodeId(2), ..identity(6, 8, 100) });
        assert_eq!(starts.forgotten(mark(5, 9, 90), Boot(8)), None);
    }

    #[test]
    fn a_crash_loop_erases_no_evidence_of_a_rollback() {
        // Rolled back from 120 to 100; then it grew to 150, and died two hundred times.
        let mut all = vec![(4, 1, 80), (5, 2, 90), (6, 3, 100)];
        all.extend((0..200).map(|at| (7 + at, 4 + at, 150 + at)));
        let disk = disk(&all);
        assert_eq!(disk.by_generation.len(), STARTS_MAX);
        let found = Some((Generation(6), CommitNumber(100)));
        assert_eq!(disk.forgotten(mark(5, 2, 120), Boot(203)), found);
        assert_eq!(disk.forgotten(mark(205, 202, 349), Boot(203)), None);
    }
}
