//! One node of a local cluster: its addresses, files, configuration and command line.
//!
//! ```text
//!   node i: clients port+10·i · internal port+10·i+1 · admin port+10·i+2
//!           Redis port+10·i+3, if the plan opens it
//!   DIR/node-i.toml   configuration
//!   DIR/node-i/       data
//!   DIR/node-i.log    standard output and standard error
//! ```

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;

use super::process::Process;

/// The distance between the ports of neighbouring nodes.
pub(super) const PORT_STEP: u16 = 10;
/// The replication factor, unless there are fewer nodes.
pub(super) const REPLICAS: u16 = 3;
/// How much of a log's end is read to show its last lines.
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// How one node is started. Changes take effect at its next start.
#[derive(Clone, Debug)]
pub struct Place {
    /// `node.name`.
    pub name: String,
    /// `cluster.name`.
    pub cluster: String,
    /// `listen.client`.
    pub client: SocketAddr,
    /// `listen.internal`.
    pub internal: SocketAddr,
    /// `listen.admin`.
    pub admin: SocketAddr,
    /// `node.data`.
    pub data: PathBuf,
    /// `bootstrap.seeds`.
    pub seeds: Vec<SocketAddr>,
    /// `bootstrap.expect`.
    pub expect: usize,
    /// `runtime.threads`.
    pub threads: usize,
    /// Further sections of the configuration, as TOML. They may start with `[node]`, then `[listen]`.
    pub more: String,
    /// The configuration file.
    pub config: PathBuf,
    /// The log file.
    pub log: PathBuf,
    /// The binary.
    pub program: PathBuf,
    /// Variables to add to the environment.
    pub environment: Vec<(&'static str, PathBuf)>,
    /// Whether to drop all inherited `COTERIE_` variables, not only those that override the file.
    pub isolated: bool,
}

impl Place {
    /// Node `index` as a single-node cluster. `first` is the client address of node 0.
    pub fn new(program: &Path, dir: &Path, first: SocketAddr, index: u16) -> Self {
        let name = format!("node-{index}");
        let at = |offset| SocketAddr::new(first.ip(), first.port() + PORT_STEP * index + offset);
        Self {
            cluster: "local".to_owned(),
            client: at(0),
            internal: at(1),
            admin: at(2),
            data: dir.join(&name),
            seeds: Vec::new(),
            expect: 1,
            threads: 1,
            more: String::new(),
            config: dir.join(format!("{name}.toml")),
            log: dir.join(format!("{name}.log")),
            program: program.to_owned(),
            environment: Vec::new(),
            isolated: false,
            name,
        }
    }

    /// Describes each of its ports that is in use.
    pub fn busy_ports(&self) -> Vec<String> {
        let name = &self.name;
        let mut busy = Vec::new();
        let tcp = [(self.client, "clients"), (self.internal, "internal"), (self.admin, "admin")];
        for (address, purpose) in tcp {
            if TcpListener::bind(address).is_err() {
                busy.push(format!("{} ({name}, {purpose})", address.port()));
            }
        }
        if UdpSocket::bind(self.internal).is_err() {
            busy.push(format!("{} (UDP; {name}, internal)", self.internal.port()));
        }
        busy
    }

    /// Writes the configuration file.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self) -> anyhow::Result<()> {
        let written = std::fs::write(&self.config, self.config_text());
        written.with_context(|| format!("cannot write {}", self.config.display()))
    }

    /// Writes the configuration file and starts the node.
    ///
    /// # Errors
    /// If a file cannot be written or the process cannot be started.
    pub fn spawn(&self) -> anyhow::Result<Process> {
        self.write()?;
        self.spawn_with(|command| command)
    }

    /// Starts the node with its existing configuration file, after `change` adjusts the command.
    ///
    /// # Errors
    /// If the log cannot be opened or the process cannot be started.
    pub fn spawn_with(
        &self,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> anyhow::Result<Process> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("cannot write {}", self.log.display()))?;
        let errors = log.try_clone().context("cannot duplicate a file handle")?;
        let mut command = Command::new(&self.program);
        command.arg("serve").arg("--config").arg(&self.config).arg("--exit-with-parent");
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if is_overriding(&text) || (self.isolated && text.starts_with("COTERIE_")) {
                command.env_remove(&name);
            }
        }
        command.envs(self.environment.iter().cloned()).stdout(log).stderr(errors);
        Process::spawn(change(&mut command))
            .with_context(|| format!("cannot start {} for {}", self.program.display(), self.name))
    }

    /// The whole log, or nothing if it cannot be read.
    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The last `count` lines of the log, indented.
    pub fn log_tail(&self, count: usize) -> String {
        let read = || -> std::io::Result<Vec<u8>> {
            let mut file = File::open(&self.log)?;
            let length = file.metadata()?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
            let mut end = Vec::new();
            file.take(LOG_TAIL_BYTES).read_to_end(&mut end)?;
            Ok(end)
        };
        match read() {
            Ok(end) => last_lines(&String::from_utf8_lossy(&end), count),
            Err(error) => format!("    (cannot read {}: {error})", self.log.display()),
        }
    }

    pub(super) fn config_text(&self) -> String {
        let seeds: Vec<String> = self.seeds.iter().map(SocketAddr::to_string).collect();
        let Self { name, cluster, client, internal, admin, expect, threads, more, .. } = self;
        let (more_node, more) = split_section("[node]\n", more);
        let (more_listen, more) = split_section("[listen]\n", more);
        let data = std::path::absolute(&self.data).unwrap_or_else(|_| self.data.clone());
        format!(
            "# Generated by `coterie` for one node of a local {expect}-node cluster.\n\
             # To start only this node: coterie serve --config {config}\n\
             \n\
             [node]\n\
             name = \"{name}\"\n\
             data = {data}\n\
             {more_node}\
             \n\
             [cluster]\n\
             name = \"{cluster}\"\n\
             \n\
             [listen]\n\
             client = \"{client}\"\n\
             internal = \"{internal}\"\n\
             admin = \"{admin}\"\n\
             {more_listen}\
             \n\
             [bootstrap]\n\
             expect = {expect}\n\
             seeds = {seeds:?}\n\
             \n\
             [replication]\n\
             # Applies when the cluster is bootstrapped. It cannot exceed the number of nodes.\n\
             replicas = {replicas}\n\
             \n\
             {more}\n\
             [runtime]\n\
             # The nodes share this machine's CPUs.\n\
             threads = {threads}\n",
            config = self.config.display(),
            // JSON string escapes are valid in TOML.
            data = serde_json::Value::from(data.to_string_lossy()),
            replicas = self.expect.min(REPLICAS.into()),
        )
    }
}

/// Separates the keys of a leading section from the other sections. TOML allows a section only once.
fn split_section<'a>(header: &str, sections: &'a str) -> (&'a str, &'a str) {
    let Some(rest) = sections.strip_prefix(header) else { return ("", sections) };
    rest.split_at(rest.find("\n[").map_or(rest.len(), |at| at + 1))
}

/// Whether a variable of the environment would override what a node's own file says. That file leaves
/// `replication.min_zones` and `replication.sloppy` unset, so those pass.
fn is_overriding(variable: &str) -> bool {
    let Some(key) = variable.strip_prefix("COTERIE__") else {
        return variable == coterie_node::config::SECURITY_DIR;
    };
    let own = ["NODE__", "LISTEN__", "ADVERTISE__", "BOOTSTRAP__", "CLUSTER__", "REPLICATION__"];
    (own.iter().any(|section| key.starts_with(section))
        && !matches!(key, "REPLICATION__MIN_ZONES" | "REPLICATION__SLOPPY"))
        || key.starts_with("SECURITY__")
        || key == "STORAGE__DURABILITY"
}

fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(count)..];
    if last.is_empty() {
        return "    (the log is empty)".to_owned();
    }
    let indented: Vec<String> = last.iter().map(|line| format!("    {line}")).collect();
    indented.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_of_a_log_are_shown() {
        assert_eq!(last_lines("", 12), "    (the log is empty)");
        let lines: Vec<String> = (0..100).map(|i| format!("line {i}")).collect();
        let text = lines.join("\n");
        let shown = last_lines(&text, 12);
        assert_eq!(shown.lines().count(), 12);
        assert!(shown.ends_with("    line 99"));
    }

    #[test]
    fn the_environment_does_not_override_what_each_node_has_of_its_own() {
        assert!(is_overriding("COTERIE__NODE__NAME"));
        assert!(is_overriding("COTERIE__STORAGE__DURABILITY"));
        assert!(is_overriding("COTERIE__SECURITY__MODE"));
        assert!(!is_overriding("COTERIE__LOG__LEVEL"));
        assert!(!is_overriding("COTERIE_ADDR"));
    }
}
