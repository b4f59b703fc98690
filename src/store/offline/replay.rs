//! Reads every intact batch of an engine's journals, including those after a damaged one.

use std::fs::File;

use coterie_base::CommitNumber;
use coterie_base::text::count;

use crate::journal;
use crate::journal::{Batch, Fault, Item, Journal};
use crate::point::Secret;
use crate::window::JournalBuffer;

/// A replay in progress.
pub(super) struct Replay {
    /// Evidence that durable writes are missing.
    pub(super) problems: Vec<String>,
    secret: Secret,
    /// The commit that the next batch follows.
    commit: CommitNumber,
    sequence: Option<u64>,
    /// Whether the secret has verified a batch. It never does if the directory's identity is lost.
    knows_secret: bool,
}

impl Replay {
    /// Passes each write and its sequence number to `apply`, oldest first. `flushed` is the newest
    /// commit in the tables.
    pub(super) fn run(
        journals: &[Journal],
        secret: Secret,
        flushed: CommitNumber,
        mut apply: impl FnMut(u64, Item),
    ) -> Self {
        let mut replay = Self {
            problems: Vec::new(),
            secret,
            commit: flushed,
            sequence: None,
            knows_secret: false,
        };
        for Journal { path, .. } in journals {
            let name = path.file_name().unwrap_or_default().display();
            let problem = match File::open(path).and_then(|it| Ok((it.metadata()?.len(), it))) {
                Ok((len, file)) => replay.read(JournalBuffer::new(file, len), &mut apply),
                Err(error) => Some(format!("cannot be read: {error}")),
            };
            replay.problems.extend(problem.map(|problem| format!("the journal {name} {problem}")));
        }
        replay
    }

    /// Reads one journal and returns its first problem. A torn write at the end is not a problem.
    fn read(
        &mut self,
        mut window: JournalBuffer<File>,
        apply: &mut impl FnMut(u64, Item),
    ) -> Option<String> {
        let (mut problem, mut skipped_from) = (None, None);
        loop {
            let offset = window.offset();
            let batch = match journal::parse(window.rest(), self.secret) {
                Ok(batch) if skipped_from.is_none() || self.is_genuine(&batch) => batch,
                Err(Fault::Short) if window.extend() => continue,
                _ if window.rest().is_empty() => break,
                _ => {
                    skipped_from.get_or_insert(offset);
                    window.skip_to(journal::START);
                    continue;
                }
            };
            let is_in_order = journal::in_order(self.sequence, batch.sequence);
            let missing = || self.missing_before(&batch);
            if let Some(from) = skipped_from.take() {
                problem.get_or_insert_with(|| format!("is corrupt at byte {from}{}", missing()));
            } else if !is_in_order || journal::lost_before(batch.point, Some(self.commit)) {
                problem.get_or_insert_with(|| {
                    format!("lacks writes before byte {offset}{}", missing())
                });
            }
            // The checksum does not cover the sequence number, so the position in the file decides.
            let sequence = match self.sequence {
                Some(previous) if !is_in_order => previous.saturating_add(1),
                _ => batch.sequence,
            };
            self.sequence = Some(sequence);
            self.knows_secret |= batch.point.is_some();
            self.commit = batch.point.map_or(self.commit, |it| it.point.number);
            journal::items(&window.rest()[..batch.len]).for_each(|item| apply(sequence, item));
            window.advance(batch.len);
        }
        problem.or_else(|| window.close().is_err().then(|| "has unreadable sectors".to_owned()))
    }

    /// The number of commits between the last one and `batch`, as the end of a sentence.
    fn missing_before(&self, batch: &Batch) -> String {
        let number = batch.point.map_or(0, |it| it.point.number.0);
        match number.saturating_sub(self.commit.0.saturating_add(1)) {
            0 => String::new(),
            missing => format!(" (up to {} lost)", count(missing, "commit")),
        }
    }

    /// Whether a batch that was found by searching is one of this journal's, and not part of a value. A client cannot
    /// forge a commit point, whose checksum includes the directory's secret. Until the secret has verified a batch, it
    /// may be the wrong one, and only the sequence number can decide.
    fn is_genuine(&self, batch: &Batch) -> bool {
        (batch.point.is_some() || !self.knows_secret)
            && journal::in_order(self.sequence, batch.sequence)
    }
}
