//! The commands that inspect or measure a cluster.

pub mod bench;
pub(crate) mod demo;
pub(crate) mod explain;
pub(crate) mod hints;
pub(crate) mod probe;
pub(crate) mod ring;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod top;
