//! How a request ended, including what the released `Reply` has no field for.

use crate::protocol::op::Outcome;
use crate::protocol::zones::ZoneShortage;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FullReply {
    pub(crate) outcome: Outcome,
    pub(crate) unchecked: bool,
    /// The cause of a failure, if it is `replication.min_zones`.
    pub(crate) zone_shortage: Option<ZoneShortage>,
}

impl From<Outcome> for FullReply {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, unchecked: false, zone_shortage: None }
    }
}
