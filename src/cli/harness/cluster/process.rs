//! One child process.
//!
//! A child's standard input is a pipe that nobody writes to. When the parent exits for any reason,
//! the kernel closes the pipe and the child stops. Each child has its own process group, so Ctrl-C
//! reaches only the parent, which then stops the children in order.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

/// How often a child that should exit is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A shell script that becomes the command in its arguments. It leaves behind a watcher, which
/// kills the command's process group when standard input closes.
const STOP_WITH_PARENT: &str =
    r#"exec 3<&0; { cat <&3; kill -s KILL -- -$$; } >/dev/null 2>&1 & exec "$@" 3<&- </dev/null"#;

/// A child process. Dropping it sends SIGKILL and waits for it to exit.
pub struct Process(Child);

impl Process {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        command.stdin(Stdio::piped()).process_group(0).spawn().map(Self)
    }

    /// Starts a program that does not watch its standard input, with its output in `log`.
    pub fn spawn_foreign(program: &Path, flags: &[String], log: &Path) -> io::Result<Self> {
        let (mut shell, log) = (Command::new("/bin/sh"), File::create(log)?);
        shell.args(["-c", STOP_WITH_PARENT, "sh"]).arg(program).args(flags);
        Self::spawn(shell.stdout(log.try_clone()?).stderr(log))
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if let Some(status) = self.ended() {
            return Err(io::Error::other(format!("the process has exited ({status})")));
        }
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Closes its standard input, which makes a node shut down gracefully.
    pub fn close_stdin(&mut self) {
        drop(self.0.stdin.take());
    }

    /// Its exit status, if it has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }

    /// Waits up to `limit` for it to exit.
    pub async fn end_within(&mut self, limit: Duration) -> Option<ExitStatus> {
        let started = Instant::now();
        while self.ended().is_none() && started.elapsed() < limit {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.ended()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
