//! A client of a cluster: any node serves any request, so it asks one after the other.
//!
//! ```text
//!  get · set · delete ──▶ pick a node ──▶ call, bounded by tokio::time::timeout ──▶ answer
//!  get_many · set_many       ▲                        │
//!                            └── elsewhere, the same request id ◀── node silent, gone, overloaded
//! ```
//!
//! - Every write carries a request ID, which is random unless the caller sets one. Nodes recognise
//!   a retry by that ID, across the key's next eight writes: see `docs/consistency.md`.
//! - Every call ends within its timeout, whatever the transport does.
//! - An [`Error`] says whether the outcome is known: it is unknown as soon as *any* attempt may
//!   have reached a coordinator and none has brought an answer that settles it.
//! - A node that failed is asked last until it answers again; one request at a time probes it.
//! - The client starts with the given addresses, and learns those of the other members. It uses one once that node
//!   has said that it belongs to the same cluster. A node that is still joining would only relay requests, so it is
//!   asked when no other can be.
//! - If a name has several IP addresses, the client connects to one whose node serves.
//! - The client also learns the ring. A key's first attempt goes to one of its replicas, and a
//!   retry to any node.
//! - With [`ClientBuilder::auto_batch`], concurrent calls to a node share batch RPCs.
//! - A read of a key that concurrent updates have left in conflict fails with [`ErrorKind::Conflict`].
//!   [`Client::update`] merges the siblings.
//! - [`Client::group`] keeps items in the order of their sort keys.
//! - [`Client::registers`] serves a second key space, with atomic updates and its own retry rules.
//! - For a secured cluster, give the credentials to a [`ClientBuilder`].
//!
//! ```no_run
//! use coterie::client::{Client, Options, ReadOptions, SetEntry, WriteOptions};
//!
//! # async fn example() -> Result<(), coterie::client::Error> {
//! let client = Client::connect(["127.0.0.1:7400"], Options::default())?;
//! client.set("greeting", "hello").await?;
//! let got = client.get("greeting").await?.expect("it was written");
//! assert_eq!(got.value, "hello");
//!
//! // Read, modify, write: a value that somebody writes meanwhile survives beside ours.
//! let all = ReadOptions { all_siblings: true, ..ReadOptions::default() };
//! let read = client.get_with("cart", &all).await?;
//! let with = WriteOptions { context: read.context, ..WriteOptions::default() };
//! client.set_with("cart", "apples, pears", &with).await?;
//!
//! // Many keys at once, each with a result of its own.
//! let entries = (0..500).map(|i| SetEntry::set(format!("user/{i}"), "new"));
//! for written in client.set_many(entries).await {
//!     written?;
//! }
//! # Ok(())
//! # }
//! ```

#![warn(missing_docs, clippy::missing_errors_doc)]

// Three terms recur in these modules. A *refresh* is the background task that learns the members and the ring
// (`follow`). A *throttle* paces and repeats the calls of a bulk command, such as an import, and other clients have
// none (`throttle`). An *unchecked* write is a sloppy write without a context that lacked a majority of replicas.
mod admin;
mod auto_batch;
mod batch;
mod batch_kind;
mod builder;
mod call;
mod conflict;
mod connection;
mod connector;
mod credentials;
mod error;
mod follow;
mod full_scan;
mod group;
mod handle;
mod history;
mod identity;
mod kv;
mod lanes;
mod link;
mod lookups;
mod node_clock;
mod nodes;
mod options;
mod partial;
mod proxy;
mod query;
pub mod registers;
mod results;
mod ring;
mod scan;
#[doc(hidden)]
pub mod security;
mod sending;
mod sort_key;
mod stub;
mod throttle;
mod tls;
mod trace;
mod transport;
mod update;
mod window;
mod zone;

pub use coterie_base::Consistency;

pub use self::batch::SetEntry;
pub use self::builder::ClientBuilder;
pub use self::connection::{Connection, Dialer};
pub use self::error::{Error, ErrorKind};
pub use self::full_scan::{FullPage, FullScan};
pub use self::group::Group;
pub use self::handle::Client;
pub use self::options::{BatchOptions, Options, ReadOptions, WriteOptions};
pub use self::partial::Gaps;
pub use self::query::{Item, Items, Query};
pub use self::results::{Conflict, Got, Reading, WriteReply, Written};
pub use self::scan::{Entry, KeyOrder, Scan, ScanOptions, ScanPage};
pub use self::sort_key::numeric_sort_key;
pub use self::throttle::{Overload, Throttle};
pub use self::tls::{
    TLS_HANDSHAKE_FAILED, TLS_NOT_OFFERED, TLS_UNTRUSTED_CERTIFICATE, TLS_WRONG_NAME,
};
pub use self::transport::{ANSWER_BYTES_MAX, was_refused_by_transport};
pub use self::update::{Target, UpdateOptions};
