//! Translates a deadline to a node's monotonic clock, so that the node refuses a delayed request.

use tokio::time::Instant;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::base::clock_rate::least_elapsed;
use crate::proto::CLOCK;

/// A reading of a node's clock.
#[derive(Clone, Debug)]
pub(super) struct NodeClock {
    name: String,
    millis: u64,
    /// The node read its clock before this.
    received: Instant,
}

impl NodeClock {
    /// The reading in a health check's response. A proxy sends none.
    pub(super) fn of(metadata: &MetadataMap, received: Instant) -> Option<Self> {
        let (name, millis) = metadata.get(CLOCK)?.to_str().ok()?.split_once(':')?;
        Some(Self { name: name.to_owned(), millis: millis.parse().ok()?, received })
    }

    /// A time that the node's clock has reached by `end`.
    pub(super) fn deadline(&self, end: Instant) -> AsciiMetadataValue {
        let passed = end.saturating_duration_since(self.received).as_millis();
        let passed = least_elapsed(u64::try_from(passed).unwrap_or(u64::MAX));
        let text = format!("{}:{}", self.name, self.millis.saturating_add(passed));
        text.try_into().expect("the name came from metadata")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_deadline_has_passed_on_a_slow_node_when_a_fast_client_gives_up() {
        let mut metadata = MetadataMap::new();
        metadata.insert(CLOCK, "a:500".parse().unwrap());
        let received = Instant::now();
        let clock = NodeClock::of(&metadata, received).unwrap();
        // In ten seconds, the client's clock advances by 11 and the node's by 9.
        assert_eq!(clock.deadline(received + Duration::from_secs(11)), "a:9300");
    }
}
