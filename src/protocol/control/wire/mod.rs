//! The formats of control messages, and of the values that they share with stored entries.
//!
//! A *boot* is a random number that identifies one process, and the *generation* counts a directory's starts. A *tag*
//! names a placement version by its number and hash. A *reaffirmation* is an entry of the membership log that leaves a
//! name's node ID as it is. `upgrade.rs` explains the steps of a feature level.

pub(super) mod admission;
pub(super) mod encoding;
pub(super) mod features;
pub(super) mod gossip_id;
pub(super) mod messages;
pub(super) mod note;
