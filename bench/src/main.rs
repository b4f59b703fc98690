//! The `coterie-bench` binary: see [`coterie_bench`].

use std::process::ExitCode;

/// The allocator of `coterie`, so that both programs generate load at the same cost.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    coterie_bench::main()
}
