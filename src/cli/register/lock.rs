//! `register lock`: runs a command while it holds a lock.

use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

use super::args::LockArgs;
use super::output::{CONDITION_FAILED, LOCK_LOST, cannot};
use crate::cli::name::shown;
use crate::client::registers::Lock;
use crate::term;

/// A command has a sixth of the TTL between SIGTERM and SIGKILL, and at most this.
const GRACE_MAX: Duration = Duration::from_secs(10);
/// Kills its process group when its standard input ends, which it does if this process dies.
const WATCHDOG: &str = "trap '' HUP INT QUIT TERM; read -r _; kill -s KILL 0";

/// A running command.
struct Job {
    child: Child,
    /// Its process group, unless it shares ours.
    group: Option<Pid>,
    /// Keeps the command from outliving this process, and with it the lock.
    watchdog: Option<Child>,
}

pub(super) async fn lock(args: &LockArgs) -> anyhow::Result<ExitCode> {
    let (registers, key) = args.subject.open()?;
    let name = args.subject.name();
    let locked = registers.lock(key, args.ttl, args.wait.unwrap_or(Duration::MAX)).await;
    let Some(lock) = locked.with_context(|| cannot("lock", &args.subject))? else {
        term::note(format_args!("lock {name} is taken; the command was not run"));
        return Ok(CONDITION_FAILED.into());
    };
    let ran = run(&lock, args).await;
    let was_held = lock.is_held();
    let was_held = lock.release().await.unwrap_or_else(|error| {
        term::note(format_args!("warning: lock {name} was not released, and will expire: {error}"));
        was_held
    });
    Ok(match ran? {
        Some(status) if was_held => code_of(status),
        Some(_) => {
            term::note(format_args!("error: lock {name} was lost before the command ended"));
            LOCK_LOST
        }
        None => {
            term::note(format_args!("error: lock {name} was lost, so the command was stopped"));
            LOCK_LOST
        }
    }
    .into())
}

/// Runs the command to its end. Returns `None` if it had to be stopped.
async fn run(lock: &Lock, args: &LockArgs) -> anyhow::Result<Option<ExitStatus>> {
    let handle = |kind| signal(kind).context("cannot install signal handlers");
    let mut interrupts = handle(SignalKind::interrupt())?;
    let mut terminations = handle(SignalKind::terminate())?;
    // Ctrl-Z would stop the renewals, but not a command in another process group.
    let suspend = SignalKind::from_raw(Signal::TSTP.as_raw());
    let _suspensions = (!args.foreground).then(|| handle(suspend)).transpose()?;
    let (mut job, grace) = (Job::start(args, lock.token())?, GRACE_MAX.min(args.ttl / 6));
    let status = loop {
        tokio::select! {
            status = job.child.wait() => break Some(status?),
            _ = interrupts.recv() => job.ask_to_end(Signal::INT),
            _ = terminations.recv() => job.ask_to_end(Signal::TERM),
            () = lock.lost_within(grace) => {
                job.stop(grace).await;
                break None;
            }
        }
    };
    if let Some(mut watchdog) = job.watchdog.take() {
        // Nothing that the command has started may outlive the lock.
        job.signal(Signal::KILL);
        let _ = watchdog.wait().await;
    }
    Ok(status)
}

impl Job {
    fn start(args: &LockArgs, token: u64) -> anyhow::Result<Self> {
        let (program, arguments) = args.command.split_first().context("no command was given")?;
        let mut command = Command::new(program);
        command.args(arguments).env("COTERIE_FENCING_TOKEN", token.to_string());
        let mut watchdog = None;
        if !args.foreground {
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", WATCHDOG]).process_group(0);
            // Without a shell, the command leads its own group and is not watched.
            watchdog = shell
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .ok();
            command.process_group(Pid::as_raw(watchdog.as_ref().and_then(pid_of)));
            // Reading the terminal would suspend a background group.
            if std::io::stdin().is_terminal() {
                command.stdin(Stdio::null());
            }
        }
        let child = command.spawn().with_context(|| format!("cannot run {}", shown(program)))?;
        let group = pid_of(watchdog.as_ref().unwrap_or(&child)).filter(|_| !args.foreground);
        Ok(Self { child, group, watchdog })
    }

    /// Errors are ignored, because the processes may have ended.
    fn signal(&self, signal: Signal) {
        let _ = match (self.group, pid_of(&self.child)) {
            (Some(group), _) => kill_process_group(group, signal),
            (None, Some(child)) => kill_process(child, signal),
            (None, None) => Ok(()),
        };
    }

    /// A command that has opened the terminal is stopped, and acts on no signal until it continues.
    fn ask_to_end(&self, signal: Signal) {
        self.signal(signal);
        self.signal(Signal::CONT);
    }

    async fn stop(&mut self, grace: Duration) {
        self.ask_to_end(Signal::TERM);
        let _ = tokio::time::timeout(grace, self.child.wait()).await;
        self.signal(Signal::KILL);
        // The command may have left the group.
        let _ = self.child.kill().await;
    }
}

/// `None` once the child has been waited for.
fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

/// The exit code that a shell would report.
fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| code.try_into().ok()).unwrap_or(1)
}
