//! Asks the user at a terminal.

use std::io;

use crate::support::term;

/// Anything but a yes is a no, including the end of the input.
pub(crate) fn confirm(question: &str) -> io::Result<bool> {
    term::note(format_args!("{question} [y/N]"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()))
}
