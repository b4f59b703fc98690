//! The stores that are measured. [`system`] starts their servers, and a [`target`] sends them load through a [`link`].

pub mod echo;
mod etcd;
mod kvrocks;
pub mod link;
pub mod program;
pub mod resp;
pub mod system;
pub mod target;
mod valkey;
