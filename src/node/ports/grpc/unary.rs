//! A short path for the most frequent calls: one small, uncompressed request and one response.
//!
//! The request is decoded from the connection's buffer, and the response is encoded into one of its
//! exact size. Any other request goes through tonic's codec, which also produces all protocol errors.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Response, header};
use bytes::{BufMut as _, Bytes};
use http_body::Frame;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};

use super::arriving::PREFIX_BYTES;
use super::unsent;

/// The body of a successful response.
enum Reply {
    Message(Bytes),
    Trailers,
    Ended,
}

pub(crate) fn decode<M: Message + Default>(message: Option<Bytes>) -> Option<M> {
    M::decode(message?).ok()
}

pub(crate) fn request<M>(head: Parts, message: M) -> tonic::Request<M> {
    let metadata = MetadataMap::from_headers(head.headers);
    tonic::Request::from_parts(metadata, head.extensions, message)
}

pub(crate) fn response(answer: Result<tonic::Response<impl Message>, Status>) -> Response<Body> {
    let (metadata, message, _) = match answer {
        Ok(response) => response.into_parts(),
        Err(status) => return status.into_http(),
    };
    let length = message.encoded_len();
    let mut framed = Vec::with_capacity(PREFIX_BYTES + length);
    framed.put_u8(0);
    framed.put_u32(u32::try_from(length).expect("a response is limited to far less"));
    message.encode_raw(&mut framed);
    let mut response = Response::new(Body::new(Reply::Message(unsent::message(framed))));
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

impl http_body::Body for Reply {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(match std::mem::replace(&mut *self, Self::Ended) {
            Self::Message(message) => {
                *self = Self::Trailers;
                Some(Ok(Frame::data(message)))
            }
            Self::Trailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
                Some(Ok(Frame::trailers(trailers)))
            }
            Self::Ended => None,
        })
    }
}
