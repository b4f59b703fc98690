//! Builds a record from the named columns of a row, as the flags describe it.

mod expiry;
mod join;
mod record_of;
pub mod value;

pub use self::record_of::{Mapping, position};
