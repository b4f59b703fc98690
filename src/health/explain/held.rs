//! What a disk holds of a key, as its node has told it.

use bytes::Bytes;
use coterie_base::{Actor, Dot, Stamp, Wall};
use coterie_proto::stored_copy::State;
use coterie_proto::stored_sibling::Kind;
use coterie_proto::{InspectResponse, StoredCopy, StoredSibling};
use coterie_protocol::model::{Content, Record, Sibling, VersionVector};
use serde::{Serialize, Serializer};

/// A record without the bytes of its values: enough to merge and to compare as replicas do.
pub type Writes = Record;

/// A node's answer, and the positions of the siblings in its own copy that reads skip.
pub type Inspected = (InspectResponse, Vec<usize>);

/// What is stored in one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Held {
    /// Nothing.
    Nothing,
    /// Bytes that do not pass their checksum.
    Damaged,
    /// A record.
    Record(Box<HeldRecord>),
}

/// A record that passed its checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldRecord {
    /// Its version vector and its siblings.
    pub writes: Writes,
    /// The hash of its stored bytes.
    pub hash: String,
    /// As the node described its siblings, in the order of `writes`.
    pub siblings: Vec<Described>,
    /// Whether a read of it alone would report a conflict. It is known only of a node's own copy.
    pub in_conflict: bool,
}

/// A sibling, described.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Described {
    /// The write's name.
    #[serde(serialize_with = "serialize_dot")]
    pub dot: Dot,
    /// `value`, `tombstone` or `expired`.
    pub kind: &'static str,
    /// Whether it is a live value that reads skip, because a later write replaced it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// The value's size.
    pub value_bytes: u64,
    /// When it was written, by its coordinator's clock.
    pub written_ms: u64,
    /// When it expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// The client's name for the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
}

/// A node's own copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    /// What is stored.
    pub held: Held,
    /// Whether it was damaged and has not been merged from all other replicas since.
    pub rebuilding: bool,
}

impl Held {
    /// Its version vector and its siblings, if it is a record.
    #[must_use]
    pub fn writes(&self) -> Option<&Writes> {
        match self {
            Self::Record(record) => Some(&record.writes),
            Self::Nothing | Self::Damaged => None,
        }
    }

    /// Reads what a node has told of one place.
    ///
    /// # Errors
    /// The reason, if the response is incomplete, invalid or in an unknown format.
    pub fn of(copy: Option<&StoredCopy>) -> Result<Self, String> {
        let copy = copy.ok_or("its response does not include a copy")?;
        match copy.state() {
            State::Absent => Ok(Self::Nothing),
            State::Damaged => Ok(Self::Damaged),
            State::Record => Ok(Self::Record(Box::new(HeldRecord::of(copy)?))),
            State::Unspecified => {
                Err("its response is in a format that this version does not support".into())
            }
        }
    }
}

impl Holding {
    /// Reads what a node has told of its own copy.
    ///
    /// # Errors
    /// The reason, if the response is incomplete, invalid or in an unknown format.
    pub fn of((answer, hidden): &Inspected) -> Result<Self, String> {
        let mut held = Held::of(answer.own.as_ref())?;
        if let Held::Record(record) = &mut held {
            record.in_conflict = answer.in_conflict;
            for (at, sibling) in record.siblings.iter_mut().enumerate() {
                sibling.hidden = hidden.contains(&at);
            }
        }
        Ok(Self { held, rebuilding: answer.rebuilding })
    }
}

impl HeldRecord {
    fn of(copy: &StoredCopy) -> Result<Self, String> {
        let mut seen = VersionVector::default();
        for entry in &copy.seen {
            seen.add(Dot::new(Actor(entry.actor), Stamp(entry.stamp)));
        }
        let siblings = copy.siblings.iter().map(skeleton).collect();
        let writes = Record::from_parts(seen, siblings);
        let writes =
            writes.map_err(|error| format!("its response is not a valid record: {error}"))?;
        let siblings = copy.siblings.iter().map(Described::of).collect();
        Ok(Self { writes, hash: copy.hash.clone(), siblings, in_conflict: false })
    }
}

fn serialize_dot<S: Serializer>(dot: &Dot, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{dot:?}"))
}

fn skeleton(told: &StoredSibling) -> Sibling {
    let content = match told.kind() {
        Kind::Tombstone => Content::Tombstone,
        Kind::Value | Kind::Expired | Kind::Unspecified => Content::Value(Bytes::new()),
    };
    let expiry = (told.expires_ms != 0).then_some(Wall(told.expires_ms));
    Sibling { dot: Dot::new(Actor(told.actor), Stamp(told.stamp)), content, expiry, request: None }
}

impl Described {
    fn of(told: &StoredSibling) -> Self {
        let request_id = <[u8; 16]>::try_from(&told.request_id[..]).ok();
        Self {
            dot: Dot::new(Actor(told.actor), Stamp(told.stamp)),
            kind: match told.kind() {
                Kind::Value => "value",
                Kind::Tombstone => "tombstone",
                Kind::Expired => "expired",
                Kind::Unspecified => "unknown",
            },
            hidden: false,
            value_bytes: told.value_bytes,
            written_ms: told.written_ms,
            expires_ms: (told.expires_ms != 0).then_some(told.expires_ms),
            request_id: request_id.map(|id| format!("{:032x}", u128::from_be_bytes(id))),
        }
    }
}
