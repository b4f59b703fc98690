//! RESP connections to Valkey or to a node's Redis port. Each request in flight has its own.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_redis::client::{Bounds, Parser, Reply, encode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Status;

/// The commands in one pipeline. A bulk load then has about 500 in flight.
const PIPELINE_MAX: usize = 32;
/// The least room for one read from a socket.
const READ_BYTES: usize = 4 << 10;
/// Above the largest value of a benchmark.
const BOUNDS: Bounds = Bounds { each: 2 << 20, total: 64 << 20 };

/// A pool of connections to one server.
#[derive(Clone)]
pub struct Pool {
    address: Arc<str>,
    idle: Arc<Mutex<Vec<Connection>>>,
}

struct Connection {
    stream: TcpStream,
    /// Holds the commands, and then their replies.
    buffer: Vec<u8>,
    parser: Parser,
}

impl Pool {
    /// A pool that connects when it needs to.
    pub fn new(address: &str) -> Self {
        Self { address: address.into(), idle: Arc::default() }
    }

    /// Pipelines the commands, and returns the last reply. Fails if any reply is an error.
    pub async fn call(&self, commands: &[&[&[u8]]]) -> Result<Reply, Status> {
        let mut last = Reply::Null;
        self.pipeline(commands, |reply| last = reply).await?;
        Ok(last)
    }

    /// Reads a key.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Status> {
        let reply = self.call(&[&[b"GET", key]]).await?;
        Ok(if let Reply::Text(value) = reply { Some(value) } else { None })
    }

    /// Reads keys with pipelines of `GET`, and returns how many exist.
    pub async fn get_many(&self, keys: &[Bytes]) -> Result<usize, Status> {
        let gets: Vec<[&[u8]; 2]> = keys.iter().map(|key| [&b"GET"[..], key]).collect();
        let mut found = 0;
        self.pipeline(&gets, |reply| found += usize::from(reply != Reply::Null)).await?;
        Ok(found)
    }

    /// Writes records with pipelines of `SET`. Coterie refuses `MSET` by default.
    pub async fn set_many(&self, records: &[(Bytes, Bytes)]) -> Result<(), Status> {
        let sets: Vec<[&[u8]; 3]> =
            records.iter().map(|(key, value)| [&b"SET"[..], key, value]).collect();
        self.pipeline(&sets, drop).await
    }

    /// Sends `count` inline commands as one pipeline. Fails if any reply is an error.
    pub async fn send(&self, commands: &str, count: usize) -> Result<(), Status> {
        let write = |buffer: &mut Vec<u8>| buffer.extend_from_slice(commands.as_bytes());
        self.exchange(write, count, drop).await?
    }

    /// Sends every command once, also after an error reply, and returns the first such error.
    async fn pipeline<'a>(
        &self,
        commands: &[impl AsRef<[&'a [u8]]>],
        mut on_reply: impl FnMut(Reply),
    ) -> Result<(), Status> {
        let mut result = Ok(());
        for commands in commands.chunks(PIPELINE_MAX) {
            let write = |buffer: &mut Vec<u8>| {
                commands.iter().for_each(|command| encode(command.as_ref(), buffer));
            };
            result = result.and(self.exchange(write, commands.len(), &mut on_reply).await?);
        }
        result
    }

    /// Sends what `write` encodes, and reads `count` replies. Returns the first error among them.
    async fn exchange(
        &self,
        write: impl FnOnce(&mut Vec<u8>),
        count: usize,
        mut on_reply: impl FnMut(Reply),
    ) -> io::Result<Result<(), Status>> {
        let idle = lock(&self.idle).pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => Box::pin(Connection::open(&self.address)).await?,
        };
        write(&mut connection.buffer);
        connection.stream.write_all(&connection.buffer).await?;
        connection.buffer.clear();
        let (mut parsed, mut first_error) = (0, None);
        for _ in 0..count {
            match connection.receive(&mut parsed).await? {
                Reply::Error(error) => drop(first_error.get_or_insert(error)),
                reply => on_reply(reply),
            }
        }
        // A connection that failed or was cancelled has unread replies, and never gets here.
        lock(&self.idle).push(connection);
        Ok(first_error
            .map_or(Ok(()), |it| Err(Status::unknown(format!("the server replied: {it}")))))
    }
}

impl Connection {
    async fn open(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, buffer: Vec::new(), parser: Parser::default() })
    }

    /// Returns the next reply. `parsed` counts the bytes of the buffer that earlier ones took.
    async fn receive(&mut self, parsed: &mut usize) -> io::Result<Reply> {
        loop {
            if !self.buffer.is_empty() {
                let mut rest = &self.buffer[*parsed..];
                match self.parser.read(&mut rest, BOUNDS) {
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                    reply => {
                        *parsed = self.buffer.len() - rest.len();
                        if rest.is_empty() {
                            self.buffer.clear();
                            *parsed = 0;
                        }
                        return reply;
                    }
                }
            }
            self.buffer.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::Error::other("the server closed the connection"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn an_error_reply_fails_its_request_and_nothing_is_sent_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pool = Pool::new(&listener.local_addr().unwrap().to_string());
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut sets = Vec::new();
            for replies in ["-TRYAGAIN busy\r\n+OK\r\n", "$4\r\na\r\nb\r\n"] {
                let mut request = Vec::with_capacity(READ_BYTES);
                stream.read_buf(&mut request).await.unwrap();
                sets.push(String::from_utf8(request).unwrap().matches("SET").count());
                for byte in replies.bytes() {
                    stream.write_u8(byte).await.unwrap();
                    tokio::task::yield_now().await;
                }
            }
            sets
        };
        let records = [("a".into(), "1".into()), ("b".into(), "2".into())];
        let client = async { (pool.set_many(&records).await, pool.get(b"a").await) };
        let (sets, (written, read)) = tokio::join!(server, client);
        assert!(written.unwrap_err().message().contains("TRYAGAIN busy"));
        assert_eq!((sets, read.unwrap()), (vec![2, 0], Some("a\r\nb".into())));
    }
}
