//! The membership facts that `coterie status` needs to advise an operator.

#[derive(Clone, Debug, Default, PartialEq)]
pub struct MembershipReport {
    /// How many nodes vote on the membership log, and whether this node reaches a majority of them.
    pub voters: usize,
    pub has_majority: bool,
    /// The most members since an operator last removed one or accepted the ring.
    pub baseline: usize,
    /// The members that healing has taken out, and not removed yet.
    pub out: Vec<String>,
    /// If this node waits to join, whether it does so without a command.
    pub joins_by_itself: Option<bool>,
    /// The member whose undecided removal blocks this node's proposals, and whether its own vote is needed.
    pub blocking_removal: Option<(String, bool)>,
}
