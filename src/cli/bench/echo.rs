//! `bench-echo-serve`: the child process that `bench --echo` measures.

use std::num::NonZero;

use anyhow::Context as _;
use clap::Args;

use crate::cli::exit::Exit;
use crate::cli::runtime::on_threads;
use crate::cli::shutdown;
use crate::harness::bench::echo;
use crate::term;

/// Run an echo server for `bench --echo`
#[derive(Args, Debug)]
pub struct EchoServeArgs {
    /// Size in bytes of the value in each response
    #[arg(long, default_value_t = 128)]
    value_bytes: usize,
    /// Number of server threads; the default is one per CPU
    #[arg(long)]
    threads: Option<u16>,
}

/// Runs an echo server: prints its address, and serves until standard input ends.
///
/// # Errors
/// If no port or thread is available.
pub fn echo_serve(args: &EchoServeArgs) -> anyhow::Result<Exit> {
    let processors = || std::thread::available_parallelism().map_or(1, NonZero::get);
    let threads = args.threads.or_else(|| u16::try_from(processors()).ok());
    on_threads(threads.unwrap_or(u16::MAX), async {
        let (address, server) = echo::listen(args.value_bytes)?;
        term::line(address)?;
        tokio::select! {
            served = server => served.context("the echo server failed")?,
            () = shutdown::parent_gone() => {}
        }
        Ok(Exit::Ok)
    })
}
