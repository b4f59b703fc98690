//! The flags of `import --from-redis`.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use clap::Args;
use coterie_client::security::{Identity, Roots};
use coterie_node::security;
use rustls::ClientConfig;

use crate::data::transfer::redis::{PASSWORD_VARIABLE, Server, Url};
use crate::support::exit::{Coded, Exit};

const HEADING: &str = "Redis";

/// Registers have no consistency level, and the rest describe a file.
const ONLY_FOR_FILES: [&str; 22] = [
    "file",
    "consistency",
    "format",
    "encoding",
    "literal",
    "header",
    "no_header",
    "columns",
    "key_column",
    "group_column",
    "sort_column",
    "separator",
    "value_column",
    "value_json",
    "column_type",
    "expires_column",
    "delimiter",
    "trim",
    "cqlsh_backslashes",
    "allow_empty_values",
    "escaped",
    "allow_repeated_keys",
];

#[derive(Args, Debug)]
pub struct RedisOptions {
    /// Copy the keys of a running Redis or Valkey server into registers, instead of reading a file
    #[arg(long, value_name = "URL", conflicts_with_all = ONLY_FOR_FILES, help_heading = HEADING)]
    from_redis: Option<String>,
    /// File with the Redis password (or `COTERIE_REDIS_PASSWORD`)
    #[arg(long, value_name = "FILE", conflicts_with = "file", help_heading = HEADING)]
    redis_password_file: Option<PathBuf>,
    /// The Redis server's CAs or its own certificate, instead of the system's CAs
    #[arg(long, value_name = "FILE", conflicts_with = "file", help_heading = HEADING)]
    redis_ca_file: Option<PathBuf>,
    /// Client certificate for the Redis server
    #[arg(long, value_name = "FILE", conflicts_with = "file", help_heading = HEADING)]
    redis_cert_file: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, value_name = "FILE", conflicts_with = "file", help_heading = HEADING)]
    #[arg(requires = "redis_cert_file")]
    redis_key_file: Option<PathBuf>,
}

impl RedisOptions {
    /// Reads the files that the flags name. `None` without `--from-redis`.
    pub fn server(&self) -> anyhow::Result<Option<Server>> {
        let Some(text) = &self.from_redis else { return Ok(None) };
        let mut url = Url::parse(text)
            .map_err(|why| usage(format!("the URL of --from-redis is not valid: {why}")))?;
        url.password = match (url.password.take(), &self.redis_password_file) {
            (Some(_), Some(_)) => {
                return Err(usage(
                    "give the password in the URL or in --redis-password-file, not in both",
                ));
            }
            (Some(password), None) => Some(password),
            (None, Some(path)) => {
                // The path is not shown, because it may be the password itself.
                let mut text = std::fs::read(path).context("cannot read --redis-password-file")?;
                while text.pop_if(|byte| b"\r\n".contains(byte)).is_some() {}
                Some(text)
            }
            (None, None) => {
                let variable = std::env::var_os(PASSWORD_VARIABLE).filter(|it| !it.is_empty());
                // As in redis-cli, a single name before the `@` is otherwise the password.
                variable.map(std::ffi::OsString::into_encoded_bytes).or_else(|| url.user.take())
            }
        };
        if !url.uses_tls && (self.redis_ca_file.is_some() || self.redis_cert_file.is_some()) {
            return Err(usage("--redis-ca-file and --redis-cert-file apply only to rediss://"));
        }
        let tls = url.uses_tls.then(|| self.tls()).transpose()?;
        Ok(Some(Server { url, tls }))
    }

    fn tls(&self) -> anyhow::Result<Arc<ClientConfig>> {
        let identity = self.redis_cert_file.as_ref().map(|certificate| {
            Identity::from_files(certificate, self.redis_key_file.as_ref().unwrap_or(certificate))
        });
        let identity = identity.transpose()?;
        Ok(match &self.redis_ca_file {
            Some(path) => security::pinning_config(Roots::from_file(path)?, identity.as_ref()),
            None => {
                coterie_client::security::client_config(&Roots::system()?, identity.as_ref(), &[])
            }
        })
    }
}

fn usage(message: impl Into<String>) -> anyhow::Error {
    Coded::error(Exit::Usage, message)
}
