//! Finds the binaries of the servers.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use coterie_cli::harness::cluster::this_program;

/// The binary of the nodes: the given one, or the `coterie` beside this program.
pub fn of_nodes(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    if let Some(given) = given {
        return find(given);
    }
    let beside = this_program()?.with_file_name("coterie");
    find(&beside).context("run `cargo build --workspace --release`, or pass --program")
}

/// The absolute path of a binary. Like any command, it may be on the PATH.
pub fn find(program: &Path) -> anyhow::Result<PathBuf> {
    let found = Some(program.to_owned()).filter(|it| it.is_file()).or_else(|| on_path(program));
    Ok(std::path::absolute(found.with_context(|| format!("cannot find {}", program.display()))?)?)
}

pub fn on_path(command: impl AsRef<Path>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(&command)).find(|file| file.is_file())
}
