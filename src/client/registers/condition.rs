//! The conditions of writes and steps.

use bytes::Bytes;
use coterie_proto as proto;
use coterie_proto::register_condition;

/// What must be true of a register for a write to take effect.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The register does not exist.
    Absent,
    /// The register exists.
    Present,
    /// The register has this version. Version 0 is the same as [`Condition::Absent`].
    Version(u64),
    /// The register has this value.
    Value(Bytes),
    /// The register is a counter of at least this. An absent one counts as 0, and any other value fails with
    /// the reason `NOT_AN_INTEGER`.
    AtLeast(i64),
    /// The register is a counter of at most this.
    AtMost(i64),
    /// The register is a counter from the first number to the second, inclusive.
    Between(i64, i64),
}

impl Condition {
    /// Whether a write with this condition can take effect at most once. A register never has a version
    /// twice, but it can be absent twice.
    pub(super) fn holds_only_once(&self) -> bool {
        matches!(self, Self::Version(1..))
    }

    pub(super) fn into_proto(self) -> proto::RegisterCondition {
        let counter = |at_least, at_most| {
            register_condition::Kind::Counter(register_condition::Counter { at_least, at_most })
        };
        let kind = match self {
            Self::Absent => register_condition::Kind::Exists(false),
            Self::Present => register_condition::Kind::Exists(true),
            Self::Version(version) => register_condition::Kind::Version(version),
            Self::Value(value) => register_condition::Kind::Value(value),
            Self::AtLeast(least) => counter(Some(least), None),
            Self::AtMost(most) => counter(None, Some(most)),
            Self::Between(least, most) => counter(Some(least), Some(most)),
        };
        proto::RegisterCondition { kind: Some(kind) }
    }
}
