//! What clients and the server tell each other about themselves: HELLO, CLIENT and COMMAND.

use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use coterie_redis::{
    COMMANDS, Command, Error, ErrorKind, Keys, OK, Outcome, Protocol, Reply, integer, is, quoted,
};

use super::login::Login;
use crate::ports::admission::access::Rule;

/// The release of Redis whose behaviour the commands have. Libraries choose commands by it.
pub(super) const REDIS_VERSION: &str = "7.2.0";
const NAME_BYTES_MAX: usize = 1024;
/// Names in one COMMAND INFO.
const DESCRIBED_MAX: usize = 1024;

static LAST_ID: AtomicI64 = AtomicI64::new(0);

pub(super) struct Client {
    id: i64,
    name: Option<Bytes>,
    /// From CLIENT SETINFO.
    library: Vec<u8>,
    /// The library's major version, or 0 if it is unknown.
    library_major: i64,
    pub(super) protocol: Protocol,
}

impl Client {
    pub(super) fn new() -> Self {
        Self {
            id: LAST_ID.fetch_add(1, Ordering::Relaxed) + 1,
            name: None,
            library: Vec::new(),
            library_major: 0,
            protocol: Protocol::Resp2,
        }
    }

    /// Its name and that of its library. Either may be empty.
    pub(super) fn names(&self) -> [&[u8]; 2] {
        [self.name.as_deref().unwrap_or_default(), &self.library]
    }

    pub(super) fn has_library(&self) -> bool {
        !self.library.is_empty()
    }

    /// Whether its library's name has this prefix, in any case.
    pub(super) fn uses(&self, prefix: &str) -> bool {
        self.library.get(..prefix.len()).is_some_and(|start| is(start, prefix))
    }

    /// Whether its library refreshes its slot map only after MOVED, and not after a lost connection.
    pub(super) fn needs_moved(&self) -> bool {
        self.uses("node-redis") && self.library_major < 6
    }

    /// Whether its library loses a sharded channel for good after `sunsubscribe`, or after an error
    /// when it subscribes again on a new connection.
    pub(super) fn loses_moved_channels(&self) -> bool {
        self.uses("node-redis") && self.library_major < 6
    }

    /// Whether its library turns to cluster mode unasked if CLUSTER works. The application would then
    /// lose SELECT and commands over several slots.
    pub(super) fn detects_cluster_mode(&self) -> bool {
        let name = String::from_utf8_lossy(self.name.as_deref().unwrap_or_default());
        name.contains("SE.Redis")
            || self.uses("SE.Redis")
            || self.uses("rueidis")
            || is(&self.library, "valkey")
    }

    /// Whether it may be Redisson, which asks a random sentinel every second and takes each new answer
    /// for a failover. Redisson sends no library name, and spells its query like this.
    pub(super) fn polls_sentinels(&self, query: &[u8]) -> bool {
        !self.has_library() && query == b"GET-MASTER-ADDR-BY-NAME"
    }

    pub(super) fn hello(
        &mut self,
        command: &Command,
        args: &[Bytes],
        login: &mut Login,
        mode: &str,
        role: &str,
    ) -> Outcome {
        let protocol = match args.get(1).map(|version| integer(version)) {
            None => self.protocol,
            Some(Ok(2)) => Protocol::Resp2,
            Some(Ok(3)) => Protocol::Resp3,
            Some(Ok(_)) => {
                return Err(Error::of(ErrorKind::NoProto, "unsupported protocol version"));
            }
            Some(Err(_)) => {
                return Err(Error::fixed("Protocol version is not an integer or out of range"));
            }
        };
        let (mut options, mut name, mut credentials) =
            (args.get(2..).unwrap_or_default(), self.name.clone(), None);
        while let [option, rest @ ..] = options {
            options = match rest {
                [user, token, rest @ ..] if is(option, "auth") => {
                    credentials = Some((user, token));
                    rest
                }
                [new, rest @ ..] if is(option, "setname") => {
                    name = valid_name(new)?;
                    rest
                }
                _ => {
                    return Err(format!("Syntax error in HELLO option '{}'", quoted(option)).into());
                }
            };
        }
        credentials.map(|(user, token)| login.authenticate(Some(user), token)).transpose()?;
        login.require(command, Rule::User)?;
        (self.protocol, self.name) = (protocol, name);
        Ok(Reply::map([
            ("server", Reply::text("coterie")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::Integer(protocol as i64)),
            ("id", Reply::Integer(self.id)),
            ("mode", Reply::text(mode)),
            ("role", Reply::text(role)),
            ("modules", Reply::Array(Vec::new())),
        ]))
    }

    /// CLIENT.
    pub(super) fn command(&mut self, args: &[Bytes]) -> Outcome {
        match &args[1..] {
            [id] if is(id, "id") => Ok(Reply::Integer(self.id)),
            [get] if is(get, "getname") => Ok(Reply::optional(self.name.as_ref())),
            [set, name] if is(set, "setname") => {
                self.name = valid_name(name)?;
                Ok(OK)
            }
            [set, option, name] if is(set, "setinfo") && is(option, "lib-name") => {
                self.library = name[..name.len().min(NAME_BYTES_MAX)].to_vec();
                Ok(OK)
            }
            [set, option, version] if is(set, "setinfo") && is(option, "lib-ver") => {
                let major = version.split(|byte| *byte == b'.').next().unwrap_or_default();
                self.library_major = integer(major).unwrap_or(0);
                Ok(OK)
            }
            _ => Err(Error::subcommand(args)),
        }
    }
}

/// COMMAND.
pub(super) fn commands(args: &[Bytes]) -> Outcome {
    let all = |show: fn(&Command) -> Reply| Ok(Reply::Array(COMMANDS.iter().map(show).collect()));
    match &args[1..] {
        [] => all(Command::describe),
        [info] if is(info, "info") => all(Command::describe),
        [list] if is(list, "list") => all(|command| Reply::text(command.name)),
        [count] if is(count, "count") => Ok(Reply::count(COMMANDS.len())),
        [get, call @ ..] if is(get, "getkeys") && !call.is_empty() => keys_of(call),
        [info, names @ ..] if is(info, "info") && names.len() <= DESCRIBED_MAX => {
            let describe =
                |name: &Bytes| Command::named(name).map_or(Reply::Null, Command::describe);
            Ok(Reply::Array(names.iter().map(describe).collect()))
        }
        _ => Err(Error::subcommand(args)),
    }
}

fn keys_of(call: &[Bytes]) -> Outcome {
    let command = Command::named(&call[0]).ok_or(Error::fixed("Invalid command specified"))?;
    if command.keys == Keys::NoKey {
        Err(Error::fixed("The command has no key arguments"))
    } else if Command::of(call).is_err() {
        Err(Error::fixed("Invalid number of arguments specified for command"))
    } else {
        Ok(Reply::Array(Reply::bulks(command.keys_in(call))))
    }
}

/// An empty name removes the name.
fn valid_name(name: &[u8]) -> Result<Option<Bytes>, Error> {
    if !name.iter().all(u8::is_ascii_graphic) {
        Err(Error::fixed("Client names cannot contain spaces, newlines or special characters."))
    } else if name.len() > NAME_BYTES_MAX {
        Err(Error::refusal(format!("a client name is limited to {NAME_BYTES_MAX} bytes")))
    } else {
        Ok((!name.is_empty()).then(|| Bytes::copy_from_slice(name)))
    }
}
