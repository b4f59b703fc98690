//! The limits and timeouts of the gRPC services.

use std::time::Duration;

use crate::config::Config;
use crate::config::budget::Budget;

/// A scan ends if its client reads nothing for this long, because it holds memory and one of the few scan permits. The
/// client can resume from its last page token.
const SCAN_PATIENCE: Duration = Duration::from_secs(60);
/// What a request holds beside a value: a key, a context, and room.
const REQUEST_BYTES_BESIDE: usize = 1 << 20;

/// The least limit on the bytes of a batch of writes.
const BATCH_BYTES: usize = 4 << 20;

/// The bytes of keys, values and contexts that a batch of writes may have: two of the largest
/// values fit.
pub(super) fn batch_bytes_max(value_bytes_max: usize) -> usize {
    BATCH_BYTES.max(2 * value_bytes_max)
}

/// The largest request on keys or registers.
pub(crate) fn request_bytes_max(value_bytes_max: usize) -> usize {
    batch_bytes_max(value_bytes_max) + REQUEST_BYTES_BESIDE
}

/// What the services need of the configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The largest value that may be written, in bytes.
    pub value_bytes_max: usize,
    /// The longest that a request may take, and how long it takes if the client does not say.
    pub request_timeout: Duration,
    /// Requests under way at a time, over all connections; a large write counts as several.
    pub in_flight_max: usize,
    /// How long a scan waits for a client that reads nothing.
    pub scan_patience: Duration,
    /// Connections at a time.
    pub connections_max: usize,
    /// Which part of the requests is traced if the caller has not decided, 0 to 1.
    pub sample_ratio: f64,
    /// A request that takes longer is traced all the same.
    pub slow_request: Duration,
    /// How long calls under way may take to end when the node stops.
    pub grace: Duration,
}

impl Settings {
    /// What the configuration says; limits that it does not have are fixed here.
    #[must_use]
    pub(crate) fn of(settings: &Config) -> Self {
        let telemetry = &settings.telemetry;
        Self {
            value_bytes_max: settings.limits.value_bytes,
            request_timeout: settings.timeouts.request,
            in_flight_max: settings.limits.in_flight,
            scan_patience: SCAN_PATIENCE,
            connections_max: Budget::of(settings).files.clients,
            sample_ratio: telemetry.sample_ratio,
            slow_request: telemetry.slow_request,
            grace: settings.timeouts.request + Duration::from_secs(1),
        }
    }

    /// The largest request that is read whole, so that a value or a batch that is somewhat too
    /// large is told what is wrong with it; what is larger still is refused unread.
    pub(super) fn request_bytes_max(&self) -> usize {
        request_bytes_max(self.value_bytes_max)
    }
}
