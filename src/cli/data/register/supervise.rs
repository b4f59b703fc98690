//! `register supervise`: the process between `register lock` and its command.
//!
//! ```text
//!  register lock ──▶ register supervise ──▶ command ──▶ ...
//! ```
//!
//! Each of the first two kills the command and its descendants if the other dies.

use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, getpgrp, getpid, getppid};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};

use super::args::{LockArgs, SuperviseArgs};
use super::descendants::{Descendants, pid_of};
use crate::data::name::shown;

/// How often the supervisor checks that the lock's holder still runs.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Starts a supervisor. It has its own process group, so that it outlives a kill of the holder's.
pub(super) fn spawn(args: &LockArgs, token: u64) -> anyhow::Result<Child> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("coterie").args(["register", "supervise"]);
    command.arg(format!("--holder={}", getpid().as_raw_pid()));
    command.args(args.foreground.then(|| format!("--foreground={}", getpgrp().as_raw_pid())));
    command.arg("--").args(&args.command).env("COTERIE_FENCING_TOKEN", token.to_string());
    command.process_group(0).spawn().context("cannot start the command's supervisor")
}

/// Runs the command, and exits with its code.
pub(super) async fn supervise(args: &SuperviseArgs) -> anyhow::Result<ExitCode> {
    let descendants = Descendants::track()?;
    let (mut interrupts, mut terminations) = (handle(Signal::INT)?, handle(Signal::TERM)?);
    let mut exits = handle(Signal::CHILD)?;
    let (mut child, mut checks) = (start(args)?, tokio::time::interval(CHECK_EVERY));
    // A command that has opened the terminal is stopped, and acts on no signal until it continues.
    let ask_to_end = |signal| descendants.signal(&[signal, Signal::CONT]);
    let code = loop {
        tokio::select! {
            status = child.wait() => break code_of(status?),
            _ = interrupts.recv() => ask_to_end(Signal::INT)?,
            _ = terminations.recv() => ask_to_end(Signal::TERM)?,
            _ = exits.recv() => descendants.reap(pid_of(&child))?,
            _ = checks.tick() => if Pid::as_raw(getppid()) != args.holder {
                break 1;
            },
        }
    };
    // The holder reports what survives.
    let _ = descendants.kill().await;
    Ok(code.into())
}

fn start(args: &SuperviseArgs) -> anyhow::Result<Child> {
    let (program, arguments) = args.command.split_first().context("no command was given")?;
    let mut command = Command::new(program);
    command.args(arguments).process_group(args.foreground.unwrap_or(0));
    // Reading the terminal would suspend a background group.
    if args.foreground.is_none() && std::io::stdin().is_terminal() {
        command.stdin(Stdio::null());
    }
    command.spawn().with_context(|| format!("cannot run {}", shown(program)))
}

pub(super) fn handle(signal: Signal) -> anyhow::Result<unix::Signal> {
    unix::signal(SignalKind::from_raw(signal.as_raw())).context("cannot install signal handlers")
}

/// The exit code that a shell would report.
pub(super) fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| code.try_into().ok()).unwrap_or(1)
}
