//! The `coterie` binary: see [`coterie_cli`].

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    coterie_cli::main(env!("COTERIE_BUILD_COMMIT"))
}
