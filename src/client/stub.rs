//! The generated clients that retried calls can use.

use std::collections::HashMap;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::connection::Connection;
use super::transport::ANSWER_BYTES_MAX;
use crate::proto::ERROR_DOMAIN;
use crate::proto::groups_client::GroupsClient;
use crate::proto::kv_client::KvClient;
use crate::proto::lookups_client::LookupsClient;

pub(super) trait RpcClient: Send {
    fn on(connection: Connection) -> Self;

    /// Adds what the client knows about an error of this service.
    fn interpret(status: Status) -> Status {
        status
    }
}

impl RpcClient for KvClient<Connection> {
    fn on(connection: Connection) -> Self {
        Self::new(connection).max_decoding_message_size(ANSWER_BYTES_MAX)
    }
}

impl RpcClient for LookupsClient<Connection> {
    fn on(connection: Connection) -> Self {
        Self::new(connection)
    }
}

impl RpcClient for GroupsClient<Connection> {
    fn on(connection: Connection) -> Self {
        Self::new(connection).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Makes a call go on to another node if this one has not been upgraded yet.
    fn interpret(status: Status) -> Status {
        if status.code() != Code::Unimplemented {
            return status;
        }
        let verdict = [("outcome", "known"), ("retry", "safe")];
        let verdict = HashMap::from(verdict.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let details = ErrorDetails::with_error_info("UPGRADE_REQUIRED", ERROR_DOMAIN, verdict);
        let message = "this node runs an older build, which has no groups; upgrade it";
        Status::with_error_details(Code::Unavailable, message, details)
    }
}
