//! The services for operators and probes.

pub mod admin;
mod changes;
pub(crate) mod cluster;
pub(crate) mod diagnostics;
mod discovery;
pub(super) mod fencing;
pub(super) mod healing;
pub(super) mod health;
mod inspection;
mod orders;
pub(crate) mod register_admin;
pub(super) mod upgrade;
