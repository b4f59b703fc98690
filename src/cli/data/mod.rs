//! The commands that read and write keys, groups and registers, and their shared flags.
//!
//! There are two key spaces. One has the ordinary keys, and *groups* of *items* that are ordered by a *sort key*. The
//! other has the *registers*, which are linearizable and include all Redis keys, and the *register groups*. An item is
//! stored under one key that encodes its group and its sort key.
//!
//! A read returns a *context*, and a write with that context replaces only the values that the read saw. A *plain
//! write* has none. Concurrent values are *siblings*. Among plain writes the latest wins, but a key whose siblings
//! differ after a write with a context is in *conflict*.

pub(crate) mod conflict;
pub(crate) mod delete_prefix;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod key_order;
pub(crate) mod key_space;
pub(crate) mod kv;
pub(crate) mod name;
pub(crate) mod namesakes;
pub(crate) mod query;
pub(crate) mod range;
pub(crate) mod register;
pub(crate) mod register_name;
pub(crate) mod scan;
pub(crate) mod torn;
pub(crate) mod transfer;
pub(crate) mod value;
