//! What a history keeps of the clients that delete ranges.

use serde::{Deserialize, Serialize};

use super::carts::{Call, Edit, Listing};

/// Each list is in the order in which its calls ended.
#[derive(Clone, Debug, Default)]
pub struct Ranges {
    /// No item is added twice.
    pub adds: Vec<Edit>,
    pub deletes: Vec<RangeDelete>,
    /// One for each group, once the cluster has converged.
    pub listings: Vec<Listing>,
}

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event")]
pub enum RangeEvent {
    #[serde(rename = "range_add")]
    Add(Edit),
    #[serde(rename = "range_delete")]
    Delete(RangeDelete),
    #[serde(rename = "range_listing")]
    Listing(Listing),
}

/// One call of the Rust client, with all its attempts. The client chooses the nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RangeDelete {
    #[serde(flatten)]
    pub call: Call,
    /// The range has the sort keys that meet all of these.
    pub range: Vec<Condition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    Prefix(String),
    Gte(String),
    Gt(String),
    Lte(String),
    Lt(String),
}

impl Ranges {
    pub fn push(&mut self, event: RangeEvent) {
        match event {
            RangeEvent::Add(add) => self.adds.push(add),
            RangeEvent::Delete(delete) => self.deletes.push(delete),
            RangeEvent::Listing(listing) => self.listings.push(listing),
        }
    }

    /// The adds and the deletes.
    pub fn writes(&self) -> impl Iterator<Item = &Call> {
        let adds = self.adds.iter().map(|add| &add.call);
        adds.chain(self.deletes.iter().map(|delete| &delete.call))
    }
}

impl RangeDelete {
    pub fn covers(&self, sort: &str) -> bool {
        self.range.iter().all(|condition| match condition {
            Condition::Prefix(prefix) => sort.starts_with(prefix),
            Condition::Gte(bound) => sort >= bound.as_str(),
            Condition::Gt(bound) => sort > bound.as_str(),
            Condition::Lte(bound) => sort <= bound.as_str(),
            Condition::Lt(bound) => sort < bound.as_str(),
        })
    }
}
