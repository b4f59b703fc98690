//! Keeps a response charged until HTTP/2 has written or discarded it.

use axum::http::Response;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use tonic::body::Body;

use crate::ports::admission::memory::{Charge, ChargeStage, tab};

/// What a call takes besides its request and its response: its future, its headers and its stream.
pub(super) const CALL_BYTES: usize = 8 << 10;

/// The only message of the running call. It takes over the charge of the values that it was made from.
pub(super) fn message(data: Vec<u8>) -> Bytes {
    charged(tab::take(), ChargeStage::Unsent, data)
}

/// The same for a response that tonic encodes. A stream, which `goes_on`, keeps the call's charge until it
/// ends, and each message gets its own.
pub(super) fn response(response: Response<Body>, goes_on: bool) -> Response<Body> {
    let charge = tab::take();
    let (account, mut of_call) = (charge.account().clone(), Some(charge));
    let stage = if goes_on { ChargeStage::Streamed } else { ChargeStage::Unsent };
    let mut charge = move |data| {
        let own = of_call.take_if(|_| !goes_on);
        charged(own.unwrap_or_else(|| Charge::new(account.clone(), stage)), stage, data)
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&mut charge))))
}

fn charged(
    mut charge: Charge,
    stage: ChargeStage,
    data: impl AsRef<[u8]> + Send + 'static,
) -> Bytes {
    charge.resize(CALL_BYTES + data.as_ref().len());
    charge.until_sent(stage, data)
}
