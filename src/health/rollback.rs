//! What `status`, probes and errors say about a disk that may have been rolled back, or was.

use std::time::{Duration, UNIX_EPOCH};

use coterie_base::text::some_of;

/// The last second that RFC 3339 can express.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Why a node is not confirmed, and the ways out. It follows the node's name.
pub fn awaits_witness(witnesses: &[String]) -> String {
    format!(
        "waits for a witness to confirm that its data directory was not rolled back, and does not \
         count toward quorums until then: start {}, or run `coterie accept-rollback`, which can \
         lose acknowledged writes",
        some_of(witnesses, " or ")
    )
}

/// A rollback that was found late, at this Unix time. It follows the node's name.
pub fn found_late(at_ms: u64) -> String {
    let at = UNIX_EPOCH + Duration::from_secs((at_ms / 1000).min(SECONDS_MAX));
    format!(
        "served from a rolled-back data directory until {}, so acknowledged writes may be lost",
        humantime::format_rfc3339_seconds(at)
    )
}
