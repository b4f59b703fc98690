//! The layout of a local cluster, and the checks that run before it starts.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::ValueEnum;
use coterie_base::NodeName;
use coterie_base::text::some_of;
use coterie_client::{Client, ClientBuilder};
use coterie_node::security::Directory;
use coterie_store::DataDirectory;
use tempfile::TempDir;

use super::place::{PORT_STEP, Place, REPLICAS};
use super::redis::RedisPorts;
use super::secure::SecurityFiles;

/// The limit of `bootstrap.expect`, because all nodes are initial members.
pub const NODES_MAX: u16 = 100;

/// What an acknowledgement waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Default)]
pub enum Durability {
    /// Fsync the journal first. Writes survive a power loss.
    #[default]
    Fsync,
    /// Write the journal without fsync. Writes survive a process crash, but not a power loss.
    Buffered,
}

/// A cluster on this machine.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How many nodes.
    pub nodes: u16,
    /// Where configuration, data and logs go.
    pub dir: PathBuf,
    /// The client address of node 0.
    pub first: SocketAddr,
    /// The binary.
    pub program: PathBuf,
    /// For all nodes.
    pub durability: Durability,
    /// Whether the nodes require TLS and credentials.
    pub secure: bool,
    pub redis: RedisPorts,
    /// The number of zones, or 0 for none.
    pub zones: u16,
}

impl Durability {
    /// As the configuration spells it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Fsync => "fsync",
            Self::Buffered => "buffered",
        }
    }
}

impl Plan {
    /// A plan whose ports exist.
    ///
    /// # Errors
    /// If the last port would lie beyond 65535.
    pub fn new(
        nodes: u16,
        dir: PathBuf,
        port: u16,
        durability: Durability,
    ) -> anyhow::Result<Self> {
        // The highest port that every cluster needs is the last node's admin port, two above its client port.
        let last = u32::from(port) + u32::from(PORT_STEP) * u32::from(nodes.saturating_sub(1)) + 2;
        if nodes == 0 || nodes > NODES_MAX {
            bail!("a local cluster must have 1 to {NODES_MAX} nodes, not {nodes}");
        }
        if port == 0 || last > u32::from(u16::MAX) {
            bail!(
                "{nodes} nodes starting at port {port} would need port {last}: choose a lower \
                 --port"
            );
        }
        let first = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let (program, redis) = (this_program()?, RedisPorts::Closed);
        Ok(Self { nodes, dir, first, program, durability, secure: false, redis, zones: 0 })
    }

    /// Gives each node a Redis port, three above its client port.
    pub fn open_redis_ports(&mut self) {
        self.redis = RedisPorts::From((self.first.ip(), self.first.port() + 3).into());
    }

    /// All nodes, in order.
    #[must_use]
    pub fn places(&self) -> Vec<Place> {
        let alone = |index| Place::new(&self.program, &self.dir, self.first, index);
        let security = if self.secure { self.security_files().settings() } else { String::new() };
        let member = |index| Place {
            seeds: (0..self.nodes).filter(|&i| i != index).map(|i| alone(i).internal).collect(),
            expect: self.nodes.into(),
            threads: threads_of(self.nodes),
            more: format!(
                "{}{}[storage]\ndurability = \"{}\"\n{security}",
                self.zone(index).map_or_default(|it| format!("[node]\nzone = \"{it}\"\n")),
                self.redis.settings(self.first, index),
                self.durability.as_str()
            ),
            ..alone(index)
        };
        (0..self.nodes).map(member).collect()
    }

    /// Where a secured cluster keeps the files of `coterie security init`.
    #[must_use]
    pub fn security_dir(&self) -> PathBuf {
        self.dir.join("security")
    }

    /// A builder of clients that may do everything in this cluster.
    pub fn client_builder(&self) -> ClientBuilder {
        if self.secure { self.security_files().admin() } else { Client::builder() }
    }

    pub(crate) fn security_files(&self) -> SecurityFiles {
        SecurityFiles(Directory::at(self.security_dir()))
    }

    /// How many replicas a key has.
    #[must_use]
    pub fn replicas(&self) -> u16 {
        REPLICAS.min(self.nodes)
    }

    /// Finds out whether every node could open its data directory. Changes nothing.
    ///
    /// # Errors
    /// If a process runs on one of them, or it is no directory of that node.
    pub fn check_directories(&self) -> anyhow::Result<()> {
        for place in self.places() {
            let name = NodeName::new(&place.name).context("invalid node name")?;
            DataDirectory::look(&place.data, &name)
                .with_context(|| format!("{} cannot start; nothing was changed", place.name))?;
        }
        Ok(())
    }

    /// Finds out whether every port is free.
    ///
    /// # Errors
    /// Names every port that is not, and its node.
    pub fn check_ports(&self) -> anyhow::Result<()> {
        let busy: Vec<String> = self.places().iter().flat_map(Place::busy_ports).collect();
        if busy.is_empty() {
            return Ok(());
        }
        bail!(
            "ports are in use: {}. Stop the process that uses them (possibly another cluster), or \
             choose other ports with --port",
            some_of(&busy, ", ")
        )
    }

    /// Moves the plan to the first range of ports that is free, starting with its own. It tries up to 40 ranges, which
    /// lie a multiple of 100 apart and do not overlap.
    ///
    /// # Errors
    /// If there are none.
    pub fn on_free_ports(mut self) -> anyhow::Result<Self> {
        let first = self.check_ports();
        let Err(busy) = first else { return Ok(self) };
        let step = 100.max(PORT_STEP * self.nodes.div_ceil(10) * 10);
        for port in (self.first.port()..=u16::MAX).step_by(usize::from(step)).take(40).skip(1) {
            if Self::new(self.nodes, PathBuf::new(), port, self.durability).is_err() {
                break;
            }
            self.first.set_port(port);
            if self.check_ports().is_ok() {
                return Ok(self);
            }
        }
        Err(busy.context(format!("cannot find free ports for {} nodes", self.nodes)))
    }

    /// Writes every node's configuration.
    ///
    /// # Errors
    /// If the directory cannot be made or written.
    pub fn write_configs(&self) -> anyhow::Result<()> {
        let made = std::fs::create_dir_all(&self.dir);
        made.with_context(|| format!("cannot create the directory {}", self.dir.display()))?;
        self.places().iter().try_for_each(Place::write)
    }

    /// The zone of a node. The zones `a`, `b` and so on take turns.
    pub fn zone(&self, node: u16) -> Option<char> {
        ('a'..='z').nth(node.checked_rem(self.zones)?.into())
    }

    /// The Redis address of a node, if it has one.
    pub fn redis_address(&self, node: u16) -> Option<SocketAddr> {
        self.redis.address(self.first, node)
    }
}

/// How many threads each of `nodes` nodes gets of this machine's processors.
pub fn threads_of(nodes: u16) -> usize {
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (processors / usize::from(nodes)).max(1)
}

/// The path of this program: to be started again, even if it was replaced on disk meanwhile.
///
/// # Errors
/// If the system does not tell.
pub fn this_program() -> anyhow::Result<PathBuf> {
    let running = Path::new("/proc/self/exe");
    let path = std::env::current_exe().context("cannot find the path of this executable")?;
    Ok(if path.exists() || !running.exists() { path } else { running.to_owned() })
}

/// Creates a directory under the system's temporary directory. Dropping the result removes it.
///
/// # Errors
/// If it cannot be created.
pub fn temporary_dir(purpose: &str) -> anyhow::Result<TempDir> {
    TempDir::with_prefix(format!("coterie-{purpose}-{}-", std::process::id()))
        .with_context(|| format!("cannot create a directory in {}", std::env::temp_dir().display()))
}

#[cfg(test)]
mod tests {
    use coterie_node::config::Config;

    use super::*;

    fn plan(nodes: u16, port: u16) -> anyhow::Result<Plan> {
        Plan::new(nodes, PathBuf::from("dir"), port, Durability::Fsync)
    }

    #[test]
    fn ports_are_ten_apart_and_must_exist() {
        let places = plan(3, 7400).unwrap().places();
        assert_eq!(places[2].name, "node-2");
        assert_eq!(places[2].client.port(), 7420);
        assert_eq!(places[2].internal.port(), 7421);
        assert_eq!(places[2].admin.port(), 7422);
        assert_eq!(places[2].data, Path::new("dir/node-2"));
        assert!(plan(3, 65_500).is_ok());
        assert!(plan(3, 65_520).is_err());
        assert!(plan(0, 7400).is_err());
        assert!(plan(NODES_MAX + 1, 7400).is_err());
        assert!(plan(3, 0).is_err());
    }

    #[test]
    fn the_configuration_that_is_written_is_the_one_that_is_read() {
        let plan = Plan::new(5, PathBuf::from("/tmp/a \"b\""), 7400, Durability::Buffered).unwrap();
        for place in plan.places() {
            let settings = Config::from_text(&place.config_text(), "test").unwrap();
            assert_eq!(settings.node.name.as_str(), place.name);
            assert_eq!(settings.node.data, place.data);
            assert_eq!(settings.listen.client, place.client);
            assert_eq!(settings.listen.internal, place.internal);
            assert_eq!(settings.listen.admin, place.admin);
            assert!(!place.config_text().contains("redis"), "the port is closed by default");
            assert_eq!(settings.bootstrap.founders.len(), 5);
            assert_eq!(settings.bootstrap.seeds.len(), 4);
            assert_eq!(settings.replication.replicas, 3);
            let fifth = Config::from_text("node.name = \"node-0\"\nmemory.nodes = 5", "test");
            assert_eq!(settings.memory.bytes(), fifth.unwrap().memory.bytes());
            assert_eq!(settings.storage.durability, coterie_store::Durability::Buffered);
        }
    }

    #[test]
    fn the_largest_cluster_has_a_valid_configuration() {
        let mut plan = plan(NODES_MAX, 7400).unwrap();
        (plan.redis, plan.zones) = (RedisPorts::Auto, 3);
        let last = plan.places().pop().unwrap();
        let settings = Config::from_text(&last.config_text(), "test").unwrap();
        assert_eq!((settings.bootstrap.founders.len(), settings.node.zone.as_str()), (100, "a"));
    }

    #[test]
    fn a_port_in_use_is_found_and_named_before_anything_starts() {
        let taken = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let Ok(plan) = plan(1, port) else { return };
        let error = plan.check_ports().unwrap_err().to_string();
        assert!(error.contains(&format!("{port} (node-0, clients)")), "{error}");
        if let Ok(moved) = plan.on_free_ports() {
            assert_ne!(moved.first.port(), port);
        }
    }
}
