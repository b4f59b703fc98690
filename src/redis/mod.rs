//! The Redis port: RESP2 and RESP3 on top of registers.
//!
//! ```text
//!   any node                                      the key's proposer
//!   parser ─▶ port (session ─▶ pipeline) ─ ─ ─▶   program ─▶ commands, script
//!                     └──────────────── table ───────┘
//! ```
//!
//! A command is a pure function of one key's state and the time. The port packs the commands for a key
//! into a register program, which the core runs atomically without looking inside. docs/redis.md
//! describes what clients see.

mod channels;
pub(crate) mod client;
mod commands;
mod error;
mod error_wire;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod glob;
pub(crate) mod parser;
mod port;
mod program;
mod reply;
mod script;
pub(crate) mod support;
mod table;
mod unsupported;

pub(crate) use self::port::{Announcement, Host, Server};
#[cfg(any(test, fuzzing))]
pub(crate) use self::program::check_stored;
pub(crate) use self::program::{INTERPRETER, first_command};
