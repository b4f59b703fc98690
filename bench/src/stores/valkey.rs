//! Valkey as a peer: the flags of a primary and its replicas, and the requests that differ from
//! those to Coterie's Redis port.
//!
//! Every write is pipelined with `WAITAOF 1 1`, so it waits for two disks like a Set at QUORUM.

use std::path::Path;

use bytes::Bytes;
use coterie_redis::client::{Reply, malformed};
use tonic::Status;

use super::resp::Pool;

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

/// Succeeds once this many replicas sync writes.
pub async fn probe(pool: &Pool, replicas: u16) -> Result<(), Status> {
    let count = replicas.to_string();
    let wait: &[&[u8]] = &[b"WAITAOF", b"1", count.as_bytes(), b"500"];
    synced(&pool.call(&[&[b"SET", b"probe", b""], wait]).await?, replicas.into())
}

/// Sends a write, and waits until two servers have synced it.
pub async fn write(pool: &Pool, command: &[&[u8]]) -> Result<(), Status> {
    synced(&pool.call(&[command, &[b"WAITAOF", b"1", b"1", b"60000"]]).await?, 1)
}

/// Writes several keys with one command.
pub async fn set_many(pool: &Pool, records: &[(Bytes, Bytes)]) -> Result<(), Status> {
    let mut command: Vec<&[u8]> = vec![b"MSET"];
    command.extend(records.iter().flat_map(|(key, value)| [&key[..], &value[..]]));
    write(pool, &command).await
}

/// Reads the records with a prefix, and returns their number. Valkey has no ordered index, so it
/// visits every key.
pub async fn scan(pool: &Pool, prefix: &[u8]) -> Result<usize, Status> {
    let pattern = [prefix, b"*"].concat();
    let (mut cursor, mut keys) = (Bytes::from_static(b"0"), Vec::new());
    loop {
        let reply = pool.call(&[&[b"SCAN", &cursor, b"MATCH", &pattern, b"COUNT", b"10000"]]).await;
        let Reply::Array(page) = reply? else { return Err(malformed().into()) };
        let [Reply::Text(next), Reply::Array(found)] = &page[..] else {
            return Err(malformed().into());
        };
        for key in found {
            if let Reply::Text(key) = key
                && !keys.contains(key)
            {
                keys.push(key.clone());
            }
        }
        if next == "0" {
            return pool.get_many(&keys).await;
        }
        cursor = next.clone();
    }
}

/// Checks the reply of `WAITAOF`, which counts the disks even if it timed out.
fn synced(reply: &Reply, least: i64) -> Result<(), Status> {
    if let Reply::Array(counts) = reply
        && let [Reply::Integer(1), Reply::Integer(replicas)] = counts[..]
        && replicas >= least
    {
        return Ok(());
    }
    Err(Status::deadline_exceeded("too few Valkey replicas synced a write"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_no_replica_synced_is_an_error() {
        for (local, replicas, is_ok) in [(1, 2, true), (1, 1, true), (1, 0, false), (0, 2, false)] {
            let reply = Reply::Array(vec![Reply::Integer(local), Reply::Integer(replicas)]);
            assert_eq!(synced(&reply, 1).is_ok(), is_ok, "{local} {replicas}");
        }
    }
}
