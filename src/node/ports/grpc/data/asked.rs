//! How `coterie top` describes each request.

use bytes::Bytes;
use coterie_health::top::slow_log::Asked;
use coterie_health::top::subject::Subject;
use coterie_health::top::subject::Subject::{
    Group, Key, KeyPrefix, Register, RegisterItem, RegisterPrefix,
};
use coterie_proto as proto;

pub(crate) trait Described {
    /// `None` for a watch, which waits on purpose and so is never a slow request.
    fn asked(&self) -> Option<Asked>;
}

/// Each row has a request, its operation, its subject and its number of keys.
macro_rules! described {
    (|$it:ident| $($request:ident: $operation:literal, $subject:expr, $keys:expr;)+) => {$(
        impl Described for proto::$request {
            fn asked(&self) -> Option<Asked> {
                let $it = self;
                Some(Asked { operation: $operation, subject: $subject, batch_size: $keys })
            }
        }
    )+};
}

described! { |it|
    GetRequest: "get", Key(it.key.clone()), 1;
    SetRequest: "set", Key(it.key.clone()), 1;
    DeleteRequest: "delete", Key(it.key.clone()), 1;
    BatchGetRequest: "get", first_key(it.keys.first()), it.keys.len();
    BatchSetRequest: "set", first_key(it.entries.first().map(|it| &it.key)), it.entries.len();
    ScanRequest: "scan", KeyPrefix(it.prefix.clone()), 1;

    GetItemRequest: "get", Group(it.group.clone()), 1;
    SetItemRequest: "set", Group(it.group.clone()), 1;
    DeleteItemRequest: "delete", Group(it.group.clone()), 1;
    BatchGetItemsRequest: "get", Group(it.group.clone()), it.sorts.len();
    BatchSetItemsRequest: "set", Group(it.group.clone()), it.entries.len();
    QueryRequest: "query", Group(it.group.clone()), 1;
    CountRequest: "count", Group(it.group.clone()), 1;
    FindRequest: "find", Key(it.name.clone()), 1;
    DeleteRangeRequest: "delete range", Group(it.group.clone()), 1;

    RegisterGetRequest: "get", Register(0, it.key.clone()), 1;
    RegisterSetRequest: "set", Register(0, it.key.clone()), 1;
    RegisterDeleteRequest: "delete", Register(0, it.key.clone()), 1;
    RegisterIncrementRequest: "increment", Register(0, it.key.clone()), 1;
    RegisterExpireRequest: "expire", Register(0, it.key.clone()), 1;
    RegisterLoadRequest: "set", Register(it.database, it.key.clone()), 1;
    RegisterDumpRequest: "get", Register(it.database, it.key.clone()), 1;
    RegisterScanRequest: "scan", RegisterPrefix(it.database, it.prefix.clone()), 1;

    TransactRequest: "transact", item(&it.group, it.steps.first().map(|it| &it.sort)), it.steps.len();
    CommitRequest: "transact", item(&it.group, None), it.steps.len();
    RegisterGroupLoadRequest: "transact", it.registers.first().map_or(Subject::None, |it| Register(it.database, it.key.clone())), it.registers.len();
    RegisterQueryRequest: "query", item(&it.group, None), 1;
    RegisterCountRequest: "count", item(&it.group, None), 1;
}

impl Described for proto::RegisterWatchRequest {
    fn asked(&self) -> Option<Asked> {
        None
    }
}

fn first_key(key: Option<&Bytes>) -> Subject {
    key.cloned().map_or(Subject::None, Key)
}

fn item(group: &Bytes, sort: Option<&Bytes>) -> Subject {
    RegisterItem { group: group.clone(), sort: sort.cloned().unwrap_or_default() }
}
