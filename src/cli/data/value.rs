//! Reads a value from a stream, and stops as soon as it exceeds the cluster's limit.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::time::Duration;

use anyhow::Context as _;
use coterie_client::{Error as CallError, Options};
use coterie_node::config::VALUE_BYTES_MAX;

use crate::support::args::Target;

/// Up to this size, a value is sent without asking for the limit, which would cost a round trip.
pub(crate) const SMALL_BYTES: u64 = 4 << 10;
/// If the cluster is down, the write will report that.
const LIMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The value that was typed, or standard input for `-`.
pub(crate) async fn value_of(text: OsString, target: &Target) -> anyhow::Result<Vec<u8>> {
    if text != "-" {
        return Ok(text.into_encoded_bytes());
    }
    let mut value = Vec::new();
    read_up_to(SMALL_BYTES + 1, &mut value)?;
    if value.len() as u64 > SMALL_BYTES {
        let limit = limit(target).await?;
        read_up_to(limit + 1, &mut value)?;
        check(&value, limit).context("standard input is too large; nothing was written")?;
    }
    Ok(value)
}

/// The cluster's `limits.value_bytes`. If no node tells it, the highest that can be configured.
pub(crate) async fn limit(target: &Target) -> anyhow::Result<u64> {
    // The write gets another client, because this connection goes unserved while the input is read.
    let client = target.client(Options { timeout: LIMIT_TIMEOUT, ..Options::default() })?;
    let told = client.registers().value_bytes_max().await;
    Ok(told.map_or(VALUE_BYTES_MAX, |bytes| VALUE_BYTES_MAX.min(bytes as u64)))
}

/// Fails as a node would.
pub(crate) fn check(value: &[u8], limit: u64) -> Result<(), CallError> {
    if value.len() as u64 <= limit {
        return Ok(());
    }
    let message = format!("a value is limited to {limit} bytes (limits.value_bytes)");
    Err(CallError::concluded(tonic::Code::InvalidArgument, "INVALID_REQUEST", message))
}

/// Reads standard input until it ends, or `value` has `bytes` bytes.
fn read_up_to(bytes: u64, value: &mut Vec<u8>) -> anyhow::Result<()> {
    let missing = bytes.saturating_sub(value.len() as u64);
    let read = io::stdin().lock().take(missing).read_to_end(value);
    read.map(drop).context("cannot read the value from standard input")
}
