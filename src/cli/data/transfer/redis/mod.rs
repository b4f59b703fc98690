//! `import --from-redis`: the keys of a running Redis or Valkey server, as records.

mod dry_run;
mod fetch;
mod info;
mod keys;
mod resp;
mod server;
mod survey;
mod url;

pub use self::dry_run::Report;
pub use self::keys::Keys;
pub use self::server::{PASSWORD_VARIABLE, Server};
pub use self::url::{Url, split_scheme};
