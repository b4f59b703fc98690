//! What all commands share: flags, credentials, the terminal and exit codes.

pub(crate) mod address_book;
pub mod args;
pub(crate) mod confirm;
pub(crate) mod credentials;
pub mod exit;
pub(crate) mod failure;
pub(crate) mod help;
pub(crate) mod local_path;
pub(crate) mod nodes;
pub mod runtime;
pub mod shutdown;
pub(crate) mod suggestion;
pub mod term;
