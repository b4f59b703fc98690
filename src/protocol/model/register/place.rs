//! Places: reservations in the queue of a register, which order a connection's commands across keys.
//!
//! A proposer grants an empty place from memory. Later requests for the key wait until one request has
//! filled it, or until it is dropped. Dropping a place is always safe: its request is then refused.

use coterie_base::{NodeId, Partition};

use super::key::RegisterKey;

/// A stamp of the proposer's term. A late duplicate of a claim therefore gets another ID, and a lower
/// version was given before the place was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlaceId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub proposer: NodeId,
    pub partition: Partition,
    pub id: PlaceId,
}

/// Asks for a place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub key: RegisterKey,
    pub access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    /// A write that does not read the stored value.
    Replace,
}

/// The answer to a claim. Nobody waits for a place, so reservations cannot deadlock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reservation {
    Granted(Place),
    /// The key has a conflicting place, or the proposer is short of room.
    Busy,
    /// The replica is taking over the partition.
    TakingOver,
    /// The replica is not the proposer, or has not answered in time.
    NoProposer,
}

impl Reservation {
    pub fn place(self) -> Option<Place> {
        if let Self::Granted(place) = self { Some(place) } else { None }
    }
}
