//! `security`: creates and updates the files that secure a cluster.

mod args;
mod commands;

pub use self::args::SecurityArgs;
pub use self::commands::security;
