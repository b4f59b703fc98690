//! Runs commands of the binary, and inspects processes and directories.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub use coterie_cli::harness::cluster::{Process, Signal};

/// The binary under test.
pub const PROGRAM: &str = env!("CARGO_BIN_EXE_coterie");
/// Commands of one answer end within this.
const COMMAND_WITHIN: Duration = Duration::from_secs(60);

/// A line of `/proc/ID/status` in MiB: `VmRSS` is what it uses, `VmHWM` the most it has used.
/// None where there is no such file.
pub fn memory_mib(process: &Process, line: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
    let line = status.lines().find_map(|l| l.strip_prefix(line)?.strip_prefix(':'))?;
    line.trim().trim_end_matches(" kB").parse::<u64>().ok().map(|kib| kib >> 10)
}

/// What a command has said, and its exit code.
#[derive(Debug)]
pub struct Said {
    /// None if a signal has ended it.
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Said {
    /// Asserts the exit code, and that the command did not panic.
    #[track_caller]
    pub fn exits(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "out: {}\nerr: {}", self.out, self.err);
        assert!(!self.err.contains("panicked"), "{}", self.err);
        self
    }
}

/// Runs a command of the binary to its end.
pub async fn coterie(words: &[&str]) -> Said {
    let mut command = Command::new(PROGRAM);
    command.args(words);
    run(command, |command| command).await
}

/// Runs any command to its end, after a last change to it.
pub async fn run(mut command: Command, change: impl FnOnce(&mut Command) -> &mut Command) -> Said {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // Settings of whoever runs the tests must not reach the process.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("COTERIE_") {
            command.env_remove(name);
        }
    }
    change(&mut command);
    let shown = format!("{command:?}");
    let mut command = tokio::process::Command::from(command);
    let output = command.kill_on_drop(true).output();
    let output = tokio::time::timeout(COMMAND_WITHIN, output).await;
    let output = output.unwrap_or_else(|_| panic!("{shown} did not end")).unwrap();
    Said {
        code: output.status.code(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Every file below a directory with its bytes, save the names to be left out.
pub fn files_of(directory: &Path, but: &[&str]) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(next) = directories.pop() {
        for entry in std::fs::read_dir(&next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else if !but.iter().any(|name| path.ends_with(name)) {
                let bytes = std::fs::read(&path).unwrap();
                found.push((path, bytes));
            }
        }
    }
    found.sort();
    found
}

/// Copies a directory and all below it.
pub fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for (path, bytes) in files_of(from, &[]) {
        let copy = to.join(path.strip_prefix(from).unwrap());
        std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
        std::fs::write(copy, bytes).unwrap();
    }
    File::open(to).unwrap().sync_all().unwrap();
}
