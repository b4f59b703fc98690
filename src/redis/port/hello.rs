//! What clients and the server tell each other about themselves: HELLO, CLIENT, INFO and COMMAND.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;

use super::login::Login;
use super::node::Node;
use crate::api::admission::access::Rule;
use crate::api::backend::Backend;
use crate::redis::reply::{Error, OK, Outcome, Protocol, Reply, integer, is, quoted};
use crate::redis::table::{COMMANDS, Command};

/// The release of Redis whose behaviour the commands have. Libraries choose commands by it.
const REDIS_VERSION: &str = "7.2.0";
const NAME_BYTES_MAX: usize = 1024;
/// Names in one COMMAND INFO.
const DESCRIBED_MAX: usize = 1024;

static LAST_ID: AtomicI64 = AtomicI64::new(0);

pub(super) struct Client {
    id: i64,
    name: Option<Bytes>,
    pub(super) protocol: Protocol,
}

impl Client {
    pub(super) fn new() -> Self {
        Self {
            id: LAST_ID.fetch_add(1, Ordering::Relaxed) + 1,
            name: None,
            protocol: Protocol::Resp2,
        }
    }

    pub(super) fn hello(
        &mut self,
        command: &Command,
        args: &[Bytes],
        login: &mut Login,
    ) -> Outcome {
        let protocol = match args.get(1).map(|version| integer(version)) {
            None => self.protocol,
            Some(Ok(2)) => Protocol::Resp2,
            Some(Ok(3)) => Protocol::Resp3,
            Some(Ok(_)) => return Err(Error::fixed("NOPROTO unsupported protocol version")),
            Some(Err(_)) => {
                return Err(Error::fixed("ERR Protocol version is not an integer or out of range"));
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
                    return Err(
                        format!("ERR Syntax error in HELLO option '{}'", quoted(option)).into()
                    );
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
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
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
            // Nothing shows the library's name or version, so they are not kept.
            [set, option, _]
                if is(set, "setinfo") && (is(option, "lib-name") || is(option, "lib-ver")) =>
            {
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
        [info, names @ ..] if is(info, "info") && names.len() <= DESCRIBED_MAX => {
            let describe =
                |name: &Bytes| Command::named(name).map_or(Reply::Null, Command::describe);
            Ok(Reply::Array(names.iter().map(describe).collect()))
        }
        _ => Err(Error::subcommand(args)),
    }
}

pub(super) fn info<B: Backend>(node: &Node<B>, args: &[Bytes]) -> Reply {
    let (port, uptime) = (node.address.1, node.meters.uptime().as_secs());
    let server = format!(
        "redis_version:{REDIS_VERSION} server_name:coterie coterie_version:{} redis_mode:standalone \
         tcp_port:{port} uptime_in_seconds:{uptime}",
        env!("CARGO_PKG_VERSION")
    );
    let sections = [
        ("Server", server),
        ("Clients", format!("connected_clients:{}", node.meters.connections())),
        ("Memory", "maxmemory_policy:noeviction".to_owned()),
        ("Persistence", "loading:0".to_owned()),
        ("Replication", "role:master connected_slaves:0".to_owned()),
        ("Cluster", "cluster_enabled:0".to_owned()),
    ];
    let is_asked = |name: &str| args[1..].iter().any(|asked| is(asked, name));
    let wants_all = args.len() == 1 || ["all", "default", "everything"].into_iter().any(is_asked);
    let mut text = String::new();
    for (name, fields) in sections.iter().filter(|(name, _)| wants_all || is_asked(name)) {
        let gap = if text.is_empty() { "" } else { "\r\n" };
        let _ = write!(text, "{gap}# {name}\r\n{}\r\n", fields.replace(' ', "\r\n"));
    }
    Reply::Text(text.into())
}

/// An empty name removes the name.
fn valid_name(name: &[u8]) -> Result<Option<Bytes>, Error> {
    if !name.iter().all(u8::is_ascii_graphic) {
        Err(Error::fixed("ERR Client names cannot contain spaces, newlines or special characters."))
    } else if name.len() > NAME_BYTES_MAX {
        Err(format!("ERR a client name is limited to {NAME_BYTES_MAX} bytes").into())
    } else {
        Ok((!name.is_empty()).then(|| Bytes::copy_from_slice(name)))
    }
}
