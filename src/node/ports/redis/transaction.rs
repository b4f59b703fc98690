//! The commands between MULTI and EXEC, and whether they can run.

use std::collections::HashSet;

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_protocol::model::register::RegisterKey;
use coterie_redis::{Command, ConnectionCommand, Error, ErrorKind, ExclusiveCommand, Run, parser};
use xxhash_rust::xxh3::xxh3_64;

use super::plan::{TASK_BYTES, names_several_keys};
use super::target::{KeySet, Obstacle, Target};

/// The size of the queued commands.
pub(super) const BYTES_MAX: usize = 32 << 20;
/// What a command takes besides its arguments, both while it is queued and in the plan.
const COMMAND_BYTES: usize = 128;
/// The keys of failed WATCH commands that a connection remembers.
const FAILED_KEYS_MAX: usize = 1024;

#[derive(Default)]
pub(super) enum Watch {
    #[default]
    Off,
    /// The distinct keys that WATCH has named, and their versions then. They fit one transaction.
    On(Vec<(RegisterKey, u64)>),
    /// WATCH does not fail in a standalone Redis, so the client may have ignored the error. A
    /// transaction is refused if it writes, or if it names one of these keys. They are hashed.
    Failed(HashSet<u64>),
    /// WATCH has got MOVED. The client goes on at another node, and later uses this connection for
    /// other slots, so only a transaction on these keys is refused.
    Redirected(HashSet<u64>),
    /// One of several WATCH commands has failed, so every transaction is refused.
    Broken,
}

#[derive(Default)]
pub(super) struct Transaction {
    pub(super) commands: Vec<(&'static Command, Vec<Bytes>)>,
    bytes: usize,
    /// How often its commands name a key.
    names: usize,
    /// The first key that it names.
    key: Option<Bytes>,
    /// The watched keys, and all that it names.
    keys: KeySet,
    /// The least flexible of its commands.
    strictest: Strictness,
    /// Whether the client has sent a command before it had the previous reply.
    pub(super) is_pipelined: bool,
    /// The reply to EXEC once a command has been refused.
    abort: Option<Error>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Strictness {
    /// It can run key by key.
    #[default]
    Divisible,
    /// It needs all of its keys at once.
    Indivisible,
    /// It cannot share a request with others.
    Exclusive,
}

impl Strictness {
    fn of(command: &Command, args: &[Bytes]) -> Self {
        if matches!(command.run, Run::Exclusive(_)) {
            Self::Exclusive
        } else if command.name == "rename"
            || !command.is_divisible() && names_several_keys(command, args)
        {
            Self::Indivisible
        } else {
            Self::Divisible
        }
    }
}

impl Watch {
    pub(super) fn keys(&self) -> KeySet {
        let mut keys = KeySet::default();
        if let Self::On(watched) = self {
            watched.iter().for_each(|(key, _)| keys.add(key.clone()));
        }
        keys
    }

    /// A WATCH of these keys has failed.
    pub(super) fn fail(&mut self, keys: &[Bytes], error: &Error) {
        let is_moved = error.kind == ErrorKind::Moved;
        let (mut failed, is_redirected) = match std::mem::replace(self, Self::Broken) {
            Self::Off => (HashSet::new(), is_moved),
            Self::Redirected(failed) => (failed, is_moved),
            Self::Failed(failed) => (failed, false),
            Self::On(..) | Self::Broken => return,
        };
        // With too many keys to remember, the state stays `Broken`, which refuses every transaction.
        if failed.is_empty() || failed.len() + keys.len() <= FAILED_KEYS_MAX {
            failed.extend(keys.iter().map(|key| xxh3_64(key)));
            *self = if is_redirected { Self::Redirected(failed) } else { Self::Failed(failed) };
        }
    }

    /// The versions to which a further WATCH adds. `None` after a failure, which it must not hide.
    pub(super) fn resume(&mut self) -> Option<&[(RegisterKey, u64)]> {
        if matches!(self, Self::Failed(_)) {
            *self = Self::Broken;
        }
        match self {
            Self::On(watched) => Some(watched),
            Self::Off | Self::Redirected(_) => Some(&[]),
            Self::Failed(_) | Self::Broken => None,
        }
    }
}

impl Transaction {
    pub(super) fn new(watch: &Watch) -> Self {
        Self { keys: watch.keys(), ..Self::default() }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes + self.commands.len() * COMMAND_BYTES
    }

    /// What its plan and its programs will take besides the commands.
    pub(super) fn plan_bytes(&self) -> usize {
        let tasks = if self.keys.check().is_ok() { 0 } else { self.names };
        self.held_bytes() + tasks * TASK_BYTES
    }

    /// Makes EXEC fail after a command was refused, and drops the queued commands. The first refusal decides the reply.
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

    pub(super) fn queue(
        &mut self,
        database: u8,
        command: &'static Command,
        args: &[Bytes],
    ) -> Result<(), Error> {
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
        self.strictest = self.strictest.max(Strictness::of(command, args));
        self.keys.add_names(database, command.keys_in(args));
        self.names += command.keys_in(args).count();
        if self.key.is_none() {
            self.key = command.keys_in(args).next().map(|key| Bytes::copy_from_slice(key));
        }
        // A copy, because a small argument would otherwise keep a whole read buffer alive.
        self.commands.push((command, args.iter().map(|it| Bytes::copy_from_slice(it)).collect()));
        Ok(())
    }

    pub(super) fn first_key(&self) -> Option<&Bytes> {
        self.key.as_ref()
    }

    /// Where it runs atomically.
    pub(super) fn home(&self) -> Result<Target, Obstacle> {
        self.check_commands()?;
        self.keys.clone().into_target()
    }

    /// Whether it can run as one task for each key. Otherwise it must run atomically, or like a pipeline.
    pub(super) fn is_divisible(&self) -> bool {
        self.strictest == Strictness::Divisible
    }

    /// Fails if the queued commands must be atomic and cannot be. This does not wait for EXEC, because
    /// phpredis reports any error of EXEC like a WATCH conflict.
    pub(super) fn check_atomic(&self, watch: &Watch, allows_non_atomic: bool) -> Result<(), Error> {
        match self.keys.check().and_then(|()| self.check_commands()) {
            Err(obstacle) if matches!(watch, Watch::On(_)) => {
                let why = format!(
                    "after WATCH, a transaction over several keys is not supported {obstacle}"
                );
                Err(obstacle.refusal(why).because(Reason::SeveralKeys))
            }
            Err(obstacle) if !allows_non_atomic => Err(obstacle.not_atomic("a transaction")),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn check_commands(&self) -> Result<(), Obstacle> {
        match self.strictest {
            Strictness::Exclusive => Err(Obstacle::Command),
            Strictness::Divisible | Strictness::Indivisible => Ok(()),
        }
    }

    /// Fails if EXEC must not run it.
    pub(super) fn check(&self, watch: &Watch) -> Result<(), Error> {
        let names_any = |failed: &HashSet<u64>| {
            let mut keys = self.commands.iter().flat_map(|(command, args)| command.keys_in(args));
            keys.any(|key| failed.contains(&xxh3_64(key)))
        };
        let writes = || self.commands.iter().any(|(it, _)| it.writes() || it.is_publish());
        let is_unprotected = match watch {
            Watch::Off | Watch::On(..) => false,
            Watch::Failed(failed) => writes() || names_any(failed),
            Watch::Redirected(failed) => names_any(failed),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(watch: &Watch, line: &'static str) -> bool {
        let args: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        let mut transaction = Transaction::new(watch);
        transaction.queue(0, Command::of(&args).unwrap(), &args).unwrap();
        transaction.check(watch).is_ok()
    }

    fn failed(kind: ErrorKind) -> Watch {
        let mut watch = Watch::Off;
        watch.fail(&[Bytes::from("watched")], &Error::of(kind, "no"));
        watch
    }

    #[test]
    fn a_failed_watch_stops_every_write_and_outlasts_a_later_watch() {
        let mut watch = failed(ErrorKind::Unavailable);
        for line in ["SET derived 1", "PUBLISH news m", "GET watched"] {
            assert!(!runs(&watch, line), "{line}");
        }
        assert!(runs(&watch, "GET other"));
        assert!(watch.resume().is_none());
        assert!(!runs(&watch, "SET derived 1"));
    }

    #[test]
    fn a_redirected_watch_leaves_the_connection_usable_for_other_keys() {
        let mut watch = failed(ErrorKind::Moved);
        assert!(runs(&watch, "SET other 1") && !runs(&watch, "SET watched 1"));
        assert!(watch.resume().is_some());

        let mut watch = failed(ErrorKind::Unavailable);
        watch.fail(&[Bytes::from("moved")], &Error::of(ErrorKind::Moved, "no"));
        assert!(!runs(&watch, "SET other 1"));
    }
}
