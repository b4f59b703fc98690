//! Valkey as a peer: the flags of a primary and its replicas, and a minimal RESP client, which
//! also drives Coterie's Redis port.
//!
//! Every write to Valkey is pipelined with `WAITAOF 1 1`, so it waits for two disks like a Set at QUORUM.
//! That command blocks its connection, so each request in flight has a connection of its own.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tonic::Status;

use crate::sync::lock;

/// The `SET` commands in one pipeline. A bulk load then has about 500 in flight.
const PIPELINE_MAX: usize = 32;

/// A command and its arguments.
type Command<'a> = &'a [&'a [u8]];

/// A pool of connections to one server.
#[derive(Clone)]
pub struct Valkey {
    address: Arc<str>,
    /// Whether the server is a node of Coterie, which replies only after two disks have a write.
    is_coterie: bool,
    idle: Arc<Mutex<Vec<BufReader<TcpStream>>>>,
}

/// The flags of server `index`. The servers listen at `ports`, and the first is the primary.
pub fn flags(index: usize, ports: &[u16], data: &Path) -> Vec<String> {
    let role = match index {
        // The replicas share one initial transfer, and a bulk load does not disconnect them.
        0 => "--repl-diskless-sync-max-replicas 2 --client-output-buffer-limit replica 0 0 0"
            .to_owned(),
        _ => format!("--replicaof 127.0.0.1 {}", ports[0]),
    };
    let port = ports[index];
    let flags =
        format!("--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always {role}");
    let data = data.to_string_lossy();
    flags.split(' ').chain(["--save", "", "--dir", &data]).map(str::to_owned).collect()
}

impl Valkey {
    /// A client that connects when it needs to.
    pub fn new(address: &str) -> Self {
        Self { address: address.into(), is_coterie: false, idle: Arc::default() }
    }

    /// A client of a node's Redis port.
    pub fn of_coterie(address: &str) -> Self {
        Self { is_coterie: true, ..Self::new(address) }
    }

    /// Succeeds once both replicas sync writes.
    pub async fn probe(&self) -> Result<(), Status> {
        let replies =
            self.send(&[&[b"SET", b"probe", b""], &[b"WAITAOF", b"1", b"2", b"500"]]).await;
        synced(&replies?, b'2')
    }

    /// Reads a key.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Status> {
        Ok(self.send(&[&[b"GET", key]]).await?.pop().flatten())
    }

    /// Reads several keys with one command, and returns how many exist.
    pub async fn get_many(&self, keys: impl IntoIterator<Item = &Bytes>) -> Result<usize, Status> {
        let mut command: Vec<&[u8]> = vec![b"MGET"];
        command.extend(keys.into_iter().map(|key| &key[..]));
        Ok(self.send(&[&command]).await?.iter().flatten().count())
    }

    /// Sends a write, and waits until two servers have synced it.
    pub async fn write(&self, command: Command<'_>) -> Result<(), Status> {
        if self.is_coterie {
            return Ok(self.send(&[command]).await.map(drop)?);
        }
        synced(&self.send(&[command, &[b"WAITAOF", b"1", b"1", b"60000"]]).await?, b'1')
    }

    /// Writes several keys with one command. Coterie refuses that by default, and gets pipelines.
    pub async fn set_many(&self, records: &[(Bytes, Bytes)]) -> Result<(), Status> {
        if self.is_coterie {
            let sets: Vec<[&[u8]; 3]> =
                records.iter().map(|(key, value)| [&b"SET"[..], &key[..], &value[..]]).collect();
            let commands: Vec<Command<'_>> = sets.iter().map(|set| &set[..]).collect();
            for pipeline in commands.chunks(PIPELINE_MAX) {
                // A busy node can time out. One at a time, the load is light enough to get through.
                if self.send(pipeline).await.is_err() {
                    for command in pipeline {
                        if self.write(command).await.is_err() {
                            self.write(command).await?;
                        }
                    }
                }
            }
            return Ok(());
        }
        let mut command: Vec<&[u8]> = vec![b"MSET"];
        command.extend(records.iter().flat_map(|(key, value)| [&key[..], &value[..]]));
        self.write(&command).await
    }

    /// Reads the records with a prefix, and returns their number. Valkey has no ordered index, so
    /// it visits every key.
    pub async fn scan(&self, prefix: &[u8]) -> Result<usize, Status> {
        let pattern = [prefix, b"*"].concat();
        let (mut cursor, mut keys) = (Bytes::from_static(b"0"), BTreeSet::new());
        loop {
            let command: [&[u8]; 6] = [b"SCAN", &cursor, b"MATCH", &pattern, b"COUNT", b"10000"];
            let mut replies = self.send(&[&command]).await?.into_iter().flatten();
            cursor = replies.next().ok_or_else(|| Status::unknown("SCAN returned no cursor"))?;
            keys.extend(replies);
            if cursor == "0" {
                break;
            }
        }
        self.get_many(&keys).await
    }

    /// Pipelines the commands. A connection returns to the pool only after all of its replies.
    async fn send(&self, commands: &[Command<'_>]) -> io::Result<Vec<Option<Bytes>>> {
        let idle = lock(&self.idle).pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => {
                let stream = TcpStream::connect(&*self.address).await?;
                stream.set_nodelay(true)?;
                BufReader::new(stream)
            }
        };
        stream.write_all(&encode(commands)?).await?;
        let replies = read_replies(&mut stream, commands.len()).await?;
        lock(&self.idle).push(stream);
        Ok(replies)
    }
}

/// Checks the reply of `WAITAOF`, which counts the disks even if it timed out.
fn synced(replies: &[Option<Bytes>], least: u8) -> Result<(), Status> {
    match replies {
        [.., Some(local), Some(replicas)] if local == "1" && replicas.first() >= Some(&least) => {
            Ok(())
        }
        _ => Err(Status::deadline_exceeded("too few Valkey replicas synced a write")),
    }
}

fn encode(commands: &[Command<'_>]) -> io::Result<Vec<u8>> {
    let words = commands.iter().copied().flatten();
    let mut out = Vec::with_capacity(words.map(|word| word.len() + 16).sum());
    for command in commands {
        write!(out, "*{}\r\n", command.len())?;
        for word in *command {
            write!(out, "${}\r\n", word.len())?;
            out.extend_from_slice(word);
            out.extend_from_slice(b"\r\n");
        }
    }
    Ok(out)
}

/// Reads `count` replies, and flattens their arrays. A null is `None`.
async fn read_replies(
    stream: &mut (impl AsyncBufRead + Unpin),
    mut count: usize,
) -> io::Result<Vec<Option<Bytes>>> {
    let (mut replies, mut line) = (Vec::new(), String::new());
    while count > 0 {
        count -= 1;
        line.clear();
        stream.read_line(&mut line).await?;
        let (kind, rest) =
            line.trim_end().split_at_checked(1).ok_or(io::ErrorKind::UnexpectedEof)?;
        match (kind, rest.parse::<usize>()) {
            ("+" | ":", _) => replies.push(Some(Bytes::copy_from_slice(rest.as_bytes()))),
            ("*", Ok(length)) => count += length,
            ("$", Ok(length)) => {
                let mut value = vec![0; length + 2];
                stream.read_exact(&mut value).await?;
                value.truncate(length);
                replies.push(Some(value.into()));
            }
            ("$" | "*", Err(_)) => replies.push(None),
            _ => return Err(io::Error::other(format!("the server replied: {rest}"))),
        }
    }
    Ok(replies)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(text: &str, count: usize) -> io::Result<Vec<Option<Bytes>>> {
        read_replies(&mut text.as_bytes(), count).await
    }

    #[tokio::test]
    async fn replies_are_flattened_and_errors_fail_the_request() {
        assert_eq!(encode(&[&[b"GET", b"k"]]).unwrap(), b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
        let replies = read("*2\r\n$1\r\n0\r\n*1\r\n$4\r\na\r\nb\r\n$-1\r\n", 2).await.unwrap();
        assert_eq!(replies, [Some("0".into()), Some("a\r\nb".into()), None]);
        assert!(read("-LOADING wait\r\n", 1).await.unwrap_err().to_string().contains("LOADING"));
        assert!(read("+OK\r\n", 2).await.is_err());
    }

    #[tokio::test]
    async fn a_write_that_no_replica_synced_is_an_error() {
        for (local, replicas, is_ok) in [(1, 2, true), (1, 1, true), (1, 0, false), (0, 2, false)] {
            let replies = read(&format!("+OK\r\n*2\r\n:{local}\r\n:{replicas}\r\n"), 2).await;
            assert_eq!(synced(&replies.unwrap(), b'1').is_ok(), is_ok, "{local} {replicas}");
        }
    }
}
