//! The chaos runner's binary.

use std::path::PathBuf;

/// Cargo puts it above the directory of this test program. `CARGO_BIN_EXE_coterie-chaos` does not
/// reach the compiler, because `.cargo/rustc-wrapper` is a shell script and the name has a hyphen.
pub fn harness() -> PathBuf {
    std::env::current_exe().unwrap().parent().unwrap().with_file_name("coterie-chaos")
}
