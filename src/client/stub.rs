//! The generated clients that retried calls can use.

use coterie_proto::groups_client::GroupsClient;
use coterie_proto::kv_client::KvClient;
use coterie_proto::lookups_client::LookupsClient;

use super::connection::Connection;
use super::transport::ANSWER_BYTES_MAX;

pub(super) trait RpcClient: Send {
    fn on(connection: Connection) -> Self;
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
}
