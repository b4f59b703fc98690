//! Collects what each replica stores for a register, over the streams between nodes.

use coterie_base::{Key, NodeId, Wall};
use coterie_proto::register_replica::Kind;
use coterie_proto::{InspectRegisterResponse, RegisterReplica};
use coterie_protocol::model::register::{
    Ballot, Refusal, RegisterError, RegisterKey, RegisterState,
};
use coterie_protocol::model::{Content, Record, Sibling};
use coterie_protocol::worker::inspect::StoredCopy;

use super::inspect;
use crate::server::health::collector::LocalNode;

/// Implements [`Administration::inspect_register`](crate::ports::node::Administration::inspect_register).
pub(crate) async fn collect(
    node: &impl LocalNode,
    key: RegisterKey,
) -> Result<InspectRegisterResponse, RegisterError> {
    let view = node.view().ok_or(RegisterError::NotStarted(Refusal::NotBootstrapped))?;
    let (partition, members) = (key.partition(view.partitions()), node.status().members);
    let (mut names, mut calls) = (Vec::new(), Vec::new());
    for version in view.live().iter().rev() {
        for &replica in version.replicas(partition) {
            let name = version.member_name(replica).as_str();
            if !names.contains(&name) {
                names.push(name);
                let id = members.iter().find(|it| it.name == name && it.home && it.reachable);
                let id = id.and_then(|member| member.node_id.parse().ok());
                let id = if name == view.name.as_str() { Some(node.id()) } else { id };
                calls.push(ask(node, name, id, &key));
            }
        }
    }
    Ok(InspectRegisterResponse {
        replicas: futures_util::future::join_all(calls).await,
        name: view.name.to_string(),
        partition: partition.ordinary().0.into(),
        placement_number: view.newest().tag().number,
    })
}

/// What this node stores for the register with this stored key. The result does not name the node.
pub(crate) async fn own(node: &impl LocalNode, stored: &[u8]) -> Result<RegisterReplica, String> {
    let key = Key::new(stored.to_vec()).ok().and_then(RegisterKey::from_stored);
    let key = key.ok_or("the key is not valid")?;
    let view = node.view().ok_or("it has not joined the cluster")?;
    let partition = key.partition(view.partitions());
    let read = |key| inspect::key_in(node.store(), view.clone(), partition, key);
    let unreadable = |_| "it cannot read its storage".to_owned();
    let register = read(key.stored().clone()).await.map_err(unreadable)?;
    let promise = read(RegisterKey::promise()).await.map_err(unreadable)?;
    Ok(RegisterReplica {
        rebuilding: register.rebuilding || promise.rebuilding,
        promise: match promise.own {
            StoredCopy::Absent => Some(0),
            StoredCopy::Damaged => None,
            StoredCopy::Whole(_, record) => Some(Ballot::of(RegisterState::of(&record).stamp).0),
        },
        ..described(&register.own, node.expiry_time())
    })
}

async fn ask(
    node: &impl LocalNode,
    name: &str,
    id: Option<NodeId>,
    key: &RegisterKey,
) -> RegisterReplica {
    let stored = key.stored().bytes();
    let answer = match id {
        Some(id) if id == node.id() => own(node, stored).await,
        Some(id) => node.collector().calls.call_register(node.outlet(), id, stored.clone()).await,
        None => Err("it is not connected".to_owned()),
    };
    let replica = answer.unwrap_or_else(|error| RegisterReplica { error, ..Default::default() });
    RegisterReplica { name: name.to_owned(), ..replica }
}

fn described(copy: &StoredCopy, now: Wall) -> RegisterReplica {
    let of_kind = |kind: Kind| RegisterReplica { kind: kind.into(), ..Default::default() };
    let (sealed, record) = match copy {
        StoredCopy::Absent => return of_kind(Kind::Absent),
        StoredCopy::Damaged => return of_kind(Kind::Corrupt),
        StoredCopy::Whole(sealed, record) => (sealed, record),
    };
    let state = state_with_header(record);
    let expiry = state.value.as_ref().and_then(|value| value.expiry);
    let kind = match &state.value {
        None => Kind::Tombstone,
        Some(_) if record.has_freed() || expiry.is_some_and(|expiry| expiry <= now) => {
            Kind::Expired
        }
        Some(_) => Kind::Value,
    };
    RegisterReplica {
        stamp: state.stamp.0,
        version: state.version(),
        value_bytes: state.value.as_ref().map_or(0, |value| value.bytes.len() as u64),
        expires_ms: expiry.map_or(0, |expiry| expiry.0),
        r#type: state.value.as_ref().map_or(0, |value| value.kind.into()),
        hash: sealed.hash().to_string(),
        ..of_kind(kind)
    }
}

/// Like [`RegisterState::of`], but a freed value is empty, so that its version, type and expiry show.
fn state_with_header(record: &Record) -> RegisterState {
    let ([freed], true) = (record.siblings(), record.has_freed()) else {
        return RegisterState::of(record);
    };
    let empty = Sibling { content: Content::Value(bytes::Bytes::new()), ..*freed };
    RegisterState::of(&Record::from_parts(record.seen().clone(), vec![empty]).unwrap_or_default())
}
