//! One key while commands run on it.
//!
//! A collection is cut into pages when a command first needs its items, and joined once at the end. A
//! clone shares the pages.
//!
//! The time is a range while the members' clocks disagree: a TTL counts from its latest end, and a point in time has
//! passed once its earliest end has. The core may add a *margin* to an expiry for that skew.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::Wall;
use coterie_base::metrics::Reason;
use coterie_protocol::model::register::{Kind, Step, Time, Value};

use super::collection::{Collection, Edit};
use crate::reply::{Error, ErrorKind};

pub const WRONG_TYPE: Error =
    Error::of(ErrorKind::WrongType, "Operation against a key holding the wrong kind of value");

thread_local! {
    /// The collection that this thread's last program left, with its stored form. The programs of a
    /// batch run one after another, so only the first one decodes.
    static LAST: RefCell<Option<(Value, Arc<Collection>)>> = const { RefCell::new(None) };
}

#[derive(Clone, Debug)]
pub struct KeyEntry {
    /// Its bytes are empty once `collection` has changed.
    value: Option<Value>,
    collection: Option<Arc<Collection>>,
    size_max: usize,
    is_changed: bool,
    origin: ExpiryOrigin,
    time: Time,
}

/// Where an entry's expiry comes from. The core may postpone only a new TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpiryOrigin {
    /// No command of the program has set it.
    Stored,
    NewTtl,
    /// A command has given it as a point in time, or has moved it from another key.
    Fixed,
}

impl KeyEntry {
    pub fn new(value: Option<Value>, time: Time, size_max: usize) -> Self {
        let origin = ExpiryOrigin::Stored;
        Self { value, collection: None, size_max, is_changed: false, origin, time }
    }

    /// The stored size of the value.
    pub fn size(&self) -> usize {
        let stored = self.value.as_ref().map_or(0, |value| value.bytes.len());
        self.collection.as_deref().map_or(stored, Collection::size)
    }

    pub(crate) fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(crate) fn into_step(self) -> Step {
        let stored = if self.collection.is_some() { self.stored() } else { self.value };
        if self.collection.as_deref().is_some_and(Collection::is_worth_caching) {
            LAST.set(stored.clone().zip(self.collection));
        }
        match (self.is_changed, self.origin) {
            (false, _) => Step::Keep,
            (true, ExpiryOrigin::Stored | ExpiryOrigin::NewTtl) => Step::Store(stored),
            (true, ExpiryOrigin::Fixed) => Step::StoreUntil(stored),
        }
    }

    pub fn stored(&self) -> Option<Value> {
        let mut value = self.value.clone()?;
        if let Some(collection) = self.collection.as_ref().filter(|_| value.bytes.is_empty()) {
            value.bytes = collection.encode();
        }
        Some(value)
    }

    /// Replaces the type, the value and the expiry. `None` deletes the key.
    pub fn replace(&mut self, value: Option<Value>) {
        *self = Self {
            is_changed: true,
            origin: self.origin,
            ..Self::new(value, self.time, self.size_max)
        };
    }

    /// Decodes a collection, unless that has been done.
    pub fn decode(&mut self) -> Result<(), Error> {
        let kind = self.kind().filter(|kind| *kind != Kind::String);
        let (Some(value), Some(kind), None) = (&self.value, kind, &self.collection) else {
            return Ok(());
        };
        let is_same = |last: &Value| {
            let (a, b) = (&last.bytes[..], &value.bytes[..]);
            last.kind == value.kind && (std::ptr::eq(a, b) || a == b)
        };
        self.collection =
            Some(match LAST.with_borrow_mut(|last| last.take_if(|it| is_same(&it.0))) {
                Some((_, collection)) => collection,
                None => Arc::new(Collection::decode(kind.has_pairs(), &value.bytes)?),
            });
        Ok(())
    }

    /// In Unix milliseconds.
    pub fn now(&self) -> i64 {
        signed(self.time.latest.0)
    }

    pub fn exists(&self) -> bool {
        self.value.is_some()
    }

    pub fn kind(&self) -> Option<Kind> {
        Kind::from_number(self.value.as_ref()?.kind)
    }

    /// Returns whether the key existed.
    pub fn delete(&mut self) -> bool {
        let existed = self.exists();
        if existed {
            self.replace(None);
        }
        existed
    }

    /// Deletes the key. Returns its value and expiry, as the entry of another key.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let is_new = self.origin == ExpiryOrigin::NewTtl;
        let origin = if is_new { ExpiryOrigin::NewTtl } else { ExpiryOrigin::Fixed };
        let taken = Self { is_changed: true, origin, ..self.clone() };
        self.delete();
        taken
    }

    /// Fails if a string of this size cannot be stored.
    pub(super) fn check_fits(&self, size: usize) -> Result<(), Error> {
        check_size(size, self.size_max)
    }

    /// The expiry that a client has set, without the margin for clock skew.
    pub fn expiry(&self) -> Option<i64> {
        let value = self.value.as_ref()?;
        Some(signed(value.expiry?.0.saturating_sub(value.margin_ms.into())))
    }

    /// An expiry in the past, or a TTL that is not positive, deletes the key. `expiry` is always in Unix milliseconds.
    /// `is_absolute` says that the client gave a point in time, which the core must not postpone, and not a TTL.
    pub(super) fn set_expiry(&mut self, expiry: Option<i64>, is_absolute: bool) {
        self.origin = if is_absolute { ExpiryOrigin::Fixed } else { ExpiryOrigin::NewTtl };
        let now = if is_absolute { self.time.earliest } else { self.time.latest };
        let expiry = expiry.map(|at| Wall(u64::try_from(at).unwrap_or(0)));
        if expiry.is_some_and(|at| at <= now) {
            self.delete();
        } else if let Some(value) = &mut self.value {
            (value.expiry, value.margin_ms, self.is_changed) = (expiry, 0, true);
        }
    }

    pub(super) fn string(&self) -> Result<Option<&Bytes>, Error> {
        self.check_kind(Kind::String)?;
        Ok(self.value.as_ref().map(|value| &value.bytes))
    }

    /// Replaces a value of any type, and keeps the expiry.
    pub(super) fn set_string(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.check_fits(bytes.len())?;
        let old = self.value.take().unwrap_or(empty(Kind::String));
        self.replace(Some(Value { kind: Value::PLAIN, bytes, ..old }));
        Ok(())
    }

    /// An absent key reads as an empty string.
    pub fn bytes(&self) -> Result<&[u8], Error> {
        Ok(self.string()?.map_or(&[][..], |string| &string[..]))
    }

    /// Writes into the string, which is padded with zeros if necessary. Returns its new length.
    pub fn overwrite(&mut self, offset: usize, patch: &[u8]) -> Result<usize, Error> {
        let end = offset + patch.len();
        let size = self.bytes()?.len().max(end);
        self.check_fits(size)?;
        let value = self.value.get_or_insert(empty(Kind::String));
        // This copies only a buffer that is shared.
        let mut string = Vec::from(std::mem::take(&mut value.bytes));
        string.reserve_exact(size - string.len());
        string.resize(size, 0);
        string[offset..end].copy_from_slice(patch);
        (value.bytes, self.is_changed) = (string.into(), true);
        Ok(size)
    }

    /// An absent key reads as an empty collection.
    pub fn collection(&mut self, kind: Kind) -> Result<&Collection, Error> {
        static EMPTY: Collection = Collection::new(false);
        self.check_kind(kind)?;
        self.decode()?;
        Ok(self.collection.as_deref().unwrap_or(&EMPTY))
    }

    /// Stores members, or names with their values. The last of a name wins. Returns how many are new.
    pub fn insert<'a>(
        &mut self,
        kind: Kind,
        items: impl IntoIterator<Item = &'a [Bytes]>,
    ) -> Result<usize, Error> {
        let all = self.collection(kind)?;
        let mut sorted = BTreeMap::new();
        items.into_iter().for_each(|item| _ = sorted.insert(&item[0][..], item));
        let edits = sorted.into_iter().map(|(name, item)| (all.find(name), item));
        // An empty range means a new name. A member that a set already has needs no edit.
        let edits: Vec<Edit<'_>> = edits.filter(|it| kind.has_pairs() || it.0.is_empty()).collect();
        self.edit(kind, &edits)?;
        Ok(edits.iter().filter(|it| it.0.is_empty()).count())
    }

    /// Returns how many items it removed.
    pub fn remove(&mut self, kind: Kind, names: &[Bytes]) -> Result<usize, Error> {
        let all = self.collection(kind)?;
        let indexes = names.iter().flat_map(|name| all.find(name)).collect();
        self.remove_at(kind, indexes)
    }

    pub(super) fn remove_at(
        &mut self,
        kind: Kind,
        mut indexes: Vec<usize>,
    ) -> Result<usize, Error> {
        indexes.sort_unstable();
        indexes.dedup();
        let runs = indexes.chunk_by(|a, b| a + 1 == *b);
        let edits: Vec<Edit<'_>> = runs.map(|run| (run[0]..run[0] + run.len(), &[][..])).collect();
        self.edit(kind, &edits).map(|()| indexes.len())
    }

    /// Applies all of these ascending, disjoint edits, or none. An emptied key is deleted.
    pub(super) fn edit(&mut self, kind: Kind, edits: &[Edit<'_>]) -> Result<(), Error> {
        self.collection(kind)?;
        if edits.is_empty() {
            return Ok(());
        }
        let all = self.collection.get_or_insert_with(|| Collection::new(kind.has_pairs()).into());
        let result = Arc::make_mut(all).edit(edits, |size| check_size(size, self.size_max));
        if all.is_empty() {
            self.collection = None;
            self.delete();
        } else if result.is_ok() {
            // The empty bytes mark the stored form as outdated, so that `stored` encodes the collection again.
            self.value.get_or_insert(empty(kind)).bytes = Bytes::new();
            self.is_changed = true;
        }
        result
    }

    pub(super) fn check_kind(&self, kind: Kind) -> Result<(), Error> {
        if self.exists() && self.kind() != Some(kind) { Err(WRONG_TYPE) } else { Ok(()) }
    }
}

pub fn check_size(size: usize, size_max: usize) -> Result<(), Error> {
    if size <= size_max {
        return Ok(());
    }
    Err(Error::refusal(format!(
        "the value would have {size} bytes, but limits.value_bytes allows {size_max}"
    ))
    .because(Reason::ValueSize))
}

fn empty(kind: Kind) -> Value {
    Value { kind: kind as u8, bytes: Bytes::new(), expiry: None, margin_ms: 0 }
}

fn signed(millis: u64) -> i64 {
    i64::try_from(millis).unwrap_or(i64::MAX)
}
