//! Deadlines on this node's monotonic clock.
//!
//! A gRPC timeout counts from a request's arrival, so a delayed request can start long after its client
//! has given up. A client prevents that without synchronised clocks: it reads this node's clock from a
//! health check, and sends a deadline on that clock. Both have the form `CLOCK:MILLISECONDS`.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Code, Status};

use crate::ports::error::not_begun;
use crate::proto::DEADLINE;

static CLOCK: LazyLock<Clock> = LazyLock::new(|| Clock {
    name: format!("{:016x}", rand::random::<u64>()),
    origin: Instant::now(),
});

struct Clock {
    /// Differs between processes.
    name: String,
    origin: Instant,
}

/// The current time, for a response's metadata.
pub(crate) fn reading() -> AsciiMetadataValue {
    let text = format!("{}:{}", CLOCK.name, CLOCK.origin.elapsed().as_millis());
    text.try_into().expect("digits and a colon are valid metadata")
}

/// Shortens `timeout` to the request's deadline, or refuses a request that has missed it.
///
/// A deadline on another clock is ignored, because a proxy may send each request to another node.
pub(crate) fn limit(timeout: Duration, metadata: &MetadataMap) -> Result<Duration, Status> {
    let Some(deadline) = deadline(metadata) else { return Ok(timeout) };
    let left = deadline.saturating_sub(CLOCK.origin.elapsed());
    if left.is_zero() {
        let message = "the request arrived after its deadline; it was not started";
        return Err(not_begun("OUT_OF_TIME", Code::DeadlineExceeded, message));
    }
    Ok(timeout.min(left))
}

fn deadline(metadata: &MetadataMap) -> Option<Duration> {
    let (name, millis) = metadata.get(DEADLINE)?.to_str().ok()?.split_once(':')?;
    millis.parse().ok().filter(|_| name == CLOCK.name).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn limit_with(deadline: &str) -> Result<Duration, Code> {
        let mut metadata = MetadataMap::new();
        metadata.insert(DEADLINE, deadline.parse().unwrap());
        limit(HOUR, &metadata).map_err(|status| status.code())
    }

    #[test]
    fn only_a_deadline_on_this_clock_limits_a_request() {
        let reading = reading();
        let now = reading.to_str().unwrap();
        let (name, millis) = now.split_once(':').unwrap();
        let in_a_minute = millis.parse::<u64>().unwrap() + 60_000;
        assert_eq!(limit_with(now), Err(Code::DeadlineExceeded));
        assert!(limit_with(&format!("{name}:{in_a_minute}")).unwrap() <= Duration::from_secs(60));
        for other in [&format!("{name}:{}", u64::MAX), &format!("{name}:soon"), "other:0", "0"] {
            assert_eq!(limit_with(other), Ok(HOUR), "{other}");
        }
    }
}
