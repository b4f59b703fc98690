//! The Redis port: RESP2 and RESP3 on top of registers.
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

mod channels;
pub mod client;
mod commands;
mod error;
mod error_wire;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod glob;
mod interpreter;
pub(crate) mod parser;
mod port;
mod program;
mod reply;
mod script;
pub(crate) mod support;
mod table;
mod unsupported;

pub(crate) use self::interpreter::INTERPRETER;
#[cfg(any(test, fuzzing))]
pub(crate) use self::interpreter::check_stored;
pub(crate) use self::port::{Announcement, Host, Server};
pub(crate) use self::script::{cpu_time, script_bytes_held};
