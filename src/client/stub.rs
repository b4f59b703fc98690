//! The generated clients that retried calls can use.

use std::collections::HashMap;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::connection::Connection;
use super::transport::ANSWER_BYTES_MAX;
use crate::proto::ERROR_DOMAIN;
use crate::proto::groups_client::GroupsClient;
use crate::proto::kv_client::KvClient;

pub(super) trait Stub: Send {
    fn on(connection: Connection) -> Self;
}

impl Stub for KvClient<Connection> {
    fn on(connection: Connection) -> Self {
        Self::new(connection).max_decoding_message_size(ANSWER_BYTES_MAX)
    }
}

impl Stub for GroupsClient<Connection> {
    fn on(connection: Connection) -> Self {
        Self::new(connection).max_decoding_message_size(ANSWER_BYTES_MAX)
    }
}

/// Makes a call of the `Groups` service go on to another node if this one has not been upgraded yet.
pub(super) async fn try_another_if_older<T>(
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    call.await.map_err(|status| {
        if status.code() != Code::Unimplemented {
            return status;
        }
        let verdict = [("outcome", "known"), ("retry", "safe")];
        let verdict = HashMap::from(verdict.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let details = ErrorDetails::with_error_info("UPGRADE_REQUIRED", ERROR_DOMAIN, verdict);
        let message = "this node runs an older build, which has no groups; upgrade it";
        Status::with_error_details(Code::Unavailable, message, details)
    })
}
