//! Carries a watch, or the wait for a lock, through outages.

use std::time::Duration;

use coterie_proto::identity::WRONG_CLUSTER;
use tokio::time::{Instant, sleep_until};

use super::handle::Registers;
use crate::call::within;
use crate::error::{Error, ErrorKind};

/// The longest pause after a failed call. It is random, so that waiters do not return together.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);

pub(super) struct Wait {
    pub(super) end: Instant,
    /// Whether a node has ever answered. Until then, a failure may mean a wrong address.
    pub(super) has_contact: bool,
}

impl Wait {
    pub(super) fn new(registers: &Registers, limit: Duration) -> Self {
        let has_contact = registers.client.shared.nodes.cluster.has_fingerprint();
        Self { end: within(limit), has_contact }
    }

    pub(super) fn is_over(&self) -> bool {
        Instant::now() >= self.end
    }

    /// Repeats an idempotent call until it succeeds, fails permanently, or the wait is over.
    pub(super) async fn retry<R, Called: Future<Output = Result<R, Error>>>(
        &mut self,
        call: impl Fn() -> Called,
    ) -> Result<R, Error> {
        let mut is_in_doubt = false;
        loop {
            let mut error = match call().await {
                Ok(response) => {
                    self.has_contact = true;
                    return Ok(response);
                }
                Err(error) => error,
            };
            is_in_doubt |= !error.outcome_is_known();
            // An error with a reason comes from a node. One without may come from a proxy or another server.
            self.has_contact |= error.is_an_answer() && !error.reason().is_empty();
            if self.has_contact && is_outage(&error) {
                let pause = PAUSE_MAX.mul_f64(rand::random_range(0.5..1.0));
                sleep_until(self.end.min(within(pause))).await;
                if !self.is_over() {
                    continue;
                }
            }
            error.note_attempts(error.attempts(), is_in_doubt);
            return Err(error.without_request_id());
        }
    }
}

fn is_outage(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Unreachable | ErrorKind::Unavailable | ErrorKind::Timeout => {
            !error.is_denial() && error.reason() != WRONG_CLUSTER
        }
        // A load balancer can report a lost node with any of these codes.
        ErrorKind::Internal => error.reason().is_empty(),
        ErrorKind::Invalid | ErrorKind::Refused | ErrorKind::Conflict => false,
    }
}
