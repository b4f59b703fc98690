//! The invariants, and the record of a violation.

use std::fmt;

use crate::model::trace::clock_face;

/// What is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Check {
    /// Acknowledged means durable on W distinct nodes in W distinct slots.
    Z,
    /// Set of unique keys: nothing acknowledged is lost, nothing appears that was not attempted.
    C1,
    /// Causal read-modify-write: the union of the siblings has every acknowledged addition.
    C2,
    /// Dots: one content each; acknowledged and not superseded means present.
    C3,
    /// Strict register: strict requests on a key are linearizable.
    C4,
    /// Last writer wins: all replicas equal, the highest dot is shown.
    C5,
    /// Convergence in bounded time.
    C6,
    /// What was collected stays gone.
    C7,
    /// Sessions: a client's strict requests see what its earlier ones have shown or acknowledged.
    C8,
    /// Bounds: hints and ops under way stay within their limits, and come to nothing.
    C9,
    /// Reads: none shows what it knows to be superseded, or misses what R + W > N promises.
    R,
    /// Scans: in order, nothing that nobody wrote, and what R + W > N promises.
    S,
    /// A default read shows every default write that was acknowledged before it, or what replaced it.
    Missed,
    /// A read reports a conflict if it has siblings with a context, and never among plain writes.
    Conflict,
    /// While clocks agree, a plain delete is not undone by a value that was acknowledged before it.
    Undeleted,
    /// No attempt of a write starts after its call is over.
    Late,
    /// Where every partition spans three zones, an acknowledged write survives the loss of one.
    Zone,
    /// The cluster is bootstrapped only once.
    SecondCluster,
    /// What is durable of a record only grows.
    D1,
    /// A hint is removed only when its target holds it.
    D2,
    /// Clocks in commits never go back.
    D3,
    /// What a worker remembers of its disk is what the disk holds.
    D4,
    /// One attempt of a request makes one write at most.
    P,
    /// Messages and answers make sense.
    M,
    /// The core panicked, or does not come to rest.
    Panic,
}

/// Something that must not happen has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// What was checked.
    pub check: Check,
    /// When, in microseconds since the world began.
    pub time: u64,
    /// What happened, in words.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}: {}", self.check, clock_face(self.time).trim_start(), self.what)
    }
}
