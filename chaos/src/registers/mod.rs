//! Clients of the `Registers` service, or of the Redis port. They run beside the clients of ordinary keys.

mod caller;
mod groups;
mod load;
mod redis;
pub mod resp;
pub mod sentinel;
mod settings;

pub use self::caller::{Caller, Route, send};
pub use self::groups::groups;
pub use self::load::{Load, read_back};
pub use self::redis::Redis;
pub use self::settings::{CLIENTS_MAX, Settings};
