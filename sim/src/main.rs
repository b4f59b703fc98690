//! The `coterie-sim` binary: see [`coterie_sim::cli`].

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    coterie_sim::cli::main()
}
