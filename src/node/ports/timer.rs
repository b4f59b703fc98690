//! Times a gRPC call for `coterie top`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coterie_base::metrics::RequestResult;
use coterie_health::top::origin::Origin;
use coterie_health::top::slow_log::{Asked, OK, SlowLog, client_details};
use tonic::Status;

use super::admission::access::Grant;
use super::error;

/// Records its call when it is dropped, if that was slow. The default records nothing.
#[derive(Default)]
pub(crate) struct Timer(Option<Running>);

struct Running {
    log: Arc<SlowLog>,
    origin: Origin,
    grant: Grant,
    asked: Asked,
    began: Instant,
    timeout: Duration,
    /// The worst so far. Without one, the client has given up.
    result: Option<RequestResult>,
}

impl Timer {
    /// Must be called on the task of the call.
    pub(crate) fn start(
        log: &Arc<SlowLog>,
        asked: Asked,
        grant: &Grant,
        timeout: Duration,
    ) -> Self {
        Self(Origin::current().map(|origin| Running {
            log: log.clone(),
            origin,
            grant: grant.clone(),
            asked,
            began: Instant::now(),
            timeout,
            result: None,
        }))
    }

    /// Notes how the call, or a part of it, has ended.
    pub(crate) fn note(&mut self, failure: Option<&Status>) {
        if let Some(running) = &mut self.0 {
            let result = failure.map_or(RequestResult::Ok, |it| error::result_of_code(it.code()));
            running.result = running.result.max(Some(result));
        }
    }

    /// Waits for the client. That time does not count, even if the call ends during it.
    pub(crate) async fn excluding<T>(&mut self, wait: impl Future<Output = T>) -> T {
        let _pause = Pause { timer: self, since: Instant::now() };
        wait.await
    }
}

struct Pause<'a> {
    timer: &'a mut Timer,
    since: Instant,
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        if let Some(running) = &mut self.timer.0 {
            running.began += self.since.elapsed();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        if self.log.is_slow(took, self.timeout) {
            let outcome = outcome(self.result.unwrap_or(RequestResult::Cancelled));
            let client = || client_details(self.origin.client, self.grant.user(), [b"", b""]);
            self.log.record(self.origin, &self.asked, took, outcome, client);
        }
    }
}

/// How `top` names the result of a slow request.
pub(crate) fn outcome(result: RequestResult) -> &'static str {
    match result {
        RequestResult::Ok => OK,
        RequestResult::Cancelled | RequestResult::Unavailable => "timeout",
        RequestResult::Overloaded => "overloaded",
        RequestResult::ClientError | RequestResult::Internal => "error",
    }
}

#[cfg(test)]
mod tests {
    use coterie_health::top::subject::Subject;

    use super::*;

    /// The outcomes that are recorded for a call with this timeout.
    async fn recorded(timeout: Duration, call: impl AsyncFnOnce(&mut Timer)) -> Vec<String> {
        let log = Arc::<SlowLog>::default();
        log.set_distance(60_000_000);
        let timed = async {
            let asked = Asked { operation: "scan", subject: Subject::None, batch_size: 1 };
            call(&mut Timer::start(&log, asked, &Grant::default(), timeout)).await;
        };
        Origin::new(([127, 0, 0, 1], 4711).into()).scope(timed).await;
        log.recent(Instant::now(), "").0.into_iter().map(|it| it.request.outcome).collect()
    }

    #[tokio::test]
    async fn the_worst_part_decides_the_outcome_and_an_abandoned_call_has_timed_out() {
        assert_eq!(recorded(Duration::ZERO, async |_| ()).await, ["timeout"]);
        assert_eq!(recorded(Duration::ZERO, async |it| it.note(None)).await, ["ok"]);
        let batch = async |timer: &mut Timer| {
            timer.note(Some(&Status::resource_exhausted("")));
            timer.note(None);
        };
        assert_eq!(recorded(Duration::ZERO, batch).await, ["overloaded"]);
    }

    #[tokio::test]
    async fn a_slow_reader_does_not_make_a_scan_slow() {
        let timeout = Duration::from_millis(500);
        let given_up = async |timer: &mut Timer| {
            let unread = timer.excluding(std::future::pending::<()>());
            tokio::time::timeout(timeout, unread).await.unwrap_err();
        };
        assert_eq!(recorded(timeout, given_up).await, [""; 0]);
    }
}
