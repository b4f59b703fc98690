//! Compares the replicas of one register. The state with the highest stamp is the newest.
//!
//! A *stamp* is a Paxos ballot in its high 32 bits, and a sequence number in the others. A replica's *promise* is the
//! lowest ballot that it accepts in the register's partition.

use coterie_proto::register_replica::Kind;
use coterie_proto::{InspectRegisterResponse, RegisterReplica};
use coterie_protocol::model::register;
use serde::Serialize;

/// What `coterie explain --register -o json` and the console show, except for the key.
#[derive(Debug, Serialize)]
pub struct Explanation {
    pub verdict: String,
    /// Whether all replicas responded, store the same state and are not being rebuilt.
    pub agree: bool,
    pub partition: u32,
    pub placement_number: u32,
    pub located_by: String,
    pub replicas: Vec<Replica>,
}

#[derive(Debug, Serialize)]
pub struct Replica {
    pub name: String,
    pub state: RegisterCopyState,
    /// Why it did not respond.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub because: String,
    pub rebuilding: bool,
    /// `None` if the replica did not respond, or its promise is corrupt.
    pub promise: Option<u32>,
    pub stored: Option<Stored>,
}

/// The names are those of an ordinary key's explanation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RegisterCopyState {
    Current,
    /// No replica that responded has a record.
    Nothing,
    Stale,
    /// It has the newest stamp, and other bytes than another replica with that stamp.
    Differs,
    Damaged,
    Unknown,
}

/// An intact record.
#[derive(Debug, Serialize)]
pub struct Stored {
    /// `value`, `tombstone` or `expired`.
    pub kind: &'static str,
    /// `string`, `hash`, `set`, `list`, `zset` or `unknown`. A tombstone has none.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub type_name: Option<&'static str>,
    /// A string, because versions exceed the integers that JSON readers keep exact.
    pub version: String,
    /// The ballot and the sequence number, such as `7.2`.
    pub stamp: String,
    pub value_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

impl Explanation {
    pub fn of(found: &InspectRegisterResponse) -> Self {
        let judged = |replica| Replica::of(replica, &found.replicas);
        let replicas: Vec<Replica> = found.replicas.iter().map(judged).collect();
        let troubles: Vec<String> = replicas.iter().flat_map(Replica::troubles).collect();
        let agree = troubles.is_empty();
        Self {
            verdict: if agree { agreement(&replicas) } else { troubles.join("; ") },
            agree,
            partition: found.partition,
            placement_number: found.placement_number,
            located_by: found.name.clone(),
            replicas,
        }
    }

    /// Whether all replicas responded, and none has a record.
    pub fn is_absent(&self) -> bool {
        self.agree
            && self.replicas.iter().all(|replica| replica.state == RegisterCopyState::Nothing)
    }
}

impl Replica {
    fn of(own: &RegisterReplica, all: &[RegisterReplica]) -> Self {
        // Replicas free an expired value at different times.
        let is_freed = |it: &RegisterReplica| it.kind() == Kind::Expired && it.value_bytes == 0;
        let differs = |other: &RegisterReplica| {
            other.stamp == own.stamp && is_freed(other) == is_freed(own) && other.hash != own.hash
        };
        let state = match own.kind() {
            Kind::Unspecified => RegisterCopyState::Unknown,
            Kind::Corrupt => RegisterCopyState::Damaged,
            _ if all.iter().any(|other| other.stamp > own.stamp) => RegisterCopyState::Stale,
            Kind::Absent => RegisterCopyState::Nothing,
            _ if all.iter().any(differs) => RegisterCopyState::Differs,
            Kind::Value | Kind::Tombstone | Kind::Expired => RegisterCopyState::Current,
        };
        let kind = match own.kind() {
            Kind::Value => Some("value"),
            Kind::Tombstone => Some("tombstone"),
            Kind::Expired => Some("expired"),
            Kind::Unspecified | Kind::Absent | Kind::Corrupt => None,
        };
        let type_name =
            register::Kind::from_wire(own.r#type).map_or("unknown", register::Kind::name);
        let stored = kind.map(|kind| Stored {
            kind,
            type_name: (own.kind() != Kind::Tombstone).then_some(type_name),
            version: own.version.to_string(),
            stamp: format!("{}.{}", own.stamp >> 32, own.stamp & u64::from(u32::MAX)),
            value_bytes: own.value_bytes,
            expires_ms: (own.expires_ms != 0).then_some(own.expires_ms),
        });
        let (name, because) = (own.name.clone(), own.error.clone());
        Self { name, state, because, rebuilding: own.rebuilding, promise: own.promise, stored }
    }

    fn troubles(&self) -> impl Iterator<Item = String> {
        let of_state = match self.state {
            RegisterCopyState::Current | RegisterCopyState::Nothing => None,
            RegisterCopyState::Stale => Some(" is stale"),
            RegisterCopyState::Differs => Some(" stores different data for the same stamp"),
            RegisterCopyState::Damaged => Some("'s copy is corrupt"),
            RegisterCopyState::Unknown => Some(" did not respond"),
        };
        let lacks_promise = self.promise.is_none() && self.state != RegisterCopyState::Unknown;
        let troubles = [
            of_state,
            lacks_promise.then_some("'s promise is corrupt"),
            self.rebuilding.then_some(" is being rebuilt"),
        ];
        troubles.into_iter().flatten().map(|trouble| format!("{}{trouble}", self.name))
    }
}

fn agreement(replicas: &[Replica]) -> String {
    let who = match replicas.len() {
        1 => "the only replica has".to_owned(),
        number => format!("all {number} replicas agree: they have"),
    };
    match replicas.first().and_then(|replica| replica.stored.as_ref()) {
        None => format!("{who} no record of the register"),
        Some(Stored { kind: "tombstone", .. }) => {
            format!("{who} a tombstone, so the register does not exist")
        }
        Some(Stored { kind: "expired", version, .. }) => {
            format!("{who} version {version}, which has expired")
        }
        Some(Stored { type_name: Some(name @ ("hash" | "set" | "list")), version, .. }) => {
            format!("{who} version {version}, a {name}")
        }
        Some(Stored { version, .. }) => format!("{who} version {version}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(kind: Kind, stamp: u64) -> RegisterReplica {
        let (kind, hash, promise) = (kind.into(), stamp.to_string(), Some(1));
        RegisterReplica { kind, stamp, version: stamp, hash, promise, ..Default::default() }
    }

    fn explained<const N: usize>(replicas: [RegisterReplica; N]) -> Explanation {
        let named = |(replica, name): (RegisterReplica, char)| RegisterReplica {
            name: name.to_string(),
            ..replica
        };
        let replicas = replicas.into_iter().zip('a'..).map(named).collect();
        Explanation::of(&InspectRegisterResponse { replicas, ..Default::default() })
    }

    #[test]
    fn only_intact_copies_with_the_highest_stamp_agree() {
        let (value, absent) = (|stamp| copy(Kind::Value, stamp), || copy(Kind::Absent, 0));
        assert_eq!(
            explained([value(7), value(7)]).verdict,
            "all 2 replicas agree: they have version 7"
        );
        let unfreed =
            RegisterReplica { value_bytes: 99, hash: "other".into(), ..copy(Kind::Expired, 7) };
        assert!(explained([copy(Kind::Expired, 7), unfreed]).agree);
        assert!(explained([absent(), absent()]).is_absent());
        assert!(!explained([copy(Kind::Tombstone, 7)]).is_absent());
        for (other, verdict) in [
            (absent(), "b is stale"),
            (copy(Kind::Tombstone, 1 << 32), "a is stale"),
            (copy(Kind::Corrupt, 0), "b's copy is corrupt"),
            (RegisterReplica::default(), "b did not respond"),
            (RegisterReplica { promise: None, ..value(7) }, "b's promise is corrupt"),
            (RegisterReplica { rebuilding: true, ..value(7) }, "b is being rebuilt"),
            (RegisterReplica { hash: "other".into(), ..value(7) }, "b stores different data"),
        ] {
            let found = explained([value(7), other]);
            assert!(!found.agree && found.verdict.contains(verdict), "{found:?}");
        }
        assert!(!explained([absent(), RegisterReplica::default()]).is_absent());
    }
}
