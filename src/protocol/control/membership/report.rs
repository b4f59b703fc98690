//! What only the control core knows of the things that an operator may have to do.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MembershipReport {
    /// How many nodes vote on the membership log, and whether this node reaches a majority of them.
    pub voters: usize,
    pub has_majority: bool,
    /// The most members since an operator last removed one or accepted the ring.
    pub baseline: usize,
    /// The members that healing has taken out, and not removed yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub out: Vec<String>,
    /// If this node waits to join, whether it does so without a command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joins_by_itself: Option<bool>,
    /// The member whose undecided removal blocks this node's proposals, and whether its own vote is needed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocking_removal: Option<(String, bool)>,
}
