//! Kvrocks as a peer: the flags of a primary and its replicas, all of which sync every write.
//!
//! A write waits only for the primary. That is faster than with `WAIT 1`, and promises less than a Set at QUORUM.

use std::path::Path;

use coterie_redis::client::Reply;
use tonic::Status;

use super::resp::Pool;

/// A column family may hold this many memtables.
const WRITE_BUFFERS: u64 = 2;
/// The default size of one, in MiB.
const WRITE_BUFFER_MIB_MAX: u64 = 64;

/// The flags of server `index`. The servers listen at `ports`, and the first is the primary. If `memory` is
/// given, the block cache and the memtables share that many bytes.
pub fn flags(index: usize, ports: &[u16], data: &Path, memory: Option<u64>) -> Vec<String> {
    let mut settings = vec![
        ("bind", "127.0.0.1".to_owned()),
        ("port", ports[index].to_string()),
        ("dir", data.display().to_string()),
        ("log-dir", "stdout".to_owned()),
        ("rocksdb.write_options.sync", "yes".to_owned()),
    ];
    settings.extend((index > 0).then(|| ("slaveof", format!("127.0.0.1 {}", ports[0]))));
    if let Some(mib) = memory.map(|bytes| bytes >> 20) {
        let buffer = (mib / 4 / WRITE_BUFFERS).min(WRITE_BUFFER_MIB_MAX);
        settings.extend([
            ("rocksdb.max_write_buffer_number", WRITE_BUFFERS.to_string()),
            ("rocksdb.write_buffer_size", buffer.to_string()),
            ("rocksdb.block_cache_size", (mib - WRITE_BUFFERS * buffer).to_string()),
        ]);
    }
    settings.into_iter().flat_map(|(name, value)| [format!("--{name}"), value]).collect()
}

/// Succeeds once this many replicas follow the primary.
pub async fn probe(pool: &Pool, replicas: u16) -> Result<(), Status> {
    let expected = format!("connected_slaves:{replicas}");
    match pool.call(&[&[b"INFO", b"replication"]]).await? {
        Reply::Text(info) if String::from_utf8_lossy(&info).contains(&expected) => Ok(()),
        _ => Err(Status::unavailable("too few Kvrocks replicas are connected")),
    }
}
