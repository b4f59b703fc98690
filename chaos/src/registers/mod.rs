//! Clients of the `Registers` service. They run beside the clients of ordinary keys.

mod caller;
mod load;
mod settings;

pub use self::caller::{Caller, send};
pub use self::load::{Load, read_back};
pub use self::settings::Settings;
