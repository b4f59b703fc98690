//! Reads a register of any type in its stored form, for tools such as `coterie import` that compare registers.

use std::time::{Duration, Instant};

use coterie_proto::{RegisterDumpResponse, RegisterState, RegisterType};
use coterie_protocol::model::register::{
    Form, Operation, Query, RegisterError, RegisterKey, Request,
};
use coterie_protocol::model::{Direction, just_after};
use tonic::Status;

use super::registers::state;
use crate::ports::error;
use crate::ports::node::{NodeApi, Trace};
use crate::ports::register_error::register_failed;
use crate::ports::scan::snapshot;

/// Tries a Get first, which serves only strings. A collection needs a query, which briefly holds up writers.
pub(super) async fn read(
    backend: &impl NodeApi,
    key: &RegisterKey,
    trace: Trace,
    timeout: Duration,
) -> Result<RegisterDumpResponse, Status> {
    // `is_restore` only lets the Get read a register that an unfinished restore has closed to other requests. The query
    // below needs no such flag, because `Form::Stored` is exempt from that check.
    let get = Request { is_restore: true, ..Request::new(key.clone(), Operation::Get) };
    let began = Instant::now();
    match backend.registers(vec![(get, trace)], timeout).await.pop() {
        Some(Ok(answer)) => {
            let r#type = RegisterType::String.into();
            return Ok(RegisterDumpResponse { state: Some(state(answer)), r#type });
        }
        Some(Err(RegisterError::WrongType)) => {}
        Some(Err(error)) => return Err(register_failed(error, backend)),
        None => return Err(error::defect("a request has no result")),
    }
    let start = key.stored().bytes().clone();
    let query = Query {
        end: Some(just_after(&start)),
        start,
        direction: Direction::Forward,
        limit: 1,
        keys_only: false,
        form: Form::Stored,
        hold: None,
    };
    let page =
        snapshot::read(backend, (key, &query), trace, timeout.saturating_sub(began.elapsed()))
            .await
            .map_err(|error| register_failed(error, backend))?
            .ok_or_else(|| error::defect("the result of a query is not a page"))?;
    // Without an item, it was deleted after the Get.
    Ok(page.items.into_iter().next().map_or_else(RegisterDumpResponse::default, |item| {
        let ttl_ms = item.ttl_ms.unwrap_or(0);
        let state = Some(RegisterState { version: item.version, value: item.value, ttl_ms });
        RegisterDumpResponse { state, r#type: item.kind.into() }
    }))
}
