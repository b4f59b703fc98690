//! A minimal RESP2 client. It shares no code with the store's Redis port.

use std::fmt::Debug;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::credentials::Credentials;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Null,
    Status(String),
    Error(String),
    Integer(i64),
    Bulk(String),
    Array(Vec<Value>),
}

#[derive(Debug)]
pub struct Connection(BufReader<Box<dyn Stream>>);

trait Stream: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Unpin> Stream for T {}

impl Value {
    /// The elements of an array. Other values have none.
    pub fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    pub fn text(&self) -> Option<&str> {
        if let Self::Bulk(text) = self { Some(text) } else { None }
    }

    /// Looks a name up in an array of names and values.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.items().as_chunks::<2>().0.iter().find(|pair| pair[0].text() == Some(name))?[1].text()
    }
}

/// Sends one command on a connection of its own. `None` if no reply arrives in time.
pub async fn ask(address: &str, command: &[&str], limit: Duration) -> Option<Value> {
    Connection::open(address, None, limit).await.ok()?.call(command, limit).await.ok()
}

impl Connection {
    /// With credentials and a token, it uses TLS and logs in.
    ///
    /// # Errors
    /// If the connection or the login is refused, or takes too long.
    pub async fn open(
        address: &str,
        login: Option<(&Credentials, &str)>,
        limit: Duration,
    ) -> anyhow::Result<Self> {
        let Some((credentials, token)) = login else {
            let stream = timeout(limit, TcpStream::connect(address)).await??;
            stream.set_nodelay(true)?;
            return Ok(Self(BufReader::new(Box::new(stream))));
        };
        let stream = timeout(limit, credentials.connect(address, "redis")).await??;
        let mut connection = Self(BufReader::new(Box::new(stream)));
        let reply = connection.call(&["AUTH", token], limit).await?;
        ensure!(matches!(reply, Value::Status(_)), "AUTH failed: {reply:?}");
        Ok(connection)
    }

    /// False if the server closed the connection while it was idle.
    pub fn is_open(&mut self) -> bool {
        pin!(self.0.fill_buf()).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// # Errors
    /// If no reply arrives in time. The command may still run, and the connection must be dropped.
    pub async fn call(&mut self, command: &[&str], limit: Duration) -> anyhow::Result<Value> {
        let words: Vec<_> = command.iter().map(|it| format!("${}\r\n{it}\r\n", it.len())).collect();
        let request = format!("*{}\r\n{}", words.len(), words.concat());
        let exchange = async {
            self.0.write_all(request.as_bytes()).await?;
            self.0.flush().await?;
            self.read().await
        };
        timeout(limit, exchange).await.with_context(|| format!("no reply within {limit:?}"))?
    }

    async fn read(&mut self) -> anyhow::Result<Value> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let line = line.strip_suffix("\r\n").context("the connection was closed")?;
        Ok(match line.split_at_checked(1).unwrap_or_default() {
            ("$" | "*", "-1") => Value::Null,
            ("+", text) => Value::Status(text.to_owned()),
            ("-", text) => Value::Error(text.to_owned()),
            (":", number) => Value::Integer(number.parse()?),
            ("$", length) => {
                let length = usize::from(length.parse::<u16>()?);
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes).await?;
                Value::Bulk(String::from_utf8_lossy(&bytes[..length]).into_owned())
            }
            ("*", count) => {
                let mut items = Vec::new();
                for _ in 0..count.parse::<u16>()? {
                    items.push(Box::pin(self.read()).await?);
                }
                Value::Array(items)
            }
            _ => bail!("the reply {line:?} is not RESP2"),
        })
    }
}
