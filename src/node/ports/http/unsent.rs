//! Keeps a response charged to the pool until it has been written.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http_body_util::{BodyExt as _, Collected};

use super::guard;
use super::unavailable::unavailable;
use crate::ports::admission::memory::{Charge, ChargeStage, Need, Pool};

/// Every response is one piece. It is charged once it exists, because its size is not known before.
pub(super) async fn charge(
    State(pool): State<Arc<Pool>>,
    request: Request,
    next: Next,
) -> Response {
    let account = guard::usage(&request).map(|usage| usage.account.clone());
    let response = next.run(request).await;
    let Some(account) = account else { return response };
    let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
    let mut charge = Charge::new(account, ChargeStage::Unsent);
    if !charge.try_resize(bytes, Need::Monitoring) {
        pool.note_refusal();
        return unavailable("the node has no memory for this response; try again\n");
    }
    let (head, body) = response.into_parts();
    let data = body.collect().await.map_or_default(Collected::to_bytes);
    Response::from_parts(head, Body::from(charge.until_sent(ChargeStage::Unsent, data)))
}
