//! What to measure.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::config::units;
use crate::harness::bench::target::Shape;
use crate::term;

/// The value size of a [`Size`] that names none.
const VALUE_BYTES: u64 = 128;

/// One invocation.
#[derive(Debug)]
pub struct Options {
    /// Holds the data sets and the results.
    pub dir: PathBuf,
    /// Each row runs at each size.
    pub rows: Vec<Row>,
    /// The data sets.
    pub sizes: Vec<Size>,
    /// The other stores, if they are installed.
    pub peers: Vec<Peer>,
    /// The binary of the nodes.
    pub program: PathBuf,
    /// Another binary that is measured like a peer.
    pub baseline: Option<PathBuf>,
    /// The closed loop. A size replaces its keys and values.
    pub shape: Shape,
    /// Requests per second of an open loop.
    pub rate: f64,
    /// Pairs of runs.
    pub pairs: u32,
    /// The first of 500 ports.
    pub port: u16,
    /// The longest wait for a start, a compaction, a join or the return of disk space.
    pub patience: Duration,
}

/// A workload. Rows run in this order, so that writes do not disturb the reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Row {
    /// Load the data set again, even if it exists
    Import,
    /// Reads in a closed loop, also from echo servers
    Get,
    /// A prefix scan that returns 10 keys
    Scan,
    /// Reads, then writes, in an open loop at --rate
    Latency,
    /// Overwrites in a closed loop
    Set,
    /// Reads, then writes, at three times the rate of the closed loop
    Overload,
    /// Reads, then writes, through one Rust client, with and without automatic batching
    Batching,
    /// GET, SET and INCR of one key through the Redis port, and SET with 500 connections
    Redis,
    /// Cached reads at --rate beside 5 % cold ones, with each disk read delayed by 1 ms
    Cold,
    /// CPU time per read on 6 nodes, with and without ring-aware routing
    Ring,
    /// A fourth node joins beside four busy clients
    Join,
    /// The disk space that returns after all records have expired
    Expiry,
    /// Disk use and temporary space under steady overwrites, and after deletes
    Space,
}

/// Another store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Peer {
    Etcd,
    Valkey,
    None,
}

/// The size of a data set. Sizes sort by value size, then by records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Size {
    /// Bytes of each value.
    pub value_bytes: usize,
    /// The number of records.
    pub records: usize,
}

impl Options {
    /// The closed loop over a data set.
    pub fn shape(&self, size: Size) -> Shape {
        Shape { keys: size.records, value_bytes: size.value_bytes, rate: None, ..self.shape }
    }
}

impl std::str::FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (records, value_bytes) = match text.split_once(['x', 'X']) {
            Some((records, bytes)) => (units::size(records), units::size(bytes)),
            None => (units::size(text), Some(VALUE_BYTES)),
        };
        let within = |number: Option<u64>, least, most| {
            usize::try_from(number?).ok().filter(|number| (least..=most).contains(number))
        };
        match (within(records, 100, 1_000_000_000), within(value_bytes, 1, 1 << 20)) {
            (Some(records), Some(value_bytes)) => Ok(Self { value_bytes, records }),
            _ => Err("expected RECORDS or RECORDSxBYTES, such as 1M or 20kx64KiB, with 100 to 1G \
                      records and values of 1 B to 1 MiB"
                .to_owned()),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = term::grouped(self.records as u64);
        match self.value_bytes {
            bytes if bytes % 1024 == 0 => write!(f, "{records} × {} KiB", bytes / 1024),
            bytes => write!(f, "{records} × {bytes} B"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_records_and_an_optional_value_size() {
        let shown = |text: &str| text.parse::<Size>().map(|size| size.to_string());
        assert_eq!(shown("10M").unwrap(), "10,000,000 × 128 B");
        assert_eq!(shown("20kx64KiB").unwrap(), "20,000 × 64 KiB");
        for wrong in ["", "many", "99", "1Mx", "x128", "1Mx0", "1Mx2MiB", "2G"] {
            assert!(shown(wrong).is_err(), "accepted {wrong}");
        }
    }
}
