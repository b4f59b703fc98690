//! What to measure.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use coterie_cli::harness::bench::clients::Shape;

use crate::size::Size;

/// One invocation.
#[derive(Debug)]
pub struct Options {
    /// Holds the data sets and the results.
    pub dir: PathBuf,
    /// Each row runs at each size.
    pub rows: Vec<Row>,
    /// The data sets. If there is none, each row has its own.
    pub sizes: Vec<Size>,
    /// The other stores, if they are installed.
    pub peers: Vec<Peer>,
    /// The memory of each node, and of each Kvrocks server. By default, each chooses its own.
    pub memory: Option<u64>,
    /// The binary of the nodes.
    pub program: PathBuf,
    /// Other binaries that are measured like peers.
    pub baselines: Vec<PathBuf>,
    /// The load. A size replaces its keys and values, and only open loops use its rate.
    pub shape: Shape,
    /// The cluster sizes of the nodes row.
    pub nodes: Vec<u16>,
    /// Whether the resize row also prints its latencies over time.
    pub timeline: bool,
    /// Pairs of runs.
    pub pairs: u32,
    /// The first of 500 ports.
    pub port: u16,
    /// The longest wait for a start, a compaction or the return of disk space.
    pub patience: Duration,
}

/// A workload. Rows run in this order, so that writes do not disturb the reads. Those after
/// [`Row::Redis`] start their own nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Row {
    /// Load the data set again, even if it exists
    Import,
    /// Reads in a closed loop at QUORUM, also from echo servers, and at ONE
    Get,
    /// A prefix scan that returns 10 keys
    Scan,
    /// Reads, then writes, in an open loop at --rate
    Latency,
    /// Overwrites in a closed loop, with their share of compactions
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
    /// The disk space that returns after all records have expired
    Expiry,
    /// Disk use and temporary space under steady overwrites, and after deletes
    Space,
    /// Restart a killed node, then wipe and rebuild it (1M and 300kx1KiB)
    Rebuild,
    /// Replay the hints of a node that missed ten writes to each key (100k)
    Hints,
    /// Grow from three nodes to six and back at --rate, with a kill during each change (100k)
    Resize,
    /// Backup beside export, and restore beside import, also with a tenth of the data (1M)
    Backup,
    /// Uniform and mixed Redis pipelines, beside one Valkey server (1k)
    Pipelines,
    /// The bytes that restarts, catch-up and GC read, also with a tenth of the data (102400x4KiB)
    Background,
    /// Queries of sorted groups beside Gets and etcd, and by group and cluster size (1M)
    Groups,
    /// Transactions on idle and busy register groups, MGET and DEL in one slot, and MGET across slots (1k)
    Transactions,
    /// Conditions on counters, backups of busy register groups, and the memory of the largest requests (10k)
    Snapshots,
    /// Backups of very large busy register groups, and reads behind deleted items (1M)
    Instants,
    /// Peak memory under each kind of request from prompt, slow and stalled clients, on a connection for each 100 records (1k,100k)
    Memory,
    /// Small requests among values of 1 MB and without them, and the bytes that a backup and a scan read (300k)
    Large,
    /// What each node costs, and how soon the cluster is healthy, for each of --nodes (1k)
    Nodes,
    /// Whether 24 nodes recover as soon as an overload ends (1k)
    Burst,
    /// Overwrites and TTLs through restarts and a kill, for 600 times --duration (82kx64KiB)
    Soak,
}

/// Another store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Peer {
    Etcd,
    Kvrocks,
    Valkey,
    None,
}

impl Row {
    /// As `--rows` spells it.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Options {
    /// The sizes at which a row runs.
    pub fn sizes_of(&self, row: Row) -> Vec<Size> {
        let own = match row {
            _ if !self.sizes.is_empty() => return self.sizes.clone(),
            Row::Pipelines | Row::Transactions | Row::Nodes | Row::Burst => "1k",
            Row::Snapshots => "10k",
            Row::Memory => "1k,100k",
            Row::Large => "300k",
            Row::Hints | Row::Resize => "100k",
            Row::Backup | Row::Groups | Row::Instants => "1M",
            Row::Rebuild => "1M,300kx1KiB",
            Row::Background => "102400x4KiB",
            Row::Soak => "82kx64KiB",
            _ => "20k,1M,10M,20kx64KiB",
        };
        own.split(',').map(|size| size.parse().expect("a valid size")).collect()
    }

    /// The closed loop over a data set.
    pub fn shape(&self, size: Size) -> Shape {
        let Size { records: keys, value_bytes, large_bytes } = size;
        Shape { keys, value_bytes, large_bytes, rate: None, ..self.shape }
    }
}
