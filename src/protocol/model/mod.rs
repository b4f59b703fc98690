//! The data model: records, registers, and the requests that read and change them.

pub mod clock;
pub mod context;
pub mod deadline;
pub mod expiry;
pub mod names;
pub mod op;
pub mod query;
pub mod quorum;
pub mod range_delete;
pub mod record;
pub mod register;
pub mod rounds;
pub mod scan;
pub mod tree;
