//! Runs an async command on a new runtime.

use std::pin::{Pin, pin};

use anyhow::Context as _;
use tokio::runtime::Builder;

use super::exit::Exit;

/// Clients are bound by the network, not by the processor: one thread leaves the others to the
/// nodes, and spares every request two wake-ups.
pub(crate) fn on_one_thread<T>(
    command: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    on(&mut Builder::new_current_thread(), pin!(command))
}

/// For a command that is told how many threads it may take: with one, only the caller's.
///
/// # Errors
/// That of the command, or if the runtime does not start.
pub fn on_threads(
    threads: u16,
    command: impl Future<Output = anyhow::Result<Exit>>,
) -> anyhow::Result<Exit> {
    match threads {
        1 => on_one_thread(command),
        _ => on(Builder::new_multi_thread().worker_threads(threads.into()), pin!(command)),
    }
}

/// The future is a trait object, so that all commands share one copy of the runtime's code.
fn on<T>(
    runtime: &mut Builder,
    command: Pin<&mut dyn Future<Output = anyhow::Result<T>>>,
) -> anyhow::Result<T> {
    let runtime = runtime.enable_all().build().context("cannot start the runtime")?;
    let ran = runtime.block_on(command);
    runtime.shutdown_background();
    ran
}
