//! Where a task runs, and whether several keys can change atomically.

use std::fmt;

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_protocol::model::register::{
    Operation, Program, RegisterKey, Request, Transaction, TransactionBody,
};
use coterie_redis::{Error, ErrorKind};
use rustc_hash::FxHashSet;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    /// Scripts without a key run on this node.
    #[default]
    Node,
    Key(RegisterKey),
    /// The distinct keys of a transaction, of which the watched ones come first.
    Slot(Vec<RegisterKey>),
}

/// Why several keys cannot change atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    Slots,
    Keys,
    Bytes,
    /// The transaction has a command that runs alone, such as SCAN.
    Command,
}

/// The distinct keys that some commands name, in order. It stops growing at the first obstacle.
#[derive(Clone, Default)]
pub(super) struct KeySet {
    keys: Vec<RegisterKey>,
    /// The keys after the first.
    others: FxHashSet<RegisterKey>,
    obstacle: Option<Obstacle>,
}

impl Target {
    pub(super) fn keys(&self) -> &[RegisterKey] {
        match self {
            Self::Node => &[],
            Self::Key(key) => std::slice::from_ref(key),
            Self::Slot(keys) => keys,
        }
    }

    pub(super) fn only_key(&self) -> Option<&RegisterKey> {
        if let Self::Key(key) = self { Some(key) } else { None }
    }

    /// The request that runs a program on its keys. It must have some.
    pub(super) fn request(&self, program: Program) -> Request {
        if let Self::Key(key) = self {
            return Request::new(key.clone(), Operation::Run(program));
        }
        let transaction = Transaction::new(self.keys().to_vec(), TransactionBody::Program(program));
        Request::transact(transaction.expect("a key set has checked the keys"))
    }
}

impl KeySet {
    /// The names must not be too long.
    pub(super) fn of<'a>(database: u8, names: impl Iterator<Item = &'a Bytes>) -> Self {
        let mut set = Self::default();
        set.add_names(database, names);
        set
    }

    pub(super) fn add_names<'a>(&mut self, database: u8, names: impl Iterator<Item = &'a Bytes>) {
        for name in names {
            if self.obstacle.is_some() {
                return;
            }
            RegisterKey::in_database(database, name).into_iter().for_each(|key| self.add(key));
        }
    }

    pub(super) fn add(&mut self, key: RegisterKey) {
        let Some(first) = self.keys.first() else { return self.keys.push(key) };
        if self.obstacle.is_some() || *first == key || self.others.contains(&key) {
            return;
        }
        if first.database() != key.database() || first.own_slot() != key.own_slot() {
            self.obstacle = Some(Obstacle::Slots);
        } else if self.keys.len() == Transaction::KEYS_MAX {
            self.obstacle = Some(Obstacle::Keys);
        } else {
            self.others.insert(key.clone());
            self.keys.push(key);
        }
    }

    pub(super) fn check(&self) -> Result<(), Obstacle> {
        self.obstacle.map_or(Ok(()), Err)
    }

    /// Where the commands run atomically.
    pub(super) fn into_target(mut self) -> Result<Target, Obstacle> {
        self.check()?;
        Ok(match self.keys.len() {
            0 => Target::Node,
            1 => Target::Key(self.keys.remove(0)),
            _ => Target::Slot(self.keys),
        })
    }
}

impl Obstacle {
    /// The refusal of something that could run key by key. `what` is its subject.
    pub(super) fn not_atomic(self, what: &str) -> Error {
        self.refusal(format!(
            "{what} over several keys cannot be atomic in Coterie {self}; set \
             redis.allow_non_atomic = true on the server to run it key by key"
        ))
        .because(Reason::NonAtomic)
    }

    /// The refusal of something that must be atomic.
    pub(super) fn several_keys(self, what: &str) -> Error {
        self.refusal(format!("{what} over several keys is not supported {self}"))
            .because(Reason::SeveralKeys)
    }

    /// A refusal with Redis's code for this obstacle, if it has one.
    pub(super) fn refusal(self, why: String) -> Error {
        match self {
            Self::Slots => Error::new(ErrorKind::SeveralSlots, why),
            Self::Keys | Self::Bytes | Self::Command => Error::refusal(why),
        }
    }
}

/// Completes a sentence that says what is not possible.
impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slots => f.write_str("unless they share a hash tag, as in {user:1}:name"),
            Self::Keys => write!(f, "with more than {} keys", Transaction::KEYS_MAX),
            Self::Bytes => write!(f, "with more than {} bytes of values", Transaction::BYTES_MAX),
            Self::Command => f.write_str("with a command such as SCAN, KEYS or a flush"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_of_several_slots_are_refused_with_the_code_of_redis_cluster() {
        let error = Obstacle::Slots.several_keys("EVAL");
        assert!(error.text().starts_with("CROSSSLOT EVAL over several keys is not supported"));
        assert!(error.is_refusal());
        assert_eq!(error.reason(), Some(Reason::SeveralKeys));
        assert!(Obstacle::Slots.not_atomic("MSET").text().starts_with("CROSSSLOT MSET"));
        for obstacle in [Obstacle::Keys, Obstacle::Bytes, Obstacle::Command] {
            assert!(obstacle.several_keys("EVAL").text().starts_with("REFUSED "), "{obstacle:?}");
        }
    }
}
