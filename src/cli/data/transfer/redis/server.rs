//! Connects to the source server.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::resp::{Bounds, Connection, Reply};
use super::url::Url;

pub const PASSWORD_VARIABLE: &str = "COTERIE_REDIS_PASSWORD";

/// A server, and its credentials.
pub struct Server {
    pub url: Url,
    pub tls: Option<Arc<ClientConfig>>,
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
