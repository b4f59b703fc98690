//! A session: lines for a shell, and everything that came of them.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::ensure;
use regex_lite::Regex;

use crate::cluster::Cluster;
use crate::common::{PATIENCE, eventually, is_free};
use crate::process::{PROGRAM, Said, run};

/// What differs from one run to the next, and what stands for it. In this order.
const FILTERS: &[(&str, &str)] = &[
    // Progress lines appear only if a command takes several seconds.
    (
        r"(?m)^2> +(repair|export|import|scan|backup|restore|simulating|count|delete|check): \d.*\n",
        "",
    ),
    // The look-up of a name's other holders gives up on a busy machine. `namesakes` tests its notes.
    (
        r"(?m)^2> note: (could not check whether other data has the name|`.* To (read|delete) it,) .*\n",
        "",
    ),
    (r"(?m)^2> note: some .* match\. To list them, .*\n", ""),
    // Each cluster has a loopback address of its own; its ports are always the same.
    (r"127\.\d+\.\d+\.\d+", "[host]"),
    (r#""context":( ?)"[^"]*""#, r#""context":$1"[context]""#),
    (r#""seconds": [\d.e-]+"#, r#""seconds": [seconds]"#),
    // The commit of the build, which may be unknown.
    (r"(\d\.\d+\.\d+) \([0-9a-f]{7}(-dirty)?\)", "$1"),
    (r#""commit": ("[^"]*"|null)"#, r#""commit": [commit]"#),
    // Dots, ids of disks and requests, hashes, and ids as tables shorten them.
    (r"\b[0-9a-f]{16}@\d+\.\d+", "[dot]"),
    (r"\b[0-9a-f]{32}\b", "[id]"),
    (r"\b[0-9a-f]{16}\b", "[hash]"),
    (r"\b[0-9a-f]{8}\b", "[id]"),
    // How long something took, or when it was.
    (r"\d+(\.\d+)? (µs|ms|s)\b", "[time]"),
    (r"\d[\d,.]*/s\b", "[rate]"),
    (r"[\d.]+ seeds/s, \d+ × real time, \d+ × by the nodes' timers", "[rate]"),
    (r#""(\w+_ms)": [1-9]\d*"#, r#""$1": [ms]"#),
    (r#""written_ms":\d+"#, r#""written_ms":[ms]"#),
    (r"process \d+", "process [pid]"),
    // Any W of the N homes are enough for an OK; who is asked first is drawn at random.
    (r"OK \[dot\] on [^\n]*", "OK [dot] on [homes]"),
    (r#""homes": \[\s+"node-[^{\]]*\]"#, r#""homes": [homes]"#),
    (r"node: \[host\]:74\d0", "node: [host]:[port]"),
    // How often there was time to.
    (r"; attempts: \d+", ""),
    // Columns are as wide as what was in them.
    (r"(\S) {2,}", "$1  "),
    (r"(?m) +$", ""),
    (r"\((ack|sync|sync-ack) for \d+[smhd]\b", "($1 for [age]"),
    // The sizes of data and disks. Healing reports a dead member only after a while.
    (r"\b[\d.]+ (B|[KMGT]iB)  \d+%(  \d+%)?", "[size]  [used]"),
    (r"(?m)^( node-\d)  [\d.]+ \w+  [\d.]+ \w+  \[size\]", "$1  [size]  [size]  [size]"),
    (
        r#""(data|used|free|min_free|gained|freed|used_after|needed)_bytes": \d+"#,
        r#""${1}_bytes": [n]"#,
    ),
    (r#""bytes": \d{9,}"#, r#""bytes": [n]"#),
    (r"(?m)^Healing: .*\n(  [^ -].*\n)*", ""),
    (r#"(?ms)^  "healing": \{$.*?^  \},\n"#, ""),
    // Ages, and counters of requests that any node may have served.
    (r"(?m)^( node-\d .*?) \d+[smhd]\b", "$1 [age]"),
    (r"(?m)^( node-\d .*\[age\])  \d+  \d+  \d+  (\d+)", "$1  [gets]  [puts]  [failed]  $2"),
    (
        r#""(gets|puts|failures|in_flight|synced_commit|repairs_sent|generation|incarnation)": \d+"#,
        r#""$1": [n]"#,
    ),
];

/// What was typed and what was said.
pub struct Session {
    dir: PathBuf,
    addresses: String,
    text: String,
}

impl Session {
    /// Before a cluster: `coterie` is led to all of its nodes, and works in its directory.
    pub fn of(cluster: &Cluster) -> Self {
        Self::new(cluster.dir(), cluster.addresses().join(","))
    }

    /// In a directory, with these addresses of nodes.
    pub fn new(dir: &Path, addresses: String) -> Self {
        Self { dir: dir.to_owned(), addresses, text: String::new() }
    }

    /// From now on `coterie` is led to this node only.
    pub fn only(&mut self, cluster: &Cluster, node: usize) {
        self.addresses = cluster.address(node);
    }

    /// Writes down what happens meanwhile.
    pub fn note(&mut self, what: &str) {
        self.between();
        writeln!(self.text, "# {what}").unwrap();
    }

    /// Types a line.
    pub async fn run(&mut self, line: &str) -> Said {
        let said = self.unrecorded(line).await;
        self.between();
        writeln!(self.text, "$ {line}").unwrap();
        self.text.push_str(&said.out);
        if !said.out.is_empty() && !said.out.ends_with('\n') {
            // What a terminal would not show either.
            self.text.push_str("⏎\n");
        }
        for line in said.err.lines() {
            writeln!(self.text, "2> {line}").unwrap();
        }
        writeln!(self.text, "exit {}", said.code.expect("a signal has ended it")).unwrap();
        said
    }

    /// Types a line that nobody is to read about.
    pub async fn unrecorded(&self, line: &str) -> Said {
        let programs = Path::new(PROGRAM).parent().unwrap().display();
        let path = format!("{programs}:{}", std::env::var("PATH").unwrap_or_default());
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(line);
        let said = run(shell, |shell| {
            // A terminal's width and colours are not ours.
            shell.env_remove("COLUMNS").env_remove("CLICOLOR_FORCE");
            // Nor are the clusters of whoever runs the tests.
            shell.env_remove("XDG_CONFIG_HOME").env("HOME", &self.dir);
            if !self.addresses.is_empty() {
                shell.env("COTERIE_ADDR", &self.addresses);
            }
            shell.env("PATH", path).current_dir(&self.dir)
        });
        let said = said.await;
        assert!(!said.err.contains("panicked"), "`{line}`: {}", said.err);
        said
    }

    /// Repeats an unrecorded line until it succeeds.
    pub async fn until(&self, line: &str) {
        eventually(PATIENCE, async || {
            let said = self.unrecorded(line).await;
            ensure!(said.code == Some(0), "`{line}`: {said:?}");
            Ok(())
        })
        .await;
    }

    /// Holds the session against the one that was kept under this name.
    #[track_caller]
    pub fn is(self, name: &str) {
        self.filtered_is(name, &[]);
    }

    /// The same, with filters of its own before the others.
    #[track_caller]
    pub fn filtered_is(self, name: &str, filters: &[(&str, &str)]) {
        let text = self.text.replace(&self.dir.display().to_string(), "[dir]");
        check(name, &text, &[filters, FILTERS].concat());
    }

    fn between(&mut self) {
        if !self.text.is_empty() {
            self.text.push('\n');
        }
    }
}

/// The first of 50 free ports, enough for five nodes. They are below the ephemeral range, and no
/// two calls return the same ones.
pub fn free_port() -> u16 {
    const PORTS: u16 = 50;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = 20_000 + u16::try_from(std::process::id() % 10_000).unwrap();
    let are_free =
        |port: &u16| (*port..port + PORTS).all(|port| is_free(([127, 0, 0, 1], port).into()));
    let candidates = std::iter::repeat_with(|| first + NEXT.fetch_add(PORTS, Ordering::Relaxed));
    candidates.take(100).find(are_free).expect("a range of free ports")
}

/// Holds a text, word for word, against the one that was kept under this name.
#[track_caller]
pub fn check_verbatim(name: &str, text: &str) {
    check(name, text, &[]);
}

#[track_caller]
fn check(name: &str, text: &str, filters: &[(&str, &str)]) {
    let text = filters.iter().fold(text.to_owned(), |text, (pattern, replacement)| {
        Regex::new(pattern).unwrap().replace_all(&text, *replacement).into_owned()
    });
    let mut settings = insta::Settings::clone_current();
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    settings.bind(|| insta::assert_snapshot!(name, text));
}
