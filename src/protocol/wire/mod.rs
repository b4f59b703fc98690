//! The messages between workers, their encoding, and the feature level that admits them.

pub mod allowance;
pub mod codec;
pub mod feature;
#[cfg(test)]
pub(crate) mod golden_tests;
pub mod message;
#[cfg(test)]
mod message_tests;
