//! What a slow request's row has beyond the `SlowRequest` message, which cannot grow.
//!
//! It travels in the metadata of the `Top` call. The names are cut, so that 30 rows take at most 9 KiB
//! of the 16 KiB that a client accepts.

use std::net::SocketAddr;

use prost::Message as _;
use tonic::Response;
use tonic::metadata::MetadataValue;

use crate::proto::{SLOW_DETAILS, SlowRequest, TopResponse};
use crate::text::printable;

const NAME_BYTES_MAX: usize = 48;

/// The answer of `top`.
pub(crate) struct Top {
    pub(crate) response: TopResponse,
    /// For each slow request. An older build sends none.
    pub(super) details: Vec<Details>,
}

/// Texts are empty if they are unknown.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Details {
    /// The client's address.
    #[prost(string, tag = "1")]
    pub(crate) client: String,
    #[prost(string, tag = "2")]
    pub(crate) client_name: String,
    #[prost(string, tag = "3")]
    pub(crate) library: String,
    #[prost(string, tag = "4")]
    pub(crate) user: String,
    /// The keys or commands of a batch, and otherwise at most 1.
    #[prost(uint64, tag = "5")]
    pub(crate) batch_size: u64,
    #[prost(enumeration = "Scope", tag = "6")]
    pub(crate) scope: i32,
}

/// What the name in a row is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Scope {
    Key = 0,
    Prefix = 1,
    Pattern = 2,
    Channel = 3,
    /// The request names nothing.
    None = 4,
}

#[derive(Clone, PartialEq, prost::Message)]
struct List {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<Details>,
}

impl Top {
    pub(crate) fn from_response(response: Response<TopResponse>) -> Self {
        let bytes = response.metadata().get_bin(SLOW_DETAILS).and_then(|it| it.to_bytes().ok());
        let list = bytes.and_then(|bytes| List::decode(bytes).ok()).unwrap_or_default();
        Self { response: response.into_inner(), details: list.rows }
    }

    pub(crate) fn into_response(self) -> Response<TopResponse> {
        let bytes = List { rows: self.details }.encode_to_vec();
        let mut response = Response::new(self.response);
        response.metadata_mut().insert_bin(SLOW_DETAILS, MetadataValue::from_bytes(&bytes));
        response
    }

    pub(crate) fn slow(&self) -> impl Iterator<Item = (&SlowRequest, Details)> {
        let details = self.details.iter().cloned().chain(std::iter::repeat(Details::default()));
        self.response.slow.iter().zip(details)
    }
}

impl Details {
    /// Clients choose their names, so only printable ASCII is kept.
    pub(crate) fn of_client(
        address: SocketAddr,
        user: Option<&str>,
        [name, library]: [&[u8]; 2],
    ) -> Self {
        Self {
            client: address.to_string(),
            client_name: printable(name, NAME_BYTES_MAX),
            library: printable(library, NAME_BYTES_MAX),
            user: printable(user.unwrap_or_default().as_bytes(), NAME_BYTES_MAX),
            ..Self::default()
        }
    }
}

impl Scope {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Prefix => "prefix",
            Self::Pattern => "pattern",
            Self::Channel => "channel",
            Self::None => "none",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::top::report::ROWS_MAX;

    fn top(details: Vec<Details>) -> Top {
        let slow = vec![SlowRequest::default(); ROWS_MAX];
        Top { response: TopResponse { slow, ..TopResponse::default() }, details }
    }

    #[test]
    fn the_longest_names_fit_the_metadata_and_arrive_as_plain_text() {
        let name = "\u{1b}[2J\u{202e}".repeat(200);
        let address = SocketAddr::from(([0xffff; 8], u16::MAX));
        let longest = Details::of_client(address, Some(&name), [name.as_bytes(); 2]);
        let response = top(vec![longest; ROWS_MAX]).into_response();
        let metadata = response.metadata().get_bin(SLOW_DETAILS).unwrap();
        assert!(metadata.as_encoded_bytes().len() < 9 << 10);
        let received = Top::from_response(response);
        assert_eq!(received.slow().last().unwrap().1.library, "?[2J???".repeat(7)[..48]);
    }

    #[test]
    fn an_older_build_has_rows_without_details() {
        let received = Top::from_response(Response::new(top(Vec::new()).response));
        assert_eq!(received.slow().filter(|it| it.1 == Details::default()).count(), ROWS_MAX);
    }
}
