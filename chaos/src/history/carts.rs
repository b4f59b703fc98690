//! What a history keeps of the cart clients. A cart is a sorted group, and each of its lines is an item.
//!
//! These clients never retry, and record each operation when it has ended.

use serde::{Deserialize, Serialize};

/// Whether a run has cart clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Carts {
    #[default]
    Off,
    On,
    /// Both sides of every partition must also list carts at ONE, and add and remove lines with
    /// sloppy requests.
    Split,
}

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum CartEvent {
    CartEdit(Edit),
    CartListing(Listing),
}

/// What edits and listings have in common.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Call {
    pub cart: String,
    pub node: String,
    pub began_us: u64,
    pub ended_us: u64,
    pub outcome: Outcome,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    #[default]
    Ok,
    /// It failed without effect.
    Failed,
    /// It failed, perhaps with effect.
    Unknown,
}

/// Adds or removes a line. No line is added twice.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Edit {
    #[serde(flatten)]
    pub call: Call,
    pub line: String,
    /// For a remove: the versions that its context covers. See [`Line::versions`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removes: Option<Vec<u64>>,
    /// How many replicas had stored it, according to the receipt.
    pub stored: usize,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sloppy: bool,
}

/// Consecutive pages of one query. After an error, it has the pages that came before.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Listing {
    #[serde(flatten)]
    pub call: Call,
    pub kind: ListingKind,
    pub reverse: bool,
    /// The inclusive bound at which it starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The limit of each page.
    pub limit: usize,
    pub pages: Vec<Vec<Line>>,
    /// Whether the last page had no token.
    pub complete: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListingKind {
    One,
    #[default]
    Quorum,
    /// At QUORUM, once the cluster has converged.
    Final,
}

/// A listed item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    pub name: String,
    pub value: String,
    /// The `written_ms` of each sibling. There are several if an add has run twice.
    pub versions: Vec<u64>,
}

impl Call {
    pub fn is_ok(&self) -> bool {
        self.outcome == Outcome::Ok
    }

    pub fn may_have_effect(&self) -> bool {
        matches!(self.outcome, Outcome::Ok | Outcome::Unknown)
    }
}

impl Listing {
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &Line> {
        self.pages.iter().flatten()
    }
}

/// The value that clients give a line.
pub fn value_of(line: &str) -> String {
    format!("v{line}")
}
