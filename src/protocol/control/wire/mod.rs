//! The formats of control messages, and of the values that they share with stored entries.

pub(super) mod admission;
pub(super) mod encoding;
pub(super) mod features;
pub(super) mod gossip_id;
pub(super) mod messages;
pub(super) mod note;
