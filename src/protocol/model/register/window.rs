//! Selects the commands of a pipeline that run together, and still take effect in order.
//!
//! 1. The connection claims a [place](super::place) for each key of its next commands.
//! 2. It takes the longest *prefix* of commands whose places were all granted. These take effect together,
//!    at a moment when all the places exist. The next commands on one other key form the *tail*, which
//!    needs no place because nothing follows it.
//! 3. It sends one request for each key. If a place was lost meanwhile, [`repeat_from`] decides.
//!
//! This is two-phase locking without waiting. If too little is granted, the round runs without places.

use rustc_hash::FxHashMap;

use super::key::RegisterKey;
use super::place::{Access, Claim, Place, Reservation};

/// The keys of a window. It narrows after a partial round, because unused places delay other clients.
const WIDTH_MIN: usize = 4;
const WIDTH_MAX: usize = 256;
/// A connection that often gains nothing claims nothing for up to this many rounds.
const PAUSE_MAX: u32 = 31;

/// What one command does to one key. A command over several keys has consecutive steps.
pub struct Step<'a> {
    pub command: usize,
    pub key: &'a RegisterKey,
    pub access: Access,
    /// Such a step keeps its place until the round ends.
    pub may_publish: bool,
    /// The step joins a window only if its key is among the first `keys_max`.
    pub keys_max: usize,
}

/// How many keys a connection claims in a round, and when it claims none. Both adapt to contention.
#[derive(Debug)]
pub struct PipelineWindow {
    width: usize,
    /// The rounds that are still to run without claims, and how many the last pause had.
    pause: u32,
    last_pause: u32,
}

/// The commands that may form the next round.
#[derive(Debug)]
pub struct Candidates {
    pub claims: Vec<Claim>,
    /// The command of each step, and the index of its key. The claims have the same indexes.
    steps: Vec<(usize, usize)>,
    may_publish: bool,
}

pub struct Assignment {
    /// The place of each step of the round, or `None` in the tail. Empty if nothing was gained.
    pub places: Vec<Option<Place>>,
    pub unused: Vec<Place>,
}

/// What became of a step, as far as it matters to [`repeat_from`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has not run, because its place was dropped.
    Lost,
    MayHaveWritten,
}

impl Default for PipelineWindow {
    fn default() -> Self {
        Self { width: WIDTH_MAX, pause: 0, last_pause: 0 }
    }
}

impl PipelineWindow {
    /// `None` if the first command should run without places.
    pub fn select<'a>(&mut self, all: impl Iterator<Item = Step<'a>>) -> Option<Candidates> {
        if self.pause > 0 {
            self.pause -= 1;
            return None;
        }
        let (mut indexes, mut chosen) = (FxHashMap::default(), Vec::<(Step<'a>, usize)>::new());
        for step in all {
            let next = indexes.len();
            let index = *indexes.entry(step.key).or_insert(next);
            if index >= self.width.min(step.keys_max) {
                chosen.truncate(chosen.partition_point(|it| it.0.command < step.command));
                // Commands with several keys may need a wider window to gain anything.
                if chosen.last().map(|it| it.0.command) == chosen.first().map(|it| it.0.command) {
                    self.widen();
                }
                break;
            }
            chosen.push((step, index));
        }
        let mut claims = Vec::<Claim>::new();
        for (Step { key, access, .. }, index) in &chosen {
            // Several steps on one key share a claim. It stays a read only if all of them read.
            match claims.get_mut(*index) {
                None => claims.push(Claim { key: (*key).clone(), access: *access }),
                Some(claim) if (claim.access, *access) == (Access::Read, Access::Read) => {}
                Some(claim) => claim.access = Access::Write,
            }
        }
        // One key, or one command, is in order without places.
        if claims.len() < 2 || chosen.first()?.0.command == chosen.last()?.0.command {
            return None;
        }
        let may_publish = chosen.iter().any(|it| it.0.may_publish);
        let steps = chosen.into_iter().map(|(step, index)| (step.command, index)).collect();
        let mut candidates = Candidates { claims, steps, may_publish };
        let last = candidates.claims.len() - 1;
        // The last key needs no claim if all its commands can be the tail.
        if candidates.ends(|index| index < last).1 == candidates.steps.len() {
            candidates.claims.pop();
        }
        Some(candidates)
    }

    /// Takes the answers to the claims, in their order. The commands before `plain_end` could form a round
    /// without places.
    pub fn assign(
        &mut self,
        candidates: &Candidates,
        answers: &[Reservation],
        plain_end: usize,
    ) -> Assignment {
        let place = |index: usize| answers.get(index)?.place();
        let (prefix, end) = candidates.ends(|index| place(index).is_some());
        // Places are worth using only if the round then runs more commands than it could without them.
        let gains = prefix > 0 && candidates.steps[end - 1].0 >= plain_end;
        let (prefix, end) = if gains { (prefix, end) } else { (0, 0) };
        let (steps, used) = (&candidates.steps[..end], candidates.keys(prefix));
        let denial = answers.iter().find(|it| it.place().is_none());
        match denial {
            None => self.widen(),
            // The takeovers run in parallel, and the next round finds them done.
            Some(Reservation::TakingOver) => {}
            Some(_) => self.width = (2 * used).max(WIDTH_MIN),
        }
        // Contention that made the claims useless doubles the pause. Any other round halves it.
        if !gains && denial.is_some_and(|it| *it != Reservation::TakingOver) {
            self.last_pause = (2 * self.last_pause + 1).min(PAUSE_MAX);
            self.pause = self.last_pause;
        } else {
            self.last_pause /= 2;
        }
        Assignment {
            places: steps.iter().map(|it| place(it.1)).collect(),
            unused: (used..answers.len()).filter_map(place).collect(),
        }
    }

    /// The next round runs without places, so that a repeated command cannot be lost again.
    pub fn on_repeat(&mut self) {
        self.pause = self.pause.max(1);
    }

    fn widen(&mut self) {
        self.width = (2 * self.width).min(WIDTH_MAX);
    }
}

impl Candidates {
    /// The number of keys in the first steps.
    fn keys(&self, steps: usize) -> usize {
        self.steps[..steps].iter().map(|it| it.1 + 1).max().unwrap_or(0)
    }

    /// The number of steps in the prefix, and in the prefix and the tail.
    fn ends(&self, is_granted: impl Fn(usize) -> bool) -> (usize, usize) {
        let commands = || self.steps.chunk_by(|a, b| a.0 == b.0);
        let granted = commands().take_while(|steps| steps.iter().all(|it| is_granted(it.1)));
        let (count, prefix) = granted.fold((0, 0), |sum, it| (sum.0 + 1, sum.1 + it.len()));
        // A request with several steps can stop early, and keep its place until the round ends. A tail
        // that waited for such a place of another connection could deadlock.
        let has_tail = !self.may_publish && self.keys(prefix) == prefix;
        let in_tail = |steps: &&[(usize, usize)]| {
            has_tail && steps.len() == 1 && steps[0].1 == self.steps[prefix].1
        };
        (prefix, prefix + commands().skip(count).take_while(in_tail).count())
    }
}

/// The first command to run again after places were lost. The results of all later commands must be
/// discarded. A lost command before it fails, because a later write may have taken effect.
pub fn repeat_from(fates: impl DoubleEndedIterator<Item = (usize, Fate)>) -> Option<usize> {
    let since_last_write = fates.rev().take_while(|it| it.1 == Fate::Lost);
    since_last_write.last().map(|it| it.0)
}

#[cfg(test)]
mod tests {
    use coterie_base::{NodeId, Partition};

    use super::*;
    use crate::model::register::PlaceId;

    /// Commands are words, and each letter is a key. Capitals write, and `!` may publish.
    /// Returns the claimed keys, the steps of the round with `-` for the tail, and the unused places.
    fn round(window: &mut PipelineWindow, commands: &str, busy: &str) -> [String; 3] {
        let key = |it: u8| RegisterKey::new(&[it.to_ascii_lowercase()]).unwrap();
        let mut all = Vec::new();
        for (command, word) in commands.split(' ').enumerate() {
            let letters = word.bytes().filter(u8::is_ascii_alphabetic);
            all.extend(letters.map(|it| (command, key(it), it, word.contains('!'))));
        }
        let steps = all.iter().map(|&(command, ref key, letter, may_publish)| {
            let access = if letter.is_ascii_uppercase() { Access::Write } else { Access::Read };
            Step { command, key, access, may_publish, keys_max: 5 }
        });
        let Some(candidates) = window.select(steps) else { return Default::default() };
        let letter = |it: &Claim| match it.access {
            Access::Read => char::from(it.key.name()[0]),
            _ => char::from(it.key.name()[0]).to_ascii_uppercase(),
        };
        let answer = |it: &Claim| match it.key.name()[0] {
            name if busy.as_bytes().contains(&name) => Reservation::Busy,
            name => Reservation::Granted(Place {
                proposer: NodeId(1),
                partition: Partition(0),
                id: PlaceId(name.into()),
            }),
        };
        let answers: Vec<_> = candidates.claims.iter().map(answer).collect();
        let Assignment { places, unused } = window.assign(&candidates, &answers, 1);
        let name = |it: Place| char::from(u8::try_from(it.id.0).unwrap());
        [
            candidates.claims.iter().map(letter).collect(),
            places.into_iter().map(|it| it.map_or('-', name)).collect(),
            unused.into_iter().map(name).collect(),
        ]
    }

    #[test]
    fn a_round_is_the_granted_prefix_and_the_next_commands_on_one_key() {
        for (commands, busy, expected) in [
            ("A a A", "", ["", "", ""]),
            ("ABC", "", ["", "", ""]),
            ("a B c c", "", ["aB", "ab--", ""]),
            ("a B A", "", ["AB", "aba", ""]),
            ("a bc", "", ["abc", "abc", ""]),
            ("a B b a c d", "b", ["aBcd", "a--", "cd"]),
            ("a bc d", "c", ["abc", "", "ab"]),
            ("a b cd", "d", ["abcd", "ab", "c"]),
            ("a a b", "", ["ab", "aab", ""]),
            ("a b c", "a", ["ab", "", "b"]),
            ("A! b", "", ["Ab", "ab", ""]),
            ("A! b c", "c", ["Abc", "ab", ""]),
            ("a b c d ef", "", ["abc", "abc-", ""]),
        ] {
            assert_eq!(
                round(&mut PipelineWindow::default(), commands, busy),
                expected,
                "{commands}"
            );
        }
    }

    #[test]
    fn a_connection_claims_less_often_while_its_first_key_is_busy() {
        let window = &mut PipelineWindow::default();
        let claiming = (0..100).filter(|_| !round(window, "A b", "a")[0].is_empty());
        assert_eq!(claiming.collect::<Vec<_>>(), [0, 2, 6, 14, 30, 62, 94]);
    }

    #[test]
    fn a_window_that_is_too_narrow_for_two_commands_widens() {
        let window = &mut PipelineWindow { width: WIDTH_MIN, ..PipelineWindow::default() };
        assert_eq!([(); 2].map(|()| round(window, "ABC DE", "")[1].clone()), ["", "abcde"]);
    }

    #[test]
    fn only_commands_after_the_last_write_are_repeated() {
        use Fate::{Lost, MayHaveWritten};
        let from = |fates: &[Fate]| repeat_from(fates.iter().copied().enumerate());
        assert_eq!(from(&[MayHaveWritten, Lost, Lost]), Some(1));
        assert_eq!(from(&[Lost, MayHaveWritten, Lost]), Some(2));
        assert_eq!(from(&[Lost, MayHaveWritten]), None);
    }
}
