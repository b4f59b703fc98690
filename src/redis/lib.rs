//! Redis on top of registers: RESP2 and RESP3, the commands, and scripts. The node's port serves the connections.
//!
//! ```text
//!   any node                                          the keys' proposer
//!   parser ─▶ port (session ─▶ pipeline) ─ program ─▶ interpreter ─▶ commands, script
//!                     └──────────────── table ───────────┘
//! ```
//!
//! A command is a pure function of its keys' states and the time. The port packs the commands for a key,
//! or for several keys of one slot, into a register program. The core runs that atomically without
//! looking inside. docs/redis.md describes what clients see.
//!
//! The *proposer* is the replica that runs all requests for a partition's registers. A *slot* is a Redis Cluster hash
//! slot. A program consists of *blocks*, each of which is one command or one transaction.

mod channels;
pub mod client;
mod commands;
mod error;
pub mod error_wire;
pub mod fuzzing;
mod glob;
mod interpreter;
pub mod parser;
pub mod program;
mod reply;
pub mod script;
mod support;
mod table;
mod unsupported;

pub use self::channels::{check_channel, check_name, is_sentinel_channel, is_sentinel_event};
pub use self::commands::strings::{Options, as_blind_write};
pub use self::commands::{KeyEntry, WRONG_TYPE, check_size};
pub use self::glob::Glob;
pub use self::interpreter::{INTERPRETER, check_stored};
pub use self::reply::{
    Error, ErrorKind, OK, Outcome, Protocol, Reply, SYNTAX, header, integer, is, quoted,
};
pub use self::script::{cpu_time, script_bytes_held};
pub use self::support::Support;
pub use self::table::{
    Access, COMMANDS, Command, ConnectionCommand, ExclusiveCommand, Keys, Run, TransactionCommand,
    script_keys,
};
pub use self::unsupported::unknown_command;
