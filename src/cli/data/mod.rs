//! The commands that read and write keys, groups and registers, and their shared flags.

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
