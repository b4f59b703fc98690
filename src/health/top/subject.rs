//! What a client's request is about. It is cheap to note, because few requests turn out slow.

use bytes::Bytes;
use coterie_base::{KEY_BYTES_MAX, register_item};
use coterie_proto::TopKey;
use coterie_proto::request_details::Scope;
use coterie_proto::top_key::Kind;

use super::keys;

/// A batch is about its first key. Numbers are databases.
#[derive(Clone, Debug)]
pub enum Subject {
    None,
    Key(Bytes),
    Group(Bytes),
    Register(u32, Bytes),
    RegisterItem { group: Bytes, sort: Bytes },
    KeyPrefix(Bytes),
    RegisterPrefix(u32, Bytes),
    Pattern(u32, Bytes),
    Channel(Bytes),
}

impl Subject {
    /// Roles are checked against the name, so a prefix or a pattern is as hidden as its keys are.
    pub(super) fn describe(&self) -> (TopKey, Scope) {
        // A copy, because the name may be a slice of a large buffer.
        let named = |kind, name: &[u8], database| {
            let name = &name[..name.len().min(KEY_BYTES_MAX)];
            TopKey::new(kind, Bytes::copy_from_slice(name), database)
        };
        match self {
            // `TopKey` has no kind for a request without a key, a pattern or a channel. The scope tells them apart.
            Self::None => (named(Kind::Register, b"", 0), Scope::None),
            Self::Key(key) => {
                (keys::of_stored(false, &key[..key.len().min(KEY_BYTES_MAX)]), Scope::Key)
            }
            Self::Group(group) => (named(Kind::Group, group, 0), Scope::Key),
            Self::Register(database, name) => (named(Kind::Register, name, *database), Scope::Key),
            Self::RegisterItem { group, sort } => {
                let name = register_item::encode(group, sort).unwrap_or_default();
                (named(Kind::Register, &name, 0), Scope::Key)
            }
            Self::KeyPrefix(prefix) => (named(Kind::Key, prefix, 0), Scope::Prefix),
            Self::RegisterPrefix(database, prefix) => {
                (named(Kind::Register, prefix, *database), Scope::Prefix)
            }
            Self::Pattern(database, pattern) => {
                (named(Kind::Register, pattern, *database), Scope::Pattern)
            }
            Self::Channel(channel) => (named(Kind::Register, channel, 0), Scope::Channel),
        }
    }
}
