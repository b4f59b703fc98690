//! What reads and writes return.

use bytes::Bytes;
use coterie_proto as proto;

/// The siblings of a key that concurrent updates have left in conflict. A write with its `context`
/// replaces them.
pub type Conflict = proto::Conflict;

/// A value that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Got {
    /// The last writer's value.
    pub value: Bytes,
    /// To be given back with the next write of the key.
    pub context: Bytes,
    /// How many other concurrent values exist.
    pub siblings: u32,
}

/// Everything that a read tells, also of an absent key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The last writer's value; none if the key is absent.
    pub value: Option<Bytes>,
    /// To be given back with the next write of the key.
    pub context: Bytes,
    /// How many other concurrent values exist.
    pub siblings: u32,
    /// When the value expires, in milliseconds since 1970; none: never.
    pub expires_ms: Option<u64>,
    /// All of them, the last writer's first, if they were asked for.
    pub all: Vec<proto::Sibling>,
    /// Whether a read without `all_siblings` or `latest` would have reported a [`Conflict`].
    pub in_conflict: bool,
    /// Whether a delete is among the siblings of that conflict.
    pub concurrent_delete: bool,
}

/// An acknowledged write.
#[derive(Clone, Debug, PartialEq)]
pub struct Written {
    /// To be given back with the next write of the key.
    pub context: Bytes,
    /// What the write has reached, and whether it was `unchecked`.
    pub receipt: proto::Receipt,
}

/// An acknowledged write, and whether it was unchecked.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct WriteReply {
    /// The context and the receipt.
    pub written: Written,
    /// Whether this was a sloppy write without a context that did not read a majority of replicas, or
    /// was not stored by a majority. It may not have replaced every earlier write.
    pub unchecked: bool,
}

impl Reading {
    /// What was found, if the key is there.
    #[must_use]
    pub fn into_got(self) -> Option<Got> {
        let Self { value, context, siblings, .. } = self;
        Some(Got { value: value?, context, siblings })
    }
}

impl From<proto::GetResponse> for Reading {
    fn from(mut answer: proto::GetResponse) -> Self {
        fill_value(&mut answer.value, &answer.all);
        Self {
            value: answer.found.then_some(answer.value),
            context: answer.context,
            siblings: answer.siblings,
            expires_ms: (answer.expires_ms != 0).then_some(answer.expires_ms),
            all: answer.all,
            in_conflict: answer.in_conflict,
            concurrent_delete: answer.concurrent_delete,
        }
    }
}

/// Puts back the value that a node has left out for `omit_value`. It shares the bytes of the sibling.
pub(super) fn fill_value(value: &mut Bytes, all: &[proto::Sibling]) {
    if let Some(latest) = all.first() {
        value.clone_from(&latest.value);
    }
}

impl From<proto::SetResponse> for Written {
    fn from(answer: proto::SetResponse) -> Self {
        Self { context: answer.context, receipt: answer.receipt.unwrap_or_default() }
    }
}

impl From<proto::DeleteResponse> for Written {
    fn from(answer: proto::DeleteResponse) -> Self {
        Self { context: answer.context, receipt: answer.receipt.unwrap_or_default() }
    }
}

impl From<Written> for WriteReply {
    fn from(written: Written) -> Self {
        Self { unchecked: written.receipt.unchecked, written }
    }
}
