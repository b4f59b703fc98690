//! The released ways to embed a node, as adapters around the ones that the product uses.

mod host;

pub use self::host::DataCore;
