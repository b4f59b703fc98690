//! Samples the disk use of running nodes, each on its own thread.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use coterie_base::sync::lock;
use coterie_cli::harness::cluster::Place;

use crate::usage;

/// Shorter than a compaction of a few tables.
const INTERVAL: Duration = Duration::from_millis(50);
const TABLES: &str = "coterie_store_table_bytes";
const RESERVED: &str = "coterie_store_reserved_bytes";

/// One node's disk use at one time, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub at: Instant,
    /// Allocated to the data directory, as `du` counts it.
    pub allocated: u64,
    /// The part of that in table files, whether or not the engine lists them.
    pub table_files: u64,
    /// In the tables that the engine lists.
    pub tables: u64,
    /// The node's bound on temporary space. Older builds state none.
    pub reserved: Option<u64>,
}

/// Sampling ends when this is dropped.
pub struct DiskWatch {
    nodes: Vec<Arc<Mutex<Vec<Sample>>>>,
}

impl DiskWatch {
    /// Takes a first sample of each node, and keeps sampling.
    ///
    /// # Errors
    /// If a node does not report the size of its tables.
    pub fn start<'a>(places: impl Iterator<Item = &'a Place>) -> anyhow::Result<Self> {
        let mut nodes = Vec::new();
        for place in places {
            let (data, admin) = (place.data.clone(), place.admin);
            let first = sample(&data, admin);
            let first = first.with_context(|| format!("cannot read {TABLES} from {admin}"))?;
            let samples = Arc::new(Mutex::new(vec![first]));
            let weak = Arc::downgrade(&samples);
            std::thread::Builder::new().spawn(move || keep_sampling(&data, admin, &weak))?;
            nodes.push(samples);
        }
        Ok(Self { nodes })
    }

    /// The samples of each node so far. Each has at least one.
    pub fn samples(&self) -> Vec<Vec<Sample>> {
        self.nodes.iter().map(|node| lock(node).clone()).collect()
    }
}

fn keep_sampling(data: &Path, admin: SocketAddr, samples: &Weak<Mutex<Vec<Sample>>>) {
    while let Some(samples) = samples.upgrade() {
        let began = Instant::now();
        // A busy node may miss a scrape. The result states the longest gap.
        if let Ok(sample) = sample(data, admin) {
            lock(&samples).push(sample);
        }
        std::thread::sleep(INTERVAL.saturating_sub(began.elapsed()));
    }
}

fn sample(data: &Path, admin: SocketAddr) -> anyhow::Result<Sample> {
    // Files come first. In the other order, a table that is written and listed in between would
    // count as temporary.
    let (at, allocated) = (Instant::now(), usage::disk_bytes(data));
    let table_files = usage::disk_bytes(&data.join("engine/keyspaces"));
    let [tables, reserved] = usage::gauges(admin, [TABLES, RESERVED])?;
    let tables = tables.context("the metric is missing")?;
    Ok(Sample { at, allocated, table_files, tables, reserved })
}
