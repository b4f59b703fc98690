//! `register lock`: runs a command while it holds a lock.
//!
//! A lock is a register with a TTL, which the client renews. The command runs under a supervisor process, and gets
//! SIGTERM shortly before a lock that could not be renewed expires. Whatever still runs is killed before the lock is
//! released.

use std::io::IsTerminal as _;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::Context as _;
use coterie_client::registers::Lock;
use rustix::process::{Signal, kill_process};
use tokio::process::Child;

use super::args::LockArgs;
use super::descendants::{Descendants, pid_of};
use super::output::{CONDITION_FAILED, LOCK_LOST, cannot};
use super::supervise::{self, code_of, handle};
use crate::support::term;

/// A command has a sixth of the TTL between SIGTERM and SIGKILL, and at most this.
const GRACE_MAX: Duration = Duration::from_secs(10);

pub(super) async fn lock(args: &LockArgs) -> anyhow::Result<ExitCode> {
    let (registers, key) = args.subject.open()?;
    let (name, descendants) = (args.subject.name(), Descendants::track()?);
    let locked = registers.lock(key, args.ttl, args.wait.unwrap_or(Duration::MAX)).await;
    let Some(lock) = locked.with_context(|| cannot("lock", &args.subject))? else {
        term::note(format_args!("lock {name} is taken; the command was not run"));
        return Ok(CONDITION_FAILED.into());
    };
    let ran = run(&lock, args).await;
    // Nothing that the command has started may outlive the lock.
    if let Err(error) = descendants.kill().await {
        // Dropping the lock would release it at once.
        std::mem::forget(lock);
        return Err(error.context(format!("the command may still run when lock {name} expires")));
    }
    // The release reports whether the lock was still held. The local view decides only if the release fails.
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

/// Runs the command. Returns `None` if the lock is lost first, and the command may then still run.
async fn run(lock: &Lock, args: &LockArgs) -> anyhow::Result<Option<ExitStatus>> {
    let (mut interrupts, mut terminations) = (handle(Signal::INT)?, handle(Signal::TERM)?);
    // Ctrl-Z would stop the renewals, but not a command in another process group.
    let _suspensions = (!args.foreground).then(|| handle(Signal::TSTP)).transpose()?;
    // The terminal then sends Ctrl-C to the command too, and a second one would cut its clean-up short.
    let shares_terminal = args.foreground && std::io::stdin().is_terminal();
    let mut supervisor = supervise::spawn(args, lock.token())?;
    let grace = GRACE_MAX.min(args.ttl / 6);
    loop {
        tokio::select! {
            status = supervisor.wait() => return Ok(Some(status?)),
            _ = interrupts.recv() => if !shares_terminal {
                forward(&supervisor, Signal::INT);
            },
            _ = terminations.recv() => forward(&supervisor, Signal::TERM),
            () = lock.lost_within(grace) => {
                forward(&supervisor, Signal::TERM);
                let _ = tokio::time::timeout(grace, supervisor.wait()).await;
                return Ok(None);
            }
        }
    }
}

/// An error is ignored, because the supervisor may have ended.
fn forward(supervisor: &Child, signal: Signal) {
    let _ = pid_of(supervisor).map(|pid| kill_process(pid, signal));
}
