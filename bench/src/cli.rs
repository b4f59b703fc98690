//! The command line.

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use coterie_cli::support::runtime::on_threads;
use coterie_cli::support::{args, exit, term};

use crate::compare::{self, CompareArgs};
use crate::rows::flags::{self, RunArgs};
use crate::stores::echo::{self, EchoArgs};

/// Compare Coterie with other stores, other builds and other settings
#[derive(Parser, Debug)]
#[command(name = "coterie-bench", version, max_term_width = 100)]
enum Command {
    Run(Box<RunArgs>),
    Compare(Box<CompareArgs>),
    #[command(hide = true)]
    Echo(EchoArgs),
}

/// Parses the flags of this process, runs the command and reports how it ended.
pub fn main() -> ExitCode {
    let matches = args::ignoring_case(Command::command()).get_matches();
    let ended = match Command::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()) {
        Command::Run(args) => on_threads(args.load.threads, flags::run(&args)),
        Command::Compare(args) => on_threads(args.bench.load.threads, compare::run(&args)),
        Command::Echo(args) => on_threads(args.threads, echo::serve(args.value_bytes)),
    };
    let code = ended.unwrap_or_else(|error| {
        term::note(format_args!("error: {error:#}"));
        exit::of_error(&error)
    });
    code.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_are_consistent() {
        args::ignoring_case(Command::command()).debug_assert();
    }
}
