//! The table of commands. It feeds the dispatch, the access checks, COMMAND and the list in the manual.

use std::sync::LazyLock;

use bytes::Bytes;
use coterie_protocol::model::register::Kind;
use rustc_hash::FxHashMap;

use self::Access::{Erase, Open, Read, Scan, Update, User, Write};
use self::Keys::{All, Counted, First, FirstTwo, NoKey, Pairs};
use self::Run::{Connection, Exclusive, Pure, Script, Transaction};
use super::commands::keys::Unit::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::commands::lists::End::{Left, Right};
use super::commands::sorted_sets::By::{Lex, Rank, Score};
use super::commands::sorted_sets::Order::{Ascending, Descending};
use super::commands::{
    self, KeyEntry, Keyspace, bits, hashes, keys, lists, select, sets, sorted_sets, strings,
};
use super::reply::{Error, OK, Outcome, Reply, integer};
use super::unsupported::unknown_command;

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 16;

pub struct Command {
    /// In lower case.
    pub name: &'static str,
    /// Names it in spans and in the audit log.
    pub label: &'static str,
    /// The number of arguments, with the name. A negative number is a minimum.
    pub(super) arity: i8,
    pub keys: Keys,
    pub access: Access,
    pub run: Run,
}

/// Which arguments are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    NoKey,
    First,
    FirstTwo,
    All,
    /// Keys and values alternate.
    Pairs,
    /// The second argument is the number of keys, which follow it.
    Counted,
}

/// What a command requires of its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Open,
    /// Any authenticated user.
    User,
    /// The read role on its keys.
    Read,
    /// The write role on its keys. SET also needs the read role if its options depend on the key.
    Write,
    /// Both roles on its keys, because the reply reveals their state.
    Update,
    /// Any read role. It sees only the keys that the user may read.
    Scan,
    /// The write role on every key.
    Erase,
}

/// Where a command runs.
#[derive(Clone, Copy)]
pub enum Run {
    /// On the proposer of its only key, or in place if it has none.
    Pure(fn(&mut KeyEntry, &[Bytes]) -> Outcome),
    /// On the proposer of its keys, which must all belong to its program.
    Keys(fn(&mut Keyspace, &[Bytes]) -> Outcome),
    /// Like `Keys`, but never from within a script.
    Script,
    Connection(ConnectionCommand),
    Transaction(TransactionCommand),
    /// After all earlier commands of its connection have ended, and before any later one starts.
    Exclusive(ExclusiveCommand),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionCommand {
    Auth,
    Client,
    Cluster,
    Command,
    Hello,
    Info,
    Publish,
    Role,
    Script,
    Select,
    Sentinel,
    Unwatch,
    Wait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionCommand {
    Multi,
    Exec,
    Discard,
    Quit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExclusiveCommand {
    Count,
    FlushAll,
    FlushDatabase,
    /// INFO outside a transaction, where it may wait for a count of the keys.
    Info,
    Keys,
    Pubsub,
    /// RENAME with `redis.allow_non_atomic`, whose keys need not share a program.
    Rename,
    Scan,
    Subscription,
    Watch,
}

macro_rules! table {
    ($($name:literal, $arity:literal, $keys:expr, $access:expr, $run:expr;)*) => {
        &[$(Command {
            name: $name,
            label: concat!("redis/", $name),
            arity: $arity,
            keys: $keys,
            access: $access,
            run: $run,
        },)*]
    };
}

pub static COMMANDS: &[Command] = table! {
    "auth", -2, NoKey, Open, Connection(ConnectionCommand::Auth);
    "client", -2, NoKey, User, Connection(ConnectionCommand::Client);
    "command", -1, NoKey, User, Connection(ConnectionCommand::Command);
    "echo", 2, NoKey, User, Pure(|_, args| Ok(Reply::Bulk(args[1].clone())));
    "hello", -1, NoKey, Open, Connection(ConnectionCommand::Hello);
    "info", -1, NoKey, User, Connection(ConnectionCommand::Info);
    "ping", -1, NoKey, User, Pure(commands::ping);
    "quit", -1, NoKey, Open, Transaction(TransactionCommand::Quit);
    "readonly", 1, NoKey, User, Pure(|_, _| Ok(OK));
    "select", 2, NoKey, User, Connection(ConnectionCommand::Select);
    "time", 1, NoKey, User, Pure(|entry, _| Ok(commands::time(entry)));
    "wait", 3, NoKey, User, Connection(ConnectionCommand::Wait);
    "waitaof", 4, NoKey, User, Connection(ConnectionCommand::Wait);

    "decr", 2, First, Update, Pure(|entry, _| strings::increment(entry, -1));
    "decrby", 3, First, Update, Pure(strings::decrement_by);
    "get", 2, First, Read, Pure(|entry, _| strings::get(entry));
    "getdel", 2, First, Update, Pure(|entry, _| strings::get_and_delete(entry));
    "getex", -2, First, Update, Pure(strings::get_and_expire);
    "getset", 3, First, Update, Pure(strings::get_and_set);
    "incr", 2, First, Update, Pure(|entry, _| strings::increment(entry, 1));
    "incrby", 3, First, Update, Pure(|entry, args| strings::increment(entry, integer(&args[2])?));
    "mget", -2, All, Read, Run::Keys(strings::get_many);
    "mset", -3, Pairs, Write, Run::Keys(strings::set_many);
    "psetex", 4, First, Write, Pure(|entry, args| strings::set_with_ttl(entry, args, Millis));
    "set", -3, First, Write, Pure(strings::set);
    "setex", 4, First, Write, Pure(|entry, args| strings::set_with_ttl(entry, args, Seconds));
    "setnx", 3, First, Update, Pure(strings::set_if_absent);
    "strlen", 2, First, Read, Pure(|entry, _| strings::length(entry));

    "dbsize", 1, NoKey, Scan, Exclusive(ExclusiveCommand::Count);
    "del", -2, All, Write, Run::Keys(keys::delete);
    "exists", -2, All, Read, Run::Keys(keys::exists);
    "expire", -3, First, Update, Pure(|entry, args| keys::expire(entry, args, Seconds));
    "expireat", -3, First, Update, Pure(|entry, args| keys::expire(entry, args, UnixSeconds));
    "expiretime", 2, First, Read, Pure(|entry, _| Ok(keys::ttl(entry, UnixSeconds)));
    "flushall", -1, NoKey, Erase, Exclusive(ExclusiveCommand::FlushAll);
    "flushdb", -1, NoKey, Erase, Exclusive(ExclusiveCommand::FlushDatabase);
    "keys", 2, NoKey, Scan, Exclusive(ExclusiveCommand::Keys);
    "persist", 2, First, Update, Pure(|entry, _| Ok(keys::persist(entry)));
    "pexpire", -3, First, Update, Pure(|entry, args| keys::expire(entry, args, Millis));
    "pexpireat", -3, First, Update, Pure(|entry, args| keys::expire(entry, args, UnixMillis));
    "pexpiretime", 2, First, Read, Pure(|entry, _| Ok(keys::ttl(entry, UnixMillis)));
    "pttl", 2, First, Read, Pure(|entry, _| Ok(keys::ttl(entry, Millis)));
    "rename", 3, All, Update, Run::Keys(keys::rename);
    "scan", -2, NoKey, Scan, Exclusive(ExclusiveCommand::Scan);
    "ttl", 2, First, Read, Pure(|entry, _| Ok(keys::ttl(entry, Seconds)));
    "type", 2, First, Read, Pure(|entry, _| Ok(keys::kind(entry)));
    "unlink", -2, All, Write, Run::Keys(keys::delete);

    "hdel", -3, First, Update, Pure(hashes::delete);
    "hexists", 3, First, Read, Pure(hashes::contains);
    "hget", 3, First, Read, Pure(hashes::get);
    "hgetall", 2, First, Read, Pure(|entry, _| hashes::get_all(entry));
    "hincrby", 4, First, Update, Pure(hashes::increment);
    "hkeys", 2, First, Read, Pure(|entry, _| hashes::names(entry));
    "hlen", 2, First, Read, Pure(|entry, _| hashes::length(entry));
    "hmget", -3, First, Read, Pure(hashes::get_many);
    "hmset", -4, First, Update, Pure(|entry, args| hashes::set(entry, args).map(|_| OK));
    "hset", -4, First, Update, Pure(hashes::set);
    "hsetnx", 4, First, Update, Pure(hashes::set_if_absent);
    "hvals", 2, First, Read, Pure(|entry, _| hashes::values(entry));

    "sadd", -3, First, Update, Pure(sets::add);
    "scard", 2, First, Read, Pure(|entry, _| sets::length(entry));
    "sismember", 3, First, Read, Pure(sets::contains);
    "smembers", 2, First, Read, Pure(|entry, _| sets::get_all(entry));
    "srem", -3, First, Update, Pure(sets::remove);

    "lindex", 3, First, Read, Pure(lists::index);
    "llen", 2, First, Read, Pure(|entry, _| lists::length(entry));
    "lpop", -2, First, Update, Pure(|entry, args| lists::pop(entry, args, Left));
    "lpush", -3, First, Update, Pure(|entry, args| lists::push(entry, args, Left));
    "lrange", 4, First, Read, Pure(lists::range);
    "ltrim", 4, First, Update, Pure(lists::trim);
    "rpop", -2, First, Update, Pure(|entry, args| lists::pop(entry, args, Right));
    "rpush", -3, First, Update, Pure(|entry, args| lists::push(entry, args, Right));

    "discard", 1, NoKey, User, Transaction(TransactionCommand::Discard);
    "exec", 1, NoKey, User, Transaction(TransactionCommand::Exec);
    "multi", 1, NoKey, User, Transaction(TransactionCommand::Multi);
    "unwatch", 1, NoKey, User, Connection(ConnectionCommand::Unwatch);
    "watch", -2, All, Read, Exclusive(ExclusiveCommand::Watch);

    "eval", -3, Counted, Update, Script;
    "eval_ro", -3, Counted, Read, Script;
    "evalsha", -3, Counted, Update, Script;
    "evalsha_ro", -3, Counted, Read, Script;
    "script", -2, NoKey, User, Connection(ConnectionCommand::Script);

    "psubscribe", -2, NoKey, User, Exclusive(ExclusiveCommand::Subscription);
    "punsubscribe", -1, NoKey, User, Exclusive(ExclusiveCommand::Subscription);
    "role", 1, NoKey, User, Connection(ConnectionCommand::Role);
    "sentinel", -2, NoKey, User, Connection(ConnectionCommand::Sentinel);
    "subscribe", -2, NoKey, User, Exclusive(ExclusiveCommand::Subscription);
    "unsubscribe", -1, NoKey, User, Exclusive(ExclusiveCommand::Subscription);

    "cluster", -2, NoKey, User, Connection(ConnectionCommand::Cluster);
    "publish", 3, NoKey, User, Connection(ConnectionCommand::Publish);
    "pubsub", -2, NoKey, User, Exclusive(ExclusiveCommand::Pubsub);
    "readwrite", 1, NoKey, User, Pure(|_, _| Ok(OK));

    "append", 3, First, Update, Pure(strings::append);
    "bitcount", -2, First, Read, Pure(bits::count);
    "bitpos", -3, First, Read, Pure(bits::position);
    "getbit", 3, First, Read, Pure(bits::get);
    "getrange", 4, First, Read, Pure(strings::get_range);
    "incrbyfloat", 3, First, Update, Pure(strings::increment_float);
    "setbit", 4, First, Update, Pure(bits::set);
    "setrange", 4, First, Update, Pure(strings::set_range);
    "substr", 4, First, Read, Pure(strings::get_range);
    "touch", -2, All, Read, Run::Keys(keys::exists);

    "hincrbyfloat", 4, First, Update, Pure(hashes::increment_float);
    "hrandfield", -2, First, Read, Pure(|entry, args| select::random(entry, args, Kind::Hash));
    "hscan", -3, First, Read, Pure(|entry, args| select::scan(entry, args, Kind::Hash));
    "hstrlen", 3, First, Read, Pure(hashes::value_length);

    "smismember", -3, First, Read, Pure(sets::contains_many);
    "spop", -2, First, Update, Pure(sets::pop);
    "srandmember", -2, First, Read, Pure(|entry, args| select::random(entry, args, Kind::Set));
    "sscan", -3, First, Read, Pure(|entry, args| select::scan(entry, args, Kind::Set));

    "linsert", 5, First, Update, Pure(lists::insert);
    "lpos", -3, First, Read, Pure(lists::position);
    "lpushx", -3, First, Update, Pure(|entry, args| lists::push_if_present(entry, args, Left));
    "lrem", 4, First, Update, Pure(lists::remove);
    "lset", 4, First, Update, Pure(lists::set);
    "rpushx", -3, First, Update, Pure(|entry, args| lists::push_if_present(entry, args, Right));

    "zadd", -4, First, Update, Pure(sorted_sets::add);
    "zcard", 2, First, Read, Pure(|entry, _| sorted_sets::length(entry));
    "zcount", 4, First, Read, Pure(|entry, args| sorted_sets::count(entry, args, Score));
    "zincrby", 4, First, Update, Pure(sorted_sets::increment);
    "zlexcount", 4, First, Read, Pure(|entry, args| sorted_sets::count(entry, args, Lex));
    "zmscore", -3, First, Read, Pure(sorted_sets::scores);
    "zpopmax", -2, First, Update, Pure(|entry, args| sorted_sets::pop(entry, args, Descending));
    "zpopmin", -2, First, Update, Pure(|entry, args| sorted_sets::pop(entry, args, Ascending));
    "zrandmember", -2, First, Read, Pure(sorted_sets::random);
    "zrange", -4, First, Read, Pure(|entry, args| sorted_sets::range(entry, args, None));
    "zrangebylex", -4, First, Read,
        Pure(|entry, args| sorted_sets::range(entry, args, Some((Lex, Ascending))));
    "zrangebyscore", -4, First, Read,
        Pure(|entry, args| sorted_sets::range(entry, args, Some((Score, Ascending))));
    "zrank", -3, First, Read, Pure(|entry, args| sorted_sets::rank(entry, args, Ascending));
    "zrem", -3, First, Update, Pure(sorted_sets::remove);
    "zremrangebylex", 4, First, Update, Pure(|entry, args| sorted_sets::trim(entry, args, Lex));
    "zremrangebyrank", 4, First, Update, Pure(|entry, args| sorted_sets::trim(entry, args, Rank));
    "zremrangebyscore", 4, First, Update, Pure(|entry, args| sorted_sets::trim(entry, args, Score));
    "zrevrange", -4, First, Read,
        Pure(|entry, args| sorted_sets::range(entry, args, Some((Rank, Descending))));
    "zrevrangebylex", -4, First, Read,
        Pure(|entry, args| sorted_sets::range(entry, args, Some((Lex, Descending))));
    "zrevrangebyscore", -4, First, Read,
        Pure(|entry, args| sorted_sets::range(entry, args, Some((Score, Descending))));
    "zrevrank", -3, First, Read, Pure(|entry, args| sorted_sets::rank(entry, args, Descending));
    "zscan", -3, First, Read, Pure(sorted_sets::scan);
    "zscore", 3, First, Read, Pure(sorted_sets::score);

    "lmove", 5, FirstTwo, Update, Run::Keys(lists::move_between_ends);
    "msetnx", -3, Pairs, Update, Run::Keys(strings::set_many_if_absent);
    "renamenx", 3, All, Update, Run::Keys(keys::rename_if_absent);
    "rpoplpush", 3, FirstTwo, Update,
        Run::Keys(|keyspace, args| lists::move_element(keyspace, args, Right, Left));
    "smove", 4, FirstTwo, Update, Run::Keys(sets::move_member);

    "spublish", 3, NoKey, User, Connection(ConnectionCommand::Publish);
    "ssubscribe", -2, NoKey, User, Exclusive(ExclusiveCommand::Subscription);
    "sunsubscribe", -1, NoKey, User, Exclusive(ExclusiveCommand::Subscription);
};

static POSITIONS: LazyLock<FxHashMap<&'static [u8], usize>> =
    LazyLock::new(|| COMMANDS.iter().map(|command| command.name.as_bytes()).zip(0..).collect());

impl Command {
    /// The command with this name, in any case.
    pub fn named(name: &[u8]) -> Option<&'static Self> {
        let mut lower = [0; NAME_BYTES_MAX];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        POSITIONS.get(&*lower).map(|&at| &COMMANDS[at])
    }

    /// The command that `args` call, if they are as many as it takes.
    pub fn of(args: &[Bytes]) -> Result<&'static Self, Error> {
        Self::called(args.first().and_then(|name| Self::named(name)), args)
    }

    /// Like [`Self::of`], given the result of [`Self::named`].
    pub fn called(named: Option<&'static Self>, args: &[Bytes]) -> Result<&'static Self, Error> {
        let Some(command) = named else {
            return Err(unknown_command(args.first().map_or(&[], |name| name)));
        };
        let least = usize::from(command.arity.unsigned_abs());
        let fits = args.len() == least || args.len() > least && command.arity < 0;
        if fits { Ok(command) } else { Err(Error::arity(command.name)) }
    }

    /// Its position in [`COMMANDS`].
    pub fn number(&self) -> usize {
        (std::ptr::from_ref(self).addr() - COMMANDS.as_ptr().addr()) / size_of::<Self>()
    }

    pub fn is_subscription(&self) -> bool {
        matches!(self.run, Exclusive(ExclusiveCommand::Subscription))
    }

    /// Whether the port may run it key by key, if its keys cannot share a program.
    pub fn is_divisible(&self) -> bool {
        matches!(self.name, "del" | "exists" | "mget" | "mset" | "touch" | "unlink")
    }

    /// Whether it is PUBLISH or SPUBLISH.
    pub fn is_publish(&self) -> bool {
        matches!(self.run, Connection(ConnectionCommand::Publish))
    }

    /// Whether a script may call it.
    pub(super) fn is_for_scripts(&self) -> bool {
        matches!(self.run, Pure(_) | Run::Keys(_)) || self.is_publish()
    }

    pub fn writes(&self) -> bool {
        matches!(self.access, Write | Update | Erase)
    }

    /// Whether it may store a value, which a full disk refuses.
    pub fn needs_space(&self) -> bool {
        self.writes() && !["del", "unlink", "getdel"].contains(&self.name)
    }

    /// The keys among its arguments. There are none if a script's number of keys is invalid.
    pub fn keys_in<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + Clone {
        let (keys, step) = match self.keys {
            NoKey => (&[][..], 1),
            First => (&args[1..2], 1),
            FirstTwo => (&args[1..3], 1),
            All => (&args[1..], 1),
            Pairs => (&args[1..], 2),
            Counted => (script_keys(args).unwrap_or_default(), 1),
        };
        keys.iter().step_by(step)
    }

    /// Runs a command on data, other than a script.
    pub(super) fn run_on(&self, keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
        match self.run {
            Pure(run) if self.keys == NoKey => run(keyspace.first(), args),
            Pure(run) => run(keyspace.entry(&args[1])?, args),
            Run::Keys(run) => {
                keyspace.check(self.keys_in(args))?;
                run(keyspace, args)
            }
            Script | Connection(_) | Transaction(_) | Exclusive(_) => {
                Err(Error::refusal("this command cannot run on a key"))
            }
        }
    }

    /// Its entry in the reply to COMMAND.
    pub fn describe(&self) -> Reply {
        let flags = [
            (self.writes(), "write"),
            (matches!(self.access, Read | Scan), "readonly"),
            (self.access == Open, "no_auth"),
            (!self.is_for_scripts(), "noscript"),
            (self.is_subscription() || self.is_publish() || self.name == "pubsub", "pubsub"),
            (self.keys == Counted, "movablekeys"),
        ];
        let flags = flags.into_iter().filter(|flag| flag.0).map(|flag| Reply::status(flag.1));
        let first_last_and_step = match self.keys {
            NoKey | Counted => [0, 0, 0],
            First => [1, 1, 1],
            FirstTwo => [1, 2, 1],
            All => [1, if self.arity < 0 { -1 } else { i64::from(self.arity) - 1 }, 1],
            Pairs => [1, -1, 2],
        };
        let mut fields = vec![Reply::text(self.name), Reply::count(self.arity)];
        fields.push(Reply::Set(flags.collect()));
        fields.extend(first_last_and_step.map(Reply::Integer));
        // ACL categories, tips, key specifications and subcommands.
        fields.extend(vec![Reply::Set(Vec::new()); 4]);
        Reply::Array(fields)
    }
}

/// The keys of `EVAL script count key... argument...`.
pub fn script_keys(args: &[Bytes]) -> Result<&[Bytes], Error> {
    let count = usize::try_from(integer(&args[2])?);
    let count = count.map_err(|_| Error::fixed("Number of keys can't be negative"))?;
    args[3..]
        .get(..count)
        .ok_or(Error::fixed("Number of keys can't be greater than number of args"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_manual_lists_exactly_the_commands_of_the_table() {
        let manual =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/redis.md"));
        let manual = manual.unwrap();
        let section = manual.split("\n## ").find(|it| it.starts_with("Commands")).unwrap();
        let cells = section.lines().filter_map(|line| line.split('|').nth(2)).skip(2);
        let listed: BTreeSet<String> =
            cells.flat_map(|cell| cell.split(',')).map(|name| name.trim().to_lowercase()).collect();
        assert_eq!(listed, COMMANDS.iter().map(|command| command.name.to_owned()).collect());
    }

    #[test]
    fn every_command_is_found_and_those_with_keys_need_a_role() {
        for (number, command) in COMMANDS.iter().enumerate() {
            let found = Command::named(command.name.to_uppercase().as_bytes()).unwrap();
            assert_eq!(found.number(), number);
            let needs_role = matches!(command.access, Read | Write | Update);
            assert_eq!(needs_role, command.keys != NoKey, "{}", command.name);
        }
    }
}
