//! Services that every component may borrow, through a [`Context`].

mod cache_log;
mod commit_watch;
mod context;
pub mod due_index;
mod env;
mod epochs;
mod gc_rules;
mod gc_state;
mod hashing;
mod key_reads;
mod loss_rules;
mod losses;
pub mod name_index;
mod offer_epochs;
mod peers;
mod prefetch;
mod read_watch;
mod record_cache;
mod route;
mod rpc;
mod sessions;
mod storage;
#[cfg(test)]
pub mod testing;
mod transfer;
pub mod zones;

pub use self::context::*;
pub use self::env::*;
pub use self::gc_state::*;
pub use self::hashing::*;
pub use self::losses::*;
pub use self::offer_epochs::*;
pub use self::peers::{Heard, Peers, Prefer};
pub use self::route::*;
pub use self::rpc::{BACKGROUND_TIMEOUT, SMALL_VALUE_BYTES};
pub use self::sessions::*;
pub use self::storage::*;
pub use self::transfer::*;
pub(crate) use super::continuation::stored_hash;
pub use super::continuation::{RecordId, Sender, put_hint_prefix, stored_name};
