//! Asks a proposer for a page of a query.

use std::time::{Duration, Instant};

use coterie_protocol::model::register::{
    Operation, Query, QueryPage, RegisterError, RegisterKey, Request,
};

use crate::ports::node::{DataPath, Trace};

/// A proposer stops early if writers wait. What it has loaded is final then, so the next attempt gets further.
/// With a snapshot, the reader goes on from the short page instead.
const ATTEMPTS_MAX: u32 = 3;

/// One page of a query. `None` if the answer is not a page.
pub(in crate::ports) async fn read(
    backend: &impl DataPath,
    (key, query): (&RegisterKey, &Query),
    trace: Trace,
    timeout: Duration,
) -> Result<Option<QueryPage>, RegisterError> {
    let began = Instant::now();
    let mut attempts = 0;
    loop {
        let request = Request::new(key.clone(), Operation::Query(Box::new(query.clone())));
        let left = timeout.saturating_sub(began.elapsed());
        let answer = backend.registers(vec![(request, trace)], left).await.pop().transpose()?;
        let page = answer.and_then(|it| QueryPage::decode(it.value).ok());
        let is_hurried = page
            .as_ref()
            .and_then(|it| it.instant)
            .is_some_and(|it| it.is_hurried && it.snapshot.is_none());
        attempts += 1;
        if !is_hurried || attempts == ATTEMPTS_MAX || began.elapsed() > timeout / 2 {
            return Ok(page);
        }
    }
}
