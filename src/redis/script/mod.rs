//! Runs Lua scripts on their declared keys, in Luau's sandbox.
//!
//! A script that raises an error keeps its earlier writes, as in Redis. A script that exceeds a limit,
//! or needs something that only Redis has, is refused and changes nothing.

mod convert;
mod held;
mod json;
mod machine;
mod runner;
mod running;
mod source;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use coterie_protocol::broadcast::publish::Content;

pub use self::held::{Held, script_bytes_held};
use self::machine::Call;
pub use self::machine::sha1_hex;
pub use self::runner::TEST_WAIT;
use self::runner::{WAIT_MAX, with_machine};
pub use self::running::cpu_time;
pub(super) use self::running::{Allowance, Permissions};
use super::commands::{KeyEntry, Keyspace};
use super::reply::{Error, Reply};
use super::table::script_keys;

/// Runs `EVAL source count key... argument...`. Also returns the CPU time that it took, or `Duration::MAX` if its
/// thread did not answer and was left running.
pub(super) fn run(
    keyspace: &mut Keyspace,
    args: Vec<Bytes>,
    allowance: Allowance,
) -> (Result<(Reply, Vec<Content>), Error>, Duration) {
    // The copy shares the decoded elements, and later commands need not decode them again. A command
    // that needs them reports a failure.
    for name in script_keys(&args).unwrap_or_default() {
        let _ = keyspace.entry(name).and_then(KeyEntry::decode);
    }
    // The script works on a copy, which replaces the keys only if it is not refused.
    let call = Call { keyspace: keyspace.clone(), args, allowance };
    match with_machine(|machine| machine.run(call)) {
        Ok(Some((Ok((reply, ended)), took))) => {
            *keyspace = ended.keyspace;
            (Ok((reply, ended.messages)), took)
        }
        Ok(Some((Err(error), took))) => (Err(error), took),
        Ok(None) => (Err(Error::stopped(WAIT_MAX)), Duration::MAX),
        Err(error) => (Err(error), Duration::ZERO),
    }
}

/// Fails unless the source compiles.
pub fn check(source: Bytes) -> Result<(), Error> {
    with_machine(move |machine| machine.compile(&source).map(drop))?
        .unwrap_or_else(|| Err(Error::refusal("compiling the script took too long")))
}
