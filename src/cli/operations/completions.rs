//! `completions`: what a shell needs to complete our commands and flags.

use clap::{Args, Command};
use clap_complete::{Shell, generate};

use crate::support::exit::Exit;
use crate::support::term;

/// Generate a shell completion script
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  source <(coterie completions bash)
  coterie completions zsh > ~/.zfunc/_coterie
  coterie completions fish > ~/.config/fish/completions/coterie.fish")]
pub struct CompletionsArgs {
    /// The shell to generate the script for
    shell: Shell,
}

/// Runs the command.
///
/// # Errors
/// If standard output is closed.
pub fn completions(args: &CompletionsArgs, mut command: Command) -> anyhow::Result<Exit> {
    let mut script = Vec::new();
    generate(args.shell, &mut command, "coterie", &mut script);
    term::raw(&script)?;
    Ok(Exit::Ok)
}
