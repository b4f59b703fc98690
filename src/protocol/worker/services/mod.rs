//! Services that every component may borrow, through a [`Context`].
//!
//! A *view* is this node's picture of the members and the live placement versions, and a *place* is an index among
//! those versions. A *lane* is a fixed group of partitions that one worker owns. A *dot* is the unique ID of a write:
//! an *actor*, which names the writer, and a timestamp. An *outline* is a large record without its values.
//!
//! Tombstone GC runs in numbered *rounds* for each partition. Every member *opens* a round by confirming its *cut*, the
//! list of records to remove. It then *drains* the round by getting rid of older hints and requests. Once it has
//! *closed* the round, it merges no older record. A node is *confirmed* once its peers have found that it lost no
//! writes in its last restart.
//!
//! One replica, the *driver*, runs a partition's rounds. A replica that has missed one is *late*. It accepts nothing
//! until it has caught up, and may have to *quarantine* records that could have been deleted meanwhile. A placement
//! version's *tag* is its number and its hash.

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
