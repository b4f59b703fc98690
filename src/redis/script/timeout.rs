//! The error of a script that has run out of time.
//!
//! A program's output carries only replies, so the port of every release recognizes this error by its
//! text, which must not change. A script can return the same bytes. That only narrows the next round
//! of its own connection.

use std::time::Duration;

use crate::redis::reply::Error;

const START: &str = "ERR the script was stopped after ";
const END: &str = " (see redis.script_time); nothing was changed";

pub(in crate::redis) fn stopped(after: Duration) -> Error {
    format!("{START}{after:?}{END}").into()
}

/// Whether the text of an error is that of [`stopped`].
pub(in crate::redis) fn is_stopped(text: &[u8]) -> bool {
    text.starts_with(START.as_bytes()) && text.ends_with(END.as_bytes())
}
