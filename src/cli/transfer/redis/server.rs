//! The flags of `--from-redis`, and connecting to the server that they name.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::resp::{Bounds, Connection, Reply};
use super::url::Url;
use crate::cli::exit::{Coded, Exit};
use crate::security::{self, Identity, Roots};

const HEADING: &str = "Redis";
const PASSWORD_VARIABLE: &str = "COTERIE_REDIS_PASSWORD";
/// Registers have no consistency level, and the rest describe a file.
const ONLY_FOR_FILES: [&str; 11] = [
    "file",
    "consistency",
    "format",
    "encoding",
    "literal",
    "header",
    "no_header",
    "key_column",
    "value_column",
    "delimiter",
    "trim",
];

#[derive(Args, Debug)]
pub struct RedisOptions {
    /// Copy the keys of a running Redis or Valkey server into registers, instead of reading a file
    #[arg(long, value_name = "URL", conflicts_with_all = ONLY_FOR_FILES, help_heading = HEADING)]
    from_redis: Option<String>,
    /// File with the Redis password (or `COTERIE_REDIS_PASSWORD`)
    #[arg(long, value_name = "FILE", conflicts_with = "file", help_heading = HEADING)]
    redis_password_file: Option<PathBuf>,
    /// CA certificates that verify the Redis server, instead of the system's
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

/// A server, and its credentials.
pub struct Server {
    pub(super) url: Url,
    tls: Option<Arc<ClientConfig>>,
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
        let roots = self.redis_ca_file.as_deref().map_or_else(Roots::system, Roots::from_file)?;
        let identity = self.redis_cert_file.as_ref().map(|certificate| {
            Identity::from_files(certificate, self.redis_key_file.as_ref().unwrap_or(certificate))
        });
        Ok(security::client_config(&roots, identity.transpose()?.as_ref(), &[]))
    }
}

impl Server {
    /// Connects and authenticates.
    pub(super) fn connect(&self, timeout: Duration) -> anyhow::Result<Connection> {
        let mut connection = self.dial(timeout.max(Duration::from_millis(1)))?;
        let Url { user, password, .. } = &self.url;
        let command: Vec<&[u8]> = match password {
            Some(password) => {
                [&b"AUTH"[..]].into_iter().chain(user.as_deref()).chain([&password[..]]).collect()
            }
            None => vec![b"PING"],
        };
        let advice = if self.tls.is_some() {
            "check its TLS settings"
        } else {
            "if it uses TLS, use rediss://"
        };
        let reply = connection
            .call(&command, Bounds::SMALL)
            .map_err(|error| anyhow!("{error}; {advice}"))?;
        match (reply, password) {
            // The error is not shown, because it may quote the password.
            (Reply::Error(_), Some(_)) => {
                bail!("it refused the user or the password, or needs none")
            }
            (Reply::Error(error), None) if error.starts_with("NOAUTH") => {
                bail!("it needs a password; set {PASSWORD_VARIABLE}, or use --redis-password-file")
            }
            _ => Ok(connection),
        }
    }

    fn dial(&self, timeout: Duration) -> anyhow::Result<Connection> {
        let mut tcp = Err(std::io::Error::other("the host has no address"));
        for address in (&*self.url.host, self.url.port).to_socket_addrs()? {
            tcp = tcp.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }
        let tcp = tcp?;
        tcp.set_nodelay(true)?;
        tcp.set_read_timeout(Some(timeout))?;
        tcp.set_write_timeout(Some(timeout))?;
        let Some(config) = self.tls.clone() else { return Ok(Connection::new(Box::new(tcp))) };
        let tls = ClientConnection::new(config, ServerName::try_from(self.url.host.clone())?)?;
        Ok(Connection::new(Box::new(StreamOwned::new(tls, tcp))))
    }
}

fn usage(message: impl Into<String>) -> anyhow::Error {
    Coded::error(Exit::Usage, message)
}
