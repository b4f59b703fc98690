//! A [`Conflict`] among the details of a gRPC status.

use bytes::Bytes;
use prost::Message;
use tonic::Status;

use super::Conflict;

const TYPE_URL: &str = "type.googleapis.com/coterie.v1.Conflict";

/// The last field of `google.rpc.Status`.
#[derive(Message)]
struct Details {
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// `google.protobuf.Any`.
#[derive(Message)]
struct Any {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

impl Conflict {
    /// Adds it to a status that already has details.
    #[doc(hidden)]
    pub fn attach_to(&self, status: &Status) -> Status {
        let any = Any { type_url: TYPE_URL.to_owned(), value: self.encode_to_vec().into() };
        // Concatenated messages merge, which appends to their repeated fields.
        let details = [status.details(), &Details { details: vec![any] }.encode_to_vec()].concat();
        Status::with_details(status.code(), status.message(), details.into())
    }

    /// The conflict that a Get has failed with, if it has.
    #[must_use]
    pub fn from_status(status: &Status) -> Option<Self> {
        let Details { details } = Details::decode(status.details()).ok()?;
        Self::decode(details.into_iter().find(|any| any.type_url == TYPE_URL)?.value).ok()
    }
}
