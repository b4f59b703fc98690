//! The services for operators and probes.

pub(crate) mod admin;
mod admin_commands;
mod changes;
pub(crate) mod cluster;
pub(crate) mod diagnostics;
mod discovery;
pub(crate) mod fencing;
pub(crate) mod healing;
pub(crate) mod health;
mod inspection;
pub(crate) mod register_admin;
pub(crate) mod upgrade;
