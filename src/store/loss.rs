//! Evidence, found during recovery, that acknowledged writes are missing.

use std::path::PathBuf;

use coterie_base::CommitNumber;
use coterie_protocol::codec::DecodeError;

use super::mark::MarkError;

/// Evidence that acknowledged writes are missing.
#[derive(Debug, thiserror::Error)]
pub enum Loss {
    /// Recovery ended below the mark.
    #[error("the store was recovered up to commit {}, but had reached {}", recovered.0, marked.0)]
    Short {
        /// Where recovery ended.
        recovered: CommitNumber,
        /// The commit that the mark records.
        marked: CommitNumber,
    },
    /// There are commits, but no mark.
    #[error("the store was recovered up to commit {}, but its commit marker is missing", recovered.0)]
    NoMark {
        /// Where recovery ended.
        recovered: CommitNumber,
    },
    /// The mark is there, but neither of its slots is valid.
    #[error("the commit marker is damaged ({0})")]
    DamagedMark(MarkError),
    /// There is data, but the commit number is gone.
    #[error("the store holds data, but not the number of its newest commit")]
    NoNumber,
    /// The commit number is damaged.
    #[error("the number of the newest commit is damaged ({0})")]
    DamagedNumber(DecodeError),
    /// The journal continues past the point at which the engine would truncate it.
    #[error(
        "the journal {path} is damaged at byte {cut}, but has complete batches after that, at \
         byte {whole}"
    )]
    DamagedJournal {
        /// The file.
        path: PathBuf,
        /// The offset of the damage.
        cut: u64,
        /// The offset of the intact batch that proves the loss.
        whole: u64,
    },
    /// A file that describes the engine's tables is missing, damaged or out of date.
    #[error("{path} {how}")]
    DamagedManifest {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        how: &'static str,
    },
    /// A table cannot be read.
    #[error("a table cannot be read ({0})")]
    DamagedTable(String),
    /// A batch of the journal would be replayed out of order: old writes would win over new ones.
    #[error(
        "the journal {path} is damaged: the batch at byte {at}, or the one before it, is out of \
         order"
    )]
    DisorderedJournal {
        /// The file.
        path: PathBuf,
        /// Where the second of the two batches begins.
        at: u64,
    },
}
