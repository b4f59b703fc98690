//! The Rust client of Coterie, a leaderless, Dynamo-style replicated key-value store.
//!
//! Start a cluster with `coterie local`, and connect to any of its nodes:
//!
//! ```no_run
//! use coterie::client::{Client, Options};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), coterie::client::Error> {
//!     let client = Client::connect(["127.0.0.1:7400"], Options::default())?;
//!
//!     client.set("greeting", "hello").await?;
//!     if let Some(found) = client.get("greeting").await? {
//!         assert_eq!(found.value, "hello");
//!     }
//!
//!     // Registers are a second key space, with atomic updates.
//!     let visits = client.registers().increment("visits", 1).await?;
//!     println!("visits: {:?}", visits.integer());
//!     Ok(())
//! }
//! ```
//!
//! [`client`] describes retries, batches and scans, [`coterie_client::Group`] sorted items, and
//! [`coterie_client::registers`] compare-and-set, transactions, locks and watches. [`proto`] has
//! the generated gRPC messages and stubs.
//!
//! # Features
//!
//! The default feature `server` builds the node and the `coterie` binary. An application that only
//! needs the client sets `default-features = false`, and then compiles no storage engine, gossip,
//! command line or Lua.

#[doc(inline)]
pub use coterie_client as client;
#[doc(inline)]
pub use coterie_proto as proto;
