//! A member of a placement version.

use coterie_base::NodeName;

/// A member of a placement version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's name.
    pub name: NodeName,
    /// Its failure domain; empty if none was configured.
    pub zone: String,
    /// Its share of the data, relative to the others'; at least 1.
    pub weight: u32,
}
