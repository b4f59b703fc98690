//! Gives each thread that runs scripts a second thread, which holds its virtual machine.
//!
//! Luau's compiler recurses as deeply as an expression is long, so it needs a large stack. Luau also
//! checks the time only at calls and loops, and code without either can run for minutes on long strings.
//! The caller then stops waiting, and leaves that thread to end by itself.

use std::cell::{Cell, RefCell};
use std::sync::{Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use coterie_base::sync::lock;

use super::machine::Machine;
use crate::reply::{Error, ErrorKind};

/// Only the pages that are used take memory. The longest script needs about a quarter of this.
const STACK_BYTES: usize = 128 << 20;
/// This is elapsed time, so it is far above any script's CPU time.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);
/// While this many threads are left running, no further one is started.
const ABANDONED_MAX: usize = 2;

static ABANDONED: Mutex<Vec<JoinHandle<()>>> = Mutex::new(Vec::new());

thread_local! {
    static RUNNER: RefCell<Option<Runner>> = const { RefCell::new(None) };
    /// Lets a test replace [`WAIT_MAX`], which unoptimised Luau can exceed on a busy machine.
    pub static TEST_WAIT: Cell<Option<Duration>> = const { Cell::new(None) };
}

type Job = Box<dyn FnOnce(&mut Option<Machine>) + Send>;

struct Runner {
    jobs: mpsc::Sender<Job>,
    thread: JoinHandle<()>,
}

/// Blocks until `work` has ended. `None` if it took too long, and was left running.
pub(super) fn with_machine<T: Send + 'static>(
    work: impl FnOnce(&mut Machine) -> T + Send + 'static,
) -> Result<Option<T>, Error> {
    let runner = RUNNER.take().map_or_else(Runner::start, Ok)?;
    let (sender, result) = mpsc::sync_channel(1);
    let _ = runner.jobs.send(Box::new(move |kept| {
        let machine = kept.take().map_or_else(Machine::new, Ok).map_err(cannot_start);
        let _ = sender.send(machine.map(|mut machine| {
            let result = work(&mut machine);
            *kept = machine.kept();
            result
        }));
    }));
    let wait = TEST_WAIT.get().unwrap_or(WAIT_MAX);
    if let Ok(result) = result.recv_timeout(wait) {
        RUNNER.set(Some(runner));
        return result.map(Some);
    }
    lock(&ABANDONED).push(runner.thread);
    Ok(None)
}

impl Runner {
    fn start() -> Result<Self, Error> {
        let mut abandoned = lock(&ABANDONED);
        abandoned.retain(|thread| !thread.is_finished());
        if abandoned.len() >= ABANDONED_MAX {
            let mut error = cannot_start("earlier scripts that were stopped are still running");
            error.kind = ErrorKind::Busy;
            return Err(error);
        }
        let (jobs, queue) = mpsc::channel::<Job>();
        let thread =
            thread::Builder::new().name("script".into()).stack_size(STACK_BYTES).spawn(move || {
                let mut machine = None;
                queue.into_iter().for_each(|job| job(&mut machine));
            });
        Ok(Self { jobs, thread: thread.map_err(cannot_start)? })
    }
}

fn cannot_start(why: impl std::fmt::Display) -> Error {
    Error::refusal(format!("cannot run a script: {why}")).unchanged()
}
