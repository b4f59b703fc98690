//! Keeps a node that ran with security enforced from starting open because its settings went missing.

use anyhow::Context as _;
use coterie_store::Flag;

use crate::config::{Config, SecurityMode};

/// Refuses to go from enforced to off without the permissive stage. It writes nothing.
pub fn check(settings: &Config) -> anyhow::Result<()> {
    let directory = &settings.node.data;
    anyhow::ensure!(
        settings.security.mode != SecurityMode::Off || !Flag::Secured.is_set(directory),
        "the data directory {} last ran with security, but security.mode is \"off\": restore the \
         [security] settings. To turn security off, first start the node once with its security \
         files and security.mode = \"permissive\"",
        directory.display()
    );
    Ok(())
}

/// Records the mode in the open data directory, before the node serves.
pub(super) fn record(settings: &Config) -> anyhow::Result<()> {
    let is_enforced = settings.security.mode == SecurityMode::Enforced;
    let recorded = Flag::Secured.set(&settings.node.data, is_enforced);
    recorded.context("cannot record the security mode in the data directory")
}
