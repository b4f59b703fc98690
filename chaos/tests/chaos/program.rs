//! The chaos runner's binary.

use std::path::PathBuf;

pub fn harness() -> PathBuf {
    env!("CARGO_BIN_EXE_coterie-chaos").into()
}
