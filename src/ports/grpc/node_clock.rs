//! Deadlines on a node's clock.
//!
//! A gRPC timeout counts from a request's arrival, so a delayed request can start long after its client
//! has given up. A client prevents that without synchronised clocks: it reads a node's monotonic clock from a
//! health check, and sends a deadline on that clock. Both have the form `CLOCK:MILLISECONDS`.
//!
//! `CLOCK` is `PROCESS_ORIGIN`, where the origin is the cluster time at which the clock showed zero. Any node can
//! therefore judge the deadline: a proxy may send the request to another one, and a paused virtual machine
//! stops the monotonic clock.
//!
//! Doubt about the time postpones a deadline, as it does an expiry: the origin follows from the latest time, and the
//! earliest time judges. A node without a confirmed time names no origin. Wrong clocks therefore refuse no request.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Code, Status};

use crate::base::types::Wall;
use crate::ports::error::not_begun;
use crate::ports::node::ClusterState;
use crate::proto::DEADLINE;

static CLOCK: LazyLock<Clock> = LazyLock::new(|| Clock {
    process: format!("{:016x}", rand::random::<u64>()),
    origin: Instant::now(),
});

struct Clock {
    process: String,
    origin: Instant,
}

/// The current time, for a response's metadata.
pub(crate) fn reading(latest: Option<Wall>) -> AsciiMetadataValue {
    let millis = CLOCK.origin.elapsed().as_millis();
    let origin = latest.map(|it| format!("_{}", u128::from(it.0).saturating_sub(millis)));
    let text = format!("{}{}:{millis}", CLOCK.process, origin.unwrap_or_default());
    text.try_into().expect("digits and punctuation are valid metadata")
}

/// Shortens `timeout` to the request's deadline, or refuses a request that has missed it.
pub(crate) fn limit(
    timeout: Duration,
    metadata: &MetadataMap,
    node: &impl ClusterState,
) -> Result<Duration, Status> {
    let deadline = metadata.get(DEADLINE).and_then(|it| it.to_str().ok());
    match deadline.and_then(|deadline| time_left(deadline, node.expiry_time())) {
        Some(Duration::ZERO) => {
            let message = "the request arrived after its deadline; it was not started";
            Err(not_begun("OUT_OF_TIME", Code::DeadlineExceeded, message))
        }
        left => Ok(left.map_or(timeout, |left| left.min(timeout))),
    }
}

/// `None` if it is malformed, or on another process's clock without an origin.
fn time_left(deadline: &str, earliest: Wall) -> Option<Duration> {
    let (clock, millis) = deadline.split_once(':')?;
    let (process, origin) = clock.split_once('_').unwrap_or((clock, ""));
    let millis = millis.parse::<u64>().ok()?;
    let by_cluster = origin.parse::<u64>().ok().map(|origin| {
        Duration::from_millis(origin.saturating_add(millis).saturating_sub(earliest.0))
    });
    let by_process = (process == CLOCK.process)
        .then(|| Duration::from_millis(millis).saturating_sub(CLOCK.origin.elapsed()));
    by_cluster.into_iter().chain(by_process).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Wall = Wall(1_800_000_000_000);
    const MINUTE: Duration = Duration::from_secs(60);

    /// The clock's name, and its time a minute after a reading.
    fn in_a_minute(latest: Option<Wall>) -> (String, u64) {
        let reading = reading(latest);
        let (name, millis) = reading.to_str().unwrap().split_once(':').unwrap();
        (name.to_owned(), millis.parse::<u64>().unwrap() + 60_000)
    }

    #[test]
    fn a_deadline_passes_on_another_node_and_during_a_pause() {
        let (name, millis) = in_a_minute(Some(NOW));
        let (own, other) = (format!("{name}:{millis}"), format!("other{name}:{millis}"));
        assert_eq!(time_left(&other, NOW), Some(MINUTE));
        assert!(time_left(&own, NOW).is_some_and(|left| !left.is_zero() && left <= MINUTE));
        for deadline in [own, other] {
            assert_eq!(time_left(&deadline, Wall(NOW.0 + 60_000)), Some(Duration::ZERO));
        }
    }

    #[test]
    fn a_cluster_time_that_steps_back_does_not_extend_a_deadline_on_this_clock() {
        let (name, millis) = in_a_minute(Some(NOW));
        assert_eq!(
            time_left(&format!("{name}:{}", millis - 60_000), Wall(0)),
            Some(Duration::ZERO)
        );
    }

    #[test]
    fn only_its_own_process_judges_a_reading_without_a_confirmed_time() {
        let (name, millis) = in_a_minute(None);
        let own = time_left(&format!("{name}:{millis}"), NOW);
        assert!(own.is_some_and(|left| !left.is_zero() && left <= MINUTE));
        assert_eq!(time_left(&format!("other{name}:{millis}"), NOW), None);
    }

    #[test]
    fn a_node_without_a_confirmed_time_refuses_no_reading_of_another() {
        let (name, millis) = in_a_minute(Some(NOW));
        assert!(time_left(&format!("other{name}:{millis}"), Wall(0)) > Some(MINUTE));
    }

    #[test]
    fn a_deadline_that_cannot_be_judged_is_ignored() {
        for deadline in ["a_1:soon", "a_b:0", "0123456789abcdef:0", "0"] {
            assert_eq!(time_left(deadline, NOW), None, "{deadline}");
        }
        assert!(time_left(&format!("a_{0}:{0}", u64::MAX), NOW) > Some(MINUTE));
    }
}
