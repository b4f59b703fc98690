//! The commands between MULTI and EXEC, and whether they can run.

use std::collections::HashSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::protocol::register::RegisterKey;
use crate::redis::parser;
use crate::redis::reply::Error;
use crate::redis::table::{Command, ConnectionCommand, ExclusiveCommand, Run};

/// The size of the queued commands.
pub(super) const BYTES_MAX: usize = 32 << 20;
/// The keys of failed WATCH commands that a connection remembers.
const FAILED_KEYS_MAX: usize = 1024;

#[derive(Default)]
pub(super) enum Watch {
    #[default]
    Off,
    /// The key that WATCH has named, and its version then.
    On(RegisterKey, u64),
    /// WATCH does not fail in Redis, so the client may have ignored the error. It may also have put the
    /// connection back into its pool, so only a transaction on these keys is refused. They are hashed.
    Failed(HashSet<u64>),
    /// A further WATCH has failed, so every transaction is refused.
    Broken,
}

#[derive(Default)]
pub(super) struct Transaction {
    pub(super) commands: Vec<(&'static Command, Vec<Bytes>)>,
    bytes: usize,
    /// Whether a command was refused, so that EXEC must run none.
    is_doomed: bool,
}

impl Watch {
    /// A WATCH of these keys has failed.
    pub(super) fn fail(&mut self, keys: &[Bytes]) {
        match self {
            Self::Off => *self = Self::Failed(keys.iter().map(|key| xxh3_64(key)).collect()),
            Self::Failed(failed) if failed.len() + keys.len() <= FAILED_KEYS_MAX => {
                failed.extend(keys.iter().map(|key| xxh3_64(key)));
            }
            Self::On(..) | Self::Failed(_) | Self::Broken => *self = Self::Broken,
        }
    }
}

impl Transaction {
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn doom(&mut self) {
        *self = Self { is_doomed: true, ..Self::default() };
    }

    pub(super) fn queue(&mut self, command: &'static Command, args: &[Bytes]) -> Result<(), Error> {
        use ConnectionCommand::{Auth, Hello, Select, Subscribe, Unsubscribe};
        if let Run::Transaction(_)
        | Run::Exclusive(ExclusiveCommand::Watch)
        | Run::Connection(Auth | Hello | Select | Subscribe { .. } | Unsubscribe { .. }) =
            command.run
        {
            return Err(
                format!("ERR Command '{}' not allowed inside a transaction", command.name).into()
            );
        } else if self.is_doomed {
            return Ok(());
        }
        self.bytes += parser::size(args);
        if self.bytes > BYTES_MAX {
            return Err(too_large());
        }
        // A copy, because a small argument would otherwise keep a whole read buffer alive.
        self.commands.push((command, args.iter().map(|it| Bytes::copy_from_slice(it)).collect()));
        Ok(())
    }

    /// Whether it has a command that cannot share a request with others.
    pub(super) fn has_exclusive_command(&self) -> bool {
        self.commands.iter().any(|(command, _)| matches!(command.run, Run::Exclusive(_)))
    }

    /// Fails if EXEC must not run it.
    pub(super) fn check(
        &self,
        database: u8,
        watch: &Watch,
        allows_non_atomic: bool,
    ) -> Result<(), Error> {
        let mut keys = self.commands.iter().flat_map(|(command, args)| command.keys_in(args));
        let is_unprotected = match watch {
            Watch::Off | Watch::On(..) => false,
            Watch::Failed(failed) => keys.clone().any(|key| failed.contains(&xxh3_64(key))),
            Watch::Broken => true,
        };
        let is_atomic = !self.has_exclusive_command()
            && match watch {
                Watch::On(watched, _) => {
                    keys.all(|key| watched.database() == database && watched.name() == key)
                }
                Watch::Off | Watch::Failed(_) | Watch::Broken => {
                    keys.next().is_none_or(|first| keys.all(|key| key == first))
                }
            };
        if self.is_doomed {
            Err(Error::fixed("EXECABORT Transaction discarded because of previous errors."))
        } else if is_unprotected {
            Err(aborted("an earlier WATCH on this connection has failed"))
        } else if !is_atomic && matches!(watch, Watch::On(..)) {
            Err(aborted("after WATCH, a transaction can use only the watched key"))
        } else if !is_atomic && !allows_non_atomic {
            Err(aborted(&not_atomic("a transaction")))
        } else {
            Ok(())
        }
    }
}

pub(super) fn too_large() -> Error {
    format!("ERR a transaction is limited to {BYTES_MAX} bytes").into()
}

pub(super) fn aborted(why: &str) -> Error {
    let why = why.strip_prefix("ERR ").unwrap_or(why);
    format!("EXECABORT Transaction discarded because of: {why}").into()
}

pub(super) fn not_atomic(what: &str) -> String {
    format!(
        "{what} over several keys cannot be atomic in Coterie; use one key or a plain pipeline, or \
         set redis.allow_non_atomic = true on the server to run it key by key"
    )
}
