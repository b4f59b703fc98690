//! Nodes that are processes of this machine: what `local` and `netns` share.
//!
//! A child's standard input is a pipe that nobody writes to: when the harness ends, however it ends,
//! the kernel closes the pipe and the child stops.

use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::process::{Child, ChildStdin, Command};

use super::backup_tool::BackupTool;
use super::command;
use super::disk::OwnDisk;
use super::interface::{
    ANTI_ENTROPY, Build, COLLECTION, LEFT_WITHIN, MEMORY_BUDGET, Plan, SETTLE, linux_only,
};
use super::power::PowerDisk;
use super::security_tool::SecurityTool;
use super::stall_syncs::SyncStall;
use super::volume::Volume;

/// How long a node may take to stop when it is asked to.
const STOP_WITHIN: Duration = Duration::from_secs(15);
/// How long a signal may take to show.
const SIGNAL_WITHIN: Duration = Duration::from_secs(2);
/// How often something is looked at that is waited for.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// SIGKILL's number.
const KILLED: i32 = 9;
/// How much of a log's end is shown.
const LAST_LINES: usize = 12;
/// Where Debian, Fedora and Alpine keep it.
const LIBFAKETIME: &[&str] = &[
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// The processes of all nodes.
#[derive(Debug)]
pub struct Processes {
    plan: Plan,
    nodes: Vec<Node>,
    /// Holds all data directories, if the scenario cuts the power.
    power: Option<(PowerDisk, SyncStall)>,
    faketime: Option<&'static str>,
    /// `security.mode`, unless security is off.
    security_mode: Option<&'static str>,
    /// What is to be told of nodes that ended unasked.
    crashes: Vec<String>,
}

/// Where a node runs.
#[derive(Debug)]
pub struct Place {
    /// Its IP address.
    pub ip: String,
    /// Its client port. The internal, admin and Redis ports follow it.
    pub port: u16,
    /// What comes before the program: it enters the node's namespace.
    pub prefix: Vec<String>,
}

impl Place {
    fn client(&self) -> String {
        format!("{}:{}", self.ip, self.port)
    }

    fn internal(&self) -> String {
        format!("{}:{}", self.ip, self.port + 1)
    }

    fn admin(&self) -> String {
        format!("{}:{}", self.ip, self.port + 2)
    }

    fn redis(&self) -> String {
        format!("{}:{}", self.ip, self.port + 3)
    }
}

#[derive(Debug)]
struct Node {
    name: String,
    place: Place,
    build: Build,
    /// Additional environment variables.
    environment: Vec<(&'static str, String)>,
    child: Option<Child>,
    /// The child's standard input, held here: whoever waits for a child closes its own.
    held: Option<ChildStdin>,
    disk: Option<OwnDisk>,
    volume: Option<Volume>,
    /// Whether it was told to leave, and may end when it has done so.
    leaves: bool,
}

/// The library that makes a process see another time.
fn libfaketime() -> Option<&'static str> {
    LIBFAKETIME.iter().copied().find(|path| Path::new(path).exists())
}

/// What keeps clocks from being set, if anything does.
pub fn clocks_can_jump() -> Result<(), String> {
    linux_only("a clock jump")?;
    libfaketime().map(drop).ok_or_else(|| "libfaketime is not installed (Debian: faketime)".into())
}

impl Processes {
    /// One node in each place.
    pub fn new(plan: &Plan, places: Vec<Place>) -> Self {
        let node = |(number, place)| Node {
            name: format!("node-{number}"),
            place,
            build: if plan.old_program.is_some() { Build::Old } else { Build::New },
            environment: Vec::new(),
            child: None,
            held: None,
            disk: None,
            volume: None,
            leaves: false,
        };
        let faketime = if plan.own_clocks { libfaketime() } else { None };
        let nodes = places.into_iter().enumerate().map(node).collect();
        Self {
            plan: plan.clone(),
            nodes,
            power: None,
            faketime,
            security_mode: None,
            crashes: Vec::new(),
        }
    }

    /// Each node's name and where clients reach it.
    pub fn nodes(&self) -> Vec<(String, String)> {
        let node = |node: &Node| (node.name.clone(), node.place.client());
        self.nodes.iter().map(node).collect()
    }

    pub fn redis_addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.place.redis()).collect()
    }

    /// The numbers of the nodes that have a process.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&number| self.nodes[number].child.is_some()).collect()
    }

    /// Makes all disks and configurations, and starts the founders.
    pub async fn start_all(&mut self) -> anyhow::Result<()> {
        if self.plan.power_cuts {
            let disk = PowerDisk::create(&self.plan.dir, self.nodes.len()).await?;
            let stall = SyncStall::build(&self.plan.dir).await?;
            for node in &mut self.nodes {
                node.place.prefix.extend_from_slice(disk.namespace().enter());
                node.environment.extend(stall.variables());
            }
            self.power = Some((disk, stall));
        }
        for number in 0..self.nodes.len() {
            let data = self.data_outside(number);
            std::fs::create_dir_all(&data)
                .with_context(|| format!("cannot create the directory {}", data.display()))?;
            if self.plan.own_disks && self.plan.may_be_sick(number) {
                self.nodes[number].disk = Some(OwnDisk::make(&data).await?);
            }
            if let Some(size_mib) = self.plan.volume_mib {
                let (volume, node) =
                    (Volume::mount(&data, size_mib).await?, &mut self.nodes[number]);
                node.place.prefix.extend_from_slice(volume.enter());
                node.volume = Some(volume);
            }
            self.write_config(number)?;
            self.set_clock(number, 0)?;
        }
        (0..self.plan.nodes).try_for_each(|number| self.start(number))
    }

    fn file(&self, number: usize, ending: &str) -> PathBuf {
        self.plan.dir.join(format!("{}.{ending}", self.nodes[number].name))
    }

    fn data(&self, number: usize) -> PathBuf {
        let parent =
            self.power.as_ref().map_or(self.plan.dir.as_path(), |(disk, _)| disk.directory());
        parent.join(&self.nodes[number].name)
    }

    /// The path at which the harness reaches a node's data directory.
    fn data_outside(&self, number: usize) -> PathBuf {
        match &self.power {
            Some((disk, _)) => disk.namespace().outside(&self.data(number)),
            None => self.data(number),
        }
    }

    fn write_config(&self, number: usize) -> anyhow::Result<()> {
        let file = self.file(number, "toml");
        std::fs::write(&file, self.config(number))
            .with_context(|| format!("cannot write {}", file.display()))
    }

    fn config(&self, number: usize) -> String {
        let Node { name, place, .. } = &self.nodes[number];
        let others = self.nodes.iter().filter(|other| other.name != *name);
        let seeds: Vec<String> = others.map(|other| other.place.internal()).collect();
        // The root of a file system is never empty.
        let is_mounted = self.plan.own_disks || self.plan.volume_mib.is_some();
        let data = self.data(number).join(if is_mounted { "data" } else { "" });
        let data = data.to_string_lossy();
        let redis = if self.plan.redis {
            format!("redis = \"{}\"\n", place.redis())
        } else {
            String::new()
        };
        let zone = self.plan.zones.map(|zones| format!("zone = \"zone-{}\"\n", number % zones));
        let mut text = String::new();
        let _ = write!(
            text,
            "[node]\nname = \"{name}\"\ndata = {data:?}\n{zone}\
             [cluster]\nname = \"chaos\"\n\
             [listen]\nclient = \"{client}\"\ninternal = \"{internal}\"\n\
             admin = \"{admin}\"\n{redis}insecure = true\n\
             [bootstrap]\nexpect = {expect}\nseeds = {seeds:?}\n\
             [replication]\nreplicas = {replicas}\n",
            client = place.client(),
            internal = place.internal(),
            admin = place.admin(),
            expect = self.plan.nodes,
            replicas = self.plan.replicas,
            zone = zone.unwrap_or_default(),
        );
        if let Some(min_zones) = self.plan.min_zones {
            let _ = writeln!(text, "min_zones = {min_zones}");
        }
        if !self.plan.default_settings {
            let _ = write!(
                text,
                "[anti_entropy]\ninterval = \"{}\"\n\
                 [collection]\ninterval = \"{}\"\n\
                 [runtime]\nthreads = {}\n\
                 [membership]\nsettle = \"{SETTLE}\"\n",
                self.interval(ANTI_ENTROPY),
                self.interval(COLLECTION),
                self.plan.threads_of(number),
            );
            if let Some(seconds) = self.plan.heal_after_seconds {
                let _ = writeln!(text, "heal_after = \"{seconds}s\"");
            }
        }
        text.push_str("[storage]\n");
        if self.plan.own_disks && !self.plan.default_settings {
            let _ = writeln!(text, "min_free = \"{}MiB\"", OwnDisk::MIN_FREE_MIB);
        }
        if let Some(durability) = self.plan.durability {
            let _ = writeln!(text, "durability = \"{durability}\"");
        }
        if let Some(mode) = self.security_mode {
            let tool = self.security_tool();
            let dir = tool.dir().to_string_lossy();
            let _ = write!(text, "[security]\nmode = \"{mode}\"\ndir = {dir:?}\n");
        }
        text
    }

    /// The interval of a background job, as a setting.
    pub fn interval(&self, usual: &str) -> String {
        self.plan.background_seconds.map_or_else(|| usual.to_owned(), |it| format!("{it}s"))
    }

    /// Keeps the security files beside the nodes' data directories.
    pub fn security_tool(&self) -> SecurityTool {
        SecurityTool::new(&self.plan.program, &self.plan.dir)
    }

    /// Sets `security.mode` for the next start of every node.
    pub fn set_security_mode(&mut self, mode: &'static str) -> anyhow::Result<()> {
        self.security_mode = Some(mode);
        (0..self.nodes.len()).try_for_each(|number| self.write_config(number))
    }

    /// Chooses the binary for a node's next start.
    pub fn install(&mut self, number: usize, build: Build) {
        self.nodes[number].build = build;
    }

    /// Adds an environment variable for a node's next start.
    pub fn set_variable(&mut self, number: usize, name: &'static str, value: &str) {
        self.nodes[number].environment.push((name, value.to_owned()));
    }

    /// Where a node serves its metrics.
    pub fn admin_address(&self, number: usize) -> String {
        self.nodes[number].place.admin()
    }

    /// Keeps its backup beside the nodes' data directories.
    pub fn backup_tool(&self) -> BackupTool {
        BackupTool::new(&self.plan.program, &self.plan.dir)
    }

    /// Starts a node that does not run.
    pub fn start(&mut self, number: usize) -> anyhow::Result<()> {
        let (config, log) = (self.file(number, "toml"), self.file(number, "log"));
        let said = OpenOptions::new().create(true).append(true).open(&log);
        let said = said.with_context(|| format!("cannot write {}", log.display()))?;
        let also = said.try_clone().context("cannot duplicate a file handle")?;
        let old = self.plan.old_program.as_ref().filter(|_| self.nodes[number].build == Build::Old);
        let program = old.unwrap_or(&self.plan.program).to_string_lossy().into_owned();
        let prefix = &self.nodes[number].place.prefix;
        let words: Vec<&str> = prefix.iter().map(String::as_str).chain([&*program]).collect();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).args(["serve", "--exit-with-parent", "--config"]).arg(&config);
        if let Build::Held(level) = self.nodes[number].build {
            command.arg("--set").arg(format!("upgrade.max_feature_level={level}"));
        }
        command.stdin(Stdio::piped()).stdout(said).stderr(also).kill_on_drop(true).process_group(0);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("COTERIE__") && name != MEMORY_BUDGET {
                command.env_remove(name);
            }
        }
        // Only nodes on loopback see for themselves that they share a machine.
        if !prefix.is_empty() {
            command.env("COTERIE__MEMORY__NODES", self.nodes.len().to_string());
        }
        command.envs(self.nodes[number].environment.clone());
        if let Some(library) = self.faketime.filter(|_| self.plan.may_be_sick(number)) {
            let others = self.nodes[number].environment.iter().filter(|it| it.0 == "LD_PRELOAD");
            let preload: Vec<&str> = others.map(|it| it.1.as_str()).chain([library]).collect();
            command.env("LD_PRELOAD", preload.join(":")).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            command.env("FAKETIME_TIMESTAMP_FILE", self.file(number, "clock"));
            command.env("FAKETIME_CACHE_DURATION", "1");
        }
        let child = command.spawn();
        let mut child = child.with_context(|| format!("cannot start {}", words.join(" ")))?;
        let node = &mut self.nodes[number];
        (node.held, node.child) = (child.stdin.take(), Some(child));
        Ok(())
    }

    /// Starts those of these nodes that do not run.
    pub fn start_missing(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        self.notice_ends();
        let missing = numbers.iter().filter(|&&number| self.nodes[number].child.is_none());
        let missing: Vec<usize> = missing.copied().collect();
        missing.into_iter().try_for_each(|number| self.start(number))
    }

    /// Starts a node that is no member, on an empty disk.
    pub fn join(&mut self, number: usize) -> anyhow::Result<()> {
        self.empty(number)?;
        self.nodes[number].leaves = false;
        self.start(number)
    }

    /// Waits until a node that was told to leave has ended by itself.
    pub async fn left(&mut self, number: usize) -> anyhow::Result<String> {
        let node = &mut self.nodes[number];
        node.leaves = true;
        let name = node.name.clone();
        let child = node.child.as_mut().with_context(|| format!("{name} is not running"))?;
        let ended = tokio::time::timeout(LEFT_WITHIN, child.wait()).await;
        let ended = ended.with_context(|| {
            format!("{name} is still running {LEFT_WITHIN:?} after decommission")
        })?;
        let ended = ended.context("cannot wait for a child process")?;
        if !ended.success() {
            bail!("{name} was decommissioned but exited with {ended}");
        }
        node.child = None;
        Ok(format!("{name} left and exited with code 0"))
    }

    fn take(&mut self, number: usize) -> anyhow::Result<Child> {
        let node = &mut self.nodes[number];
        node.child.take().with_context(|| format!("{} is not running", node.name))
    }

    /// SIGKILL to several nodes at once; then waits for the end of each. One that has ended by itself
    /// before is a crash.
    pub async fn kill(&mut self, numbers: &[usize]) -> anyhow::Result<String> {
        let (mut children, mut seen, mut before) = (Vec::new(), Vec::new(), Vec::new());
        for &number in numbers {
            match self.take(number) {
                Ok(mut child) => {
                    child.start_kill().context("cannot send SIGKILL")?;
                    children.push((number, child));
                }
                Err(error) => before.push(error.to_string()),
            }
        }
        for (number, mut child) in children {
            let ended = child.wait().await.context("cannot wait for a child process")?;
            let name = self.nodes[number].name.clone();
            if ended.signal() == Some(KILLED) {
                seen.push(format!("{name} was killed with SIGKILL"));
            } else {
                self.crashes.push(self.last_words(number, ended));
                before.push(format!("{name} exited before it could be killed: {ended}"));
            }
        }
        if !before.is_empty() {
            bail!("{}", before.join(", "));
        }
        Ok(seen.join(", "))
    }

    /// Kills all nodes as the shared disk shuts down, and mounts the disk again.
    pub async fn cut_power(&mut self, hung_syncs: Duration) -> anyhow::Result<String> {
        self.notice_ends();
        let (disk, stall) =
            self.power.as_ref().context("the nodes have no disk that can lose power")?;
        let running: Vec<_> = self.nodes.iter().filter_map(|it| it.child.as_ref()?.id()).collect();
        let mut cut = stall.begin(hung_syncs).await;
        if cut.is_ok() {
            cut = disk.cut(&running).await;
        }
        stall.end();
        cut?;
        let mut children: Vec<_> = self.nodes.iter_mut().filter_map(|it| it.child.take()).collect();
        for child in &mut children {
            child.wait().await.context("cannot wait for a child process")?;
        }
        disk.restore().await?;
        Ok(format!("{} nodes lost power, and an unsynced probe write was lost", children.len()))
    }

    /// Asks a node to end, and waits for that. One that ends otherwise than by doing so has crashed.
    pub async fn stop(&mut self, number: usize) -> anyhow::Result<String> {
        let mut child = self.take(number)?;
        let name = self.nodes[number].name.clone();
        signal(&child, "TERM").await?;
        match tokio::time::timeout(STOP_WITHIN, child.wait()).await {
            Ok(ended) => {
                let ended = ended.context("cannot wait for a child process")?;
                if !ended.success() {
                    self.crashes.push(self.last_words(number, ended));
                    bail!("{name} did not stop cleanly on SIGTERM: {ended}");
                }
                Ok(format!("{name} stopped gracefully"))
            }
            Err(_) => {
                child.kill().await.context("cannot kill a child process")?;
                bail!("{name} did not stop within {STOP_WITHIN:?}, and was killed")
            }
        }
    }

    /// Freezes a node and waits until the kernel says that it stands still.
    pub async fn pause(&mut self, number: usize) -> anyhow::Result<String> {
        let node = &self.nodes[number];
        let child = node.child.as_ref().with_context(|| format!("{} is not running", node.name))?;
        signal(child, "STOP").await?;
        let until = tokio::time::Instant::now() + SIGNAL_WITHIN;
        while state_of(child).await != Some('T') {
            if tokio::time::Instant::now() > until {
                bail!("{} is still running after SIGSTOP", node.name);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(format!("{} was paused with SIGSTOP", node.name))
    }

    /// Lets a frozen node go on.
    pub async fn resume(&mut self, number: usize) -> anyhow::Result<()> {
        let node = &self.nodes[number];
        let child = node.child.as_ref().with_context(|| format!("{} is not running", node.name))?;
        signal(child, "CONT").await
    }

    /// Sets a node's clock so many seconds ahead.
    pub fn set_clock(&mut self, number: usize, ahead_s: i64) -> anyhow::Result<()> {
        if self.faketime.is_none() {
            return Ok(());
        }
        // Whoever reads it meanwhile finds the old or the new one, never half of it.
        let (file, new) = (self.file(number, "clock"), self.file(number, "clock.new"));
        std::fs::write(&new, format!("{ahead_s:+}s\n"))
            .and_then(|()| std::fs::rename(&new, &file))
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// The node's own disk.
    pub fn disk(&mut self, number: usize) -> anyhow::Result<&mut OwnDisk> {
        self.nodes[number].disk.as_mut().context("the node has no dedicated disk")
    }

    /// The node's small volume.
    pub fn volume(&self, number: usize) -> anyhow::Result<&Volume> {
        self.nodes[number].volume.as_ref().context("the node has no volume of its own")
    }

    /// Kills a node and empties its disk.
    pub async fn wipe(&mut self, number: usize) -> anyhow::Result<String> {
        let killed = self.kill(&[number]).await?;
        let removed = self.empty(number)?;
        if removed == 0 {
            bail!("{} was empty before it was wiped", self.data(number).display());
        }
        Ok(format!("{killed}; removed {removed} entries from its data directory"))
    }

    /// Empties the disk of a node that does not run. Answers with how many entries it had.
    fn empty(&self, number: usize) -> anyhow::Result<usize> {
        let mut removed = 0;
        let entries = std::fs::read_dir(self.data_outside(number));
        for entry in entries.context("cannot read the data directory")? {
            let path = entry.context("cannot read the data directory")?.path();
            let gone = if path.is_dir() {
                std::fs::remove_dir_all(&path)
            } else {
                std::fs::remove_file(&path)
            };
            gone.with_context(|| format!("cannot remove {}", path.display()))?;
            removed += 1;
        }
        Ok(removed)
    }

    /// The nodes that ended without having been asked to, since this was asked last.
    pub fn unasked_ends(&mut self) -> Vec<String> {
        self.notice_ends();
        std::mem::take(&mut self.crashes)
    }

    fn notice_ends(&mut self) {
        for number in 0..self.nodes.len() {
            let node = &mut self.nodes[number];
            let ended = node.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            let Some(ended) = ended else { continue };
            node.child = None;
            if !(node.leaves && ended.success()) {
                self.crashes.push(self.last_words(number, ended));
            }
        }
    }

    /// How a node ended, and the end of its log.
    fn last_words(&self, number: usize, ended: ExitStatus) -> String {
        let log = std::fs::read_to_string(self.file(number, "log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().rev().take(LAST_LINES).collect();
        let last: Vec<&str> = lines.into_iter().rev().collect();
        let name = &self.nodes[number].name;
        format!("{name} exited unexpectedly ({ended}). Last log lines:\n{}", last.join("\n"))
    }

    /// Ends every node, and takes away the disks.
    pub async fn clean_up(&mut self) -> Vec<String> {
        let mut troubles = Vec::new();
        for node in &mut self.nodes {
            // A frozen or stalled node ends by SIGKILL, too.
            if let Some(mut child) = node.child.take()
                && let Err(error) = child.kill().await
            {
                troubles.push(format!("{} may still be running: {error}", node.name));
            }
            if let Some(disk) = node.disk.take()
                && let Err(error) = disk.take_away().await
            {
                troubles.push(format!("{error:#}"));
            }
        }
        // This ends its namespace, which also works in the middle of a power cut.
        self.power = None;
        troubles
    }
}

/// The kernel's letter for how a process is.
async fn state_of(child: &Child) -> Option<char> {
    if !cfg!(target_os = "linux") {
        let state = command::run(&["ps", "-o", "state=", "-p", &child.id()?.to_string()]).await;
        return state.ok()?.trim_start().chars().next();
    }
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id()?)).ok()?;
    stat.rsplit_once(')')?.1.trim_start().chars().next()
}

pub(super) async fn signal(child: &Child, name: &str) -> anyhow::Result<()> {
    let id = child.id().context("the process has exited")?;
    // The shell's own `kill`: there is always one.
    command::run(&["sh", "-c", &format!("kill -{name} {id}")]).await.map(drop)
}
