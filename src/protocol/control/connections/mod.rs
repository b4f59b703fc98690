//! Connections: the table of peers and their streams, and which addresses to dial.

pub(super) mod discovery;
pub(super) mod peers;
pub(super) mod survey;
