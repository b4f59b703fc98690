//! The commands that read and write keys, groups and registers, and their shared flags.
//!
//! There are two key spaces. One has the ordinary keys, and *groups* of *items* that are ordered by a *sort key*. The
//! other has the *registers*, which are linearizable and include all Redis keys, and the *register groups*. An item is
//! stored under one key that encodes its group and its sort key.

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
