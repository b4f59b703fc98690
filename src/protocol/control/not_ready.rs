//! Why a node is not ready: a [`Cause`] for decisions, and a text for people.
//!
//! The `Status` call carries only the text. Older nodes, and CLIs that query each node themselves,
//! recognize the phrases in this file, so those must not change. [`Cause::parse`] is their only parser.

use serde::{Deserialize, Serialize};

use crate::types::{NodeId, NodeName};

const DISK_FULL: &str = "storage is rejecting writes: the disk is too full";
const WAITING_TO_REPLACE: &str = "waiting to replace ";
/// What follows the node's name during a ring change.
pub(super) const NOT_A_MEMBER: &str = "is not a member yet";
pub(super) const JOINING: &str = "is joining";
pub(super) const HAS_LEFT: &str = "has left the ring";
pub(super) const WAS_REMOVED: &str = "was removed";
/// The first release's phrases for [`NOT_A_MEMBER`] and [`JOINING`].
const FIRST_RELEASE: [&str; 2] = ["is no member yet", "joins with"];

/// Why a node is not ready.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotReady {
    pub(crate) cause: Cause,
    pub(crate) text: String,
}

/// The causes that decisions depend on. Their names travel between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    /// The node has refused a write, and still serves reads.
    DiskFull,
    /// It is joining or leaving.
    RingChange,
    /// It waits to be admitted in place of a member's disk.
    Replacing,
    /// The same, and it advises `recovery.accept_rollback`.
    NeedsRollbackConsent,
    /// The same, and it advises `recovery.accept_loss`.
    NeedsLossConsent,
    /// None of the above.
    Other,
    /// Not stated, or added by a newer build.
    #[default]
    #[serde(other)]
    Unknown,
}

impl NotReady {
    pub(crate) fn other(text: impl Into<String>) -> Self {
        Cause::Other.with(text)
    }

    pub(crate) fn disk_full() -> Self {
        Cause::DiskFull.with(DISK_FULL)
    }

    /// Adds that the node `name` waits to replace the node ID `old`.
    pub(super) fn while_replacing(&self, name: &NodeName, old: NodeId) -> Self {
        self.cause.with(format!("{WAITING_TO_REPLACE}{name} (node ID {old}): {}", self.text))
    }
}

impl Cause {
    pub(crate) fn with(self, text: impl Into<String>) -> NotReady {
        NotReady { cause: self, text: text.into() }
    }

    /// The cause in a text of the node `name`, for a report that states none.
    pub(crate) fn parse(name: &str, text: &str) -> Self {
        let after_name = text.strip_prefix(name).and_then(|rest| rest.strip_prefix(' '));
        let mut ring_phrases =
            [NOT_A_MEMBER, JOINING, HAS_LEFT, WAS_REMOVED].into_iter().chain(FIRST_RELEASE);
        if text == DISK_FULL {
            Self::DiskFull
        } else if after_name.is_some_and(|rest| ring_phrases.any(|it| rest.starts_with(it))) {
            Self::RingChange
        } else if !text.starts_with(WAITING_TO_REPLACE) {
            Self::Other
        } else if text.contains("set recovery.accept_rollback") {
            Self::NeedsRollbackConsent
        } else if text.contains("set recovery.accept_loss") {
            Self::NeedsLossConsent
        } else {
            Self::Replacing
        }
    }

    pub(crate) fn is_replacement(self) -> bool {
        self == Self::Replacing || self.needs_consent()
    }

    pub(crate) fn needs_consent(self) -> bool {
        matches!(self, Self::NeedsRollbackConsent | Self::NeedsLossConsent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_texts_have_their_causes() {
        let parse = |text: &str| Cause::parse("a", text);
        assert_eq!(parse("storage is rejecting writes: the disk is too full"), Cause::DiskFull);
        assert_eq!(parse("waiting for initial members b, c"), Cause::Other);
        for text in [
            "a is not a member yet: membership.auto_join is off",
            "a is joining with placement version 2, which not all members have acknowledged yet",
            "a has left the ring and is handing off its remaining data",
            "a was removed under another node ID: it joins as a new member after the ring change",
            "a is no member yet: ",
            "a joins with placement version 2, which not all have acked yet",
            "a has left the ring, and hands over what is left",
            "a was removed with another disk: it joins anew once the ring has been changed",
        ] {
            assert_eq!(parse(text), Cause::RingChange, "{text}");
        }
        for (text, cause) in [
            ("1 of 2 required members have agreed", Cause::Replacing),
            ("restart a with `--set recovery.accept_rollback=true`", Cause::NeedsRollbackConsent),
            ("restart a with `--set recovery.accept_loss=1`", Cause::NeedsLossConsent),
        ] {
            assert_eq!(parse(&format!("waiting to replace a (node ID 1): {text}")), cause);
        }
    }

    #[test]
    fn a_node_name_is_not_mistaken_for_a_phrase() {
        for name in ["t", "the"] {
            assert_eq!(Cause::parse(name, "the node is shutting down"), Cause::Other);
        }
        let text = "waiting to replace recovery.1 (node ID 1): 1 of 2 required members have agreed";
        assert_eq!(Cause::parse("recovery.1", text), Cause::Replacing);
    }
}
