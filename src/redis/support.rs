//! Whether the commands in another server's `INFO commandstats` would work on this port.

use super::table::Command;

const SUBCOMMANDS: &str = "\
    client|getname client|id client|setinfo client|setname cluster|info cluster|keyslot \
    cluster|myid cluster|nodes cluster|shards cluster|slots command|count command|getkeys \
    command|info command|list pubsub|channels pubsub|numpat pubsub|numsub pubsub|shardchannels \
    pubsub|shardnumsub script|exists script|flush script|load";

const ADMINISTRATIVE: &str = "\
    acl bgrewriteaof bgsave client cluster command commandlog config debug failover lastsave \
    latency lolwut memory module monitor psync pubsub replconf replicaof save script shutdown \
    slaveof slowlog sync";

pub enum Support {
    Full,
    /// It works under a condition that statistics do not show.
    Conditional(&'static str),
    /// Unsupported, but usually sent by operators, replicas or probes.
    Administrative,
    Missing,
}

impl Support {
    /// `name` is in lower case. A subcommand has the form `client|list`.
    pub fn of(name: &str) -> Self {
        let has = |list: &str, name: &str| list.split(' ').any(|it| it == name);
        match name {
            "mset" | "exec" | "rename" => {
                Self::Conditional("several keys need one hash tag, or redis.allow_non_atomic")
            }
            "watch" => Self::Conditional("several keys, with its transaction's, need one hash tag"),
            "lmove" | "msetnx" | "renamenx" | "rpoplpush" | "smove" => {
                Self::Conditional("several keys need one hash tag")
            }
            "eval" | "eval_ro" | "evalsha" | "evalsha_ro" => {
                Self::Conditional("only KEYS of one hash tag, without cmsgpack or struct")
            }
            // Applications send these, so they must not pass as administrative like the rest of CLIENT.
            "client|caching" | "client|reply" | "client|tracking" => Self::Missing,
            _ if has(SUBCOMMANDS, name) || Command::named(name.as_bytes()).is_some() => Self::Full,
            _ if has(ADMINISTRATIVE, name.split('|').next().unwrap_or(name)) => {
                Self::Administrative
            }
            _ => Self::Missing,
        }
    }
}
