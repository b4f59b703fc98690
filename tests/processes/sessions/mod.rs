//! Sessions at a terminal, kept word for word: what a command prints, on which stream, and what
//! it exits with. A change to the interface is a change to a file in `snapshots`, which is read in
//! review like any other text.
//!
//! ```text
//!   test ─ "coterie get k" ─▶ sh, in a directory of its own ─▶ the binary ─▶ a cluster on loopback
//!     └── text of the session ─ what varies made stable ─▶ snapshots/NAME.snap, or a failure
//! ```
//!
//! After an intended change: `INSTA_UPDATE=always cargo test --test processes sessions::`, then read the diff.
//! A session that is not deterministic is mended in [`session`], where each filter says what it
//! takes away; nothing else is ever left out.

// The snapshots contain fixed ports, so each cluster needs a loopback address of its own.
#![cfg(target_os = "linux")]

mod accept_rollback;
mod backup;
mod changes;
mod coverage;
mod credentials;
mod delete_prefix;
mod first_steps;
mod groups;
mod heal;
mod help;
mod init;
mod keys;
mod large_input;
mod migration;
mod namesakes;
mod nodes;
mod offline;
mod recovery;
mod redis_port;
mod register_groups;
mod registers;
mod security;
mod session;
mod transfer;
mod tutorial;
mod unchecked;
