//! The commands between MULTI and EXEC, and whether they can run.

use std::collections::HashSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::metrics::Reason;
use crate::protocol::register::RegisterKey;
use crate::redis::parser;
use crate::redis::reply::{Error, ErrorKind};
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
    /// The first key that it names.
    key: Option<Bytes>,
    /// Whether it names another key too, or has an exclusive command.
    is_split: bool,
    /// Whether the client has sent a command before it had the previous reply.
    pub(super) is_pipelined: bool,
    /// The reply to EXEC once a command has been refused.
    abort: Option<Error>,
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

    pub(super) fn doom(&mut self, error: &Error) {
        let abort = match self.abort.take() {
            Some(first) => first,
            None if error.is_refusal() => aborted(error).because(None),
            None => {
                Error::of(ErrorKind::ExecAbort, "Transaction discarded because of previous errors.")
            }
        };
        *self = Self { abort: Some(abort), ..Self::default() };
    }

    pub(super) fn queue(&mut self, command: &'static Command, args: &[Bytes]) -> Result<(), Error> {
        use ConnectionCommand::{Auth, Hello, Select};
        let not_allowed = || format!("Command '{}' not allowed inside a transaction", command.name);
        if let Run::Transaction(_) | Run::Exclusive(ExclusiveCommand::Watch) = command.run {
            return Err(not_allowed().into());
        } else if command.is_subscription()
            || matches!(command.run, Run::Connection(Auth | Hello | Select))
        {
            return Err(Error::refusal(not_allowed()).because(Reason::Unsupported));
        } else if self.abort.is_some() {
            return Ok(());
        }
        self.bytes += parser::size(args);
        if self.bytes > BYTES_MAX {
            return Err(too_large());
        }
        self.is_split |= matches!(command.run, Run::Exclusive(_));
        for key in command.keys_in(args) {
            self.is_split |= *self.key.get_or_insert_with(|| Bytes::copy_from_slice(key)) != *key;
        }
        // A copy, because a small argument would otherwise keep a whole read buffer alive.
        self.commands.push((command, args.iter().map(|it| Bytes::copy_from_slice(it)).collect()));
        Ok(())
    }

    /// Whether it has a command that cannot share a request with others.
    pub(super) fn has_exclusive_command(&self) -> bool {
        self.commands.iter().any(|(command, _)| matches!(command.run, Run::Exclusive(_)))
    }

    pub(super) fn first_key(&self) -> Option<&Bytes> {
        self.key.as_ref()
    }

    pub(super) fn only_key(&self, database: u8) -> Option<RegisterKey> {
        let key = self.key.as_ref().filter(|_| !self.is_split)?;
        RegisterKey::in_database(database, key)
    }

    /// Fails if the queued commands must be atomic and cannot be. This does not wait for EXEC, because
    /// phpredis reports any error of EXEC like a WATCH conflict.
    pub(super) fn check_atomic(
        &self,
        database: u8,
        watch: &Watch,
        allows_non_atomic: bool,
    ) -> Result<(), Error> {
        if let Watch::On(watched, _) = watch {
            let is_watched = |key: &Bytes| watched.database() == database && watched.name() == key;
            if self.is_split || !self.key.as_ref().is_none_or(is_watched) {
                return Err(Error::refusal(
                    "after WATCH, a transaction can use only the watched key",
                )
                .because(Reason::SeveralKeys));
            }
        } else if self.is_split && !allows_non_atomic {
            return Err(not_atomic("a transaction"));
        }
        Ok(())
    }

    /// Fails if EXEC must not run it.
    pub(super) fn check(&self, watch: &Watch) -> Result<(), Error> {
        let mut keys = self.commands.iter().flat_map(|(command, args)| command.keys_in(args));
        let is_unprotected = match watch {
            Watch::Off | Watch::On(..) => false,
            Watch::Failed(failed) => keys.any(|key| failed.contains(&xxh3_64(key))),
            Watch::Broken => true,
        };
        if let Some(abort) = &self.abort {
            Err(abort.clone())
        } else if is_unprotected {
            Err(aborted(&Error::fixed("an earlier WATCH on this connection has failed")))
        } else {
            Ok(())
        }
    }
}

pub(super) fn too_large() -> Error {
    Error::refusal(format!("a transaction is limited to {BYTES_MAX} bytes"))
}

pub(super) fn aborted(cause: &Error) -> Error {
    let hides_code = cause.kind == ErrorKind::Generic || cause.is_refusal();
    let why = if hides_code { cause.message() } else { cause.text() };
    Error::new(ErrorKind::ExecAbort, format!("Transaction discarded because of: {why}"))
        .because(cause.reason())
}

pub(super) fn not_atomic(what: &str) -> Error {
    Error::refusal(format!(
        "{what} over several keys cannot be atomic in Coterie; use one key or a plain pipeline, or \
         set redis.allow_non_atomic = true on the server to run it key by key"
    ))
    .because(Reason::NonAtomic)
}
