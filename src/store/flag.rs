//! Empty files of a data directory, each of which stands for one fact.

use std::io;
use std::path::Path;

use super::directory::replace;

/// A fact that is known without the engine, because an empty file stands for it. It therefore survives when the engine
/// is lost or quarantined.
#[derive(Clone, Copy, Debug)]
pub enum Flag {
    /// The node last ran with security enforced.
    Secured,
    /// The cluster has other members than the initial ones, or more members than replicas.
    Resized,
    /// The node last ran with `recovery.accept_rollback`.
    Consent,
    /// An earlier node ID of this directory was removed from its cluster.
    Removed,
}

impl Flag {
    pub fn is_set(self, directory: &Path) -> bool {
        directory.join(self.name()).exists()
    }

    pub fn set(self, directory: &Path, is_true: bool) -> io::Result<()> {
        let file = directory.join(self.name());
        match (self.is_set(directory), is_true) {
            (false, true) => replace(&file, b""),
            (true, false) => std::fs::remove_file(file),
            (false, false) | (true, true) => Ok(()),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Secured => "SECURED",
            Self::Resized => "RESIZED",
            Self::Consent => "CONSENT",
            Self::Removed => "REMOVED",
        }
    }
}
