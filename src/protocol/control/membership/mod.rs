//! Membership changes, automatic and by admin command, and the exchange of cluster state.
//!
//! The *membership log* gives each name its node ID, in entries called *admissions*. Those IDs are the *voters*,
//! whether or not a placement version has their names. During a ring change, several versions are *live*. Healing takes
//! a dead member *out* of new versions before it removes that member.
//!
//! *Rivals* are concurrent versions with the same parent. A node's *report* describes its disk and its peers, and is
//! collected only on demand.

pub(super) mod changes;
pub(super) mod commands;
pub(super) mod coordinator;
pub(super) mod exchange;
pub(super) mod joins;
pub(super) mod report;

use self::commands::Commands;
use self::coordinator::Coordinator;
use super::healing::healer::Healer;
use super::node_reports::NodeReports;

/// The components that start membership changes, and the reports that they decide on.
#[derive(Default)]
pub(super) struct Membership {
    pub(super) coordinator: Coordinator,
    pub(super) commands: Commands,
    pub(super) healer: Healer,
    pub(super) reports: NodeReports,
}
