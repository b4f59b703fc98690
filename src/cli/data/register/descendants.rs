//! Finds, signals and kills every process that descends from this one.
//!
//! This process is a subreaper, so it adopts each orphan among them. No descendant can leave the
//! tree by changing its process group or session, or by forking twice.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

/// A process that outlasts SIGKILL for this long belongs to another user, or is stuck in the kernel.
const KILLED_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The processes that are started from now on, and theirs.
pub(super) struct Descendants {
    /// A shell can leave its own children to us, as in `coterie ... > >(tee log)`.
    inherited: Vec<Pid>,
}

impl Descendants {
    pub(super) fn track() -> anyhow::Result<Self> {
        let own = getpid().as_raw_pid().to_string();
        ensure!(
            fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str()),
            "cannot track the command's processes: that needs Linux, with /proc mounted"
        );
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid()))
            .context("cannot track the command's processes")?;
        Ok(Self { inherited: Self { inherited: Vec::new() }.list()? })
    }

    /// Errors are ignored, because a process may have ended.
    pub(super) fn signal(&self, signals: &[Signal]) -> anyhow::Result<()> {
        for pid in self.list()? {
            signals.iter().for_each(|&signal| _ = kill_process(pid, signal));
        }
        Ok(())
    }

    /// Collects the adopted processes that have ended. Someone else waits for `except`.
    pub(super) fn reap(&self, except: Option<Pid>) -> anyhow::Result<()> {
        for pid in self.list()?.into_iter().filter(|&pid| Some(pid) != except) {
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
        Ok(())
    }

    /// Returns once none is left. A child is listed until it is reaped, so a process that forks and
    /// exits during a listing cannot make that listing empty.
    pub(super) async fn kill(&self) -> anyhow::Result<()> {
        let began = Instant::now();
        while let Some(pid) = self.list()?.first() {
            let pid = pid.as_raw_pid();
            ensure!(began.elapsed() < KILLED_WITHIN, "cannot stop process {pid} of the command");
            self.signal(&[Signal::KILL])?;
            tokio::time::sleep(LOOK_EVERY).await;
            self.reap(None)?;
        }
        Ok(())
    }

    /// Parents come before their children.
    fn list(&self) -> anyhow::Result<Vec<Pid>> {
        let entries = fs::read_dir("/proc").context("cannot list the processes")?;
        let pids = entries.flatten().filter_map(|entry| pid_in(entry.file_name().to_str()?));
        let others = pids.filter(|pid| !self.inherited.contains(pid));
        let mut unplaced: Vec<_> = others.filter_map(|pid| Some((pid, parent_of(pid)?))).collect();
        let (mut found, mut next) = (vec![getpid()], 0);
        while let Some(&parent) = found.get(next) {
            found.extend(unplaced.extract_if(.., |it| it.1 == parent).map(|it| it.0));
            next += 1;
        }
        Ok(found.split_off(1))
    }
}

fn pid_in(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse::<u32>().ok()?.try_into().ok()?)
}

/// `None` once the child has been waited for.
pub(super) fn pid_of(child: &tokio::process::Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

/// The file reads `PID (NAME) STATE PARENT ...`, and the name can contain any byte.
fn parent_of(pid: Pid) -> Option<Pid> {
    let stat = fs::read(format!("/proc/{}/stat", pid.as_raw_pid())).ok()?;
    pid_in(String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?)
}
