//! One key while commands run on it.
//!
//! A collection is decoded when a command first needs its elements, and encoded once at the end. A clone
//! shares the elements until one side changes them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::protocol::register::{Kind, Step, Time, Value, encode_elements};
use crate::redis::reply::Error;
use crate::types::Wall;

pub(in crate::redis) const WRONG_TYPE: Error =
    Error::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");

/// The fields of a hash, or the members of a set with empty values.
pub(super) type Map = BTreeMap<Bytes, Bytes>;
pub(super) type List = VecDeque<Bytes>;

#[derive(Clone, Debug)]
pub(in crate::redis) struct Entry {
    /// If a collection has changed, its bytes are outdated.
    value: Option<Value>,
    elements: Option<Arc<Elements>>,
    /// The stored size of the value.
    size: usize,
    size_max: usize,
    is_changed: bool,
    time: Time,
}

#[derive(Clone, Debug, Default)]
struct Elements {
    map: Map,
    list: List,
}

impl Entry {
    pub(in crate::redis) fn new(value: Option<Value>, time: Time, size_max: usize) -> Self {
        let size = value.as_ref().map_or(0, |value| value.bytes.len());
        Self { value, elements: None, size, size_max, is_changed: false, time }
    }

    pub(in crate::redis) fn size(&self) -> usize {
        self.size
    }

    pub(in crate::redis) fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(in crate::redis) fn into_step(self) -> Step {
        if self.is_changed { Step::Store(self.stored()) } else { Step::Keep }
    }

    pub(in crate::redis) fn stored(&self) -> Option<Value> {
        let mut value = self.value.clone()?;
        if let Some(Elements { map, list }) = self.elements.as_deref() {
            value.bytes = match self.kind() {
                Some(Kind::Hash) => encode_elements(map.iter().flat_map(<[_; 2]>::from)),
                Some(Kind::Set) => encode_elements(map.keys()),
                Some(Kind::List | Kind::String) | None => encode_elements(list),
            };
        }
        Some(value)
    }

    /// Replaces the type, the value and the expiry. `None` deletes the key.
    pub(in crate::redis) fn replace(&mut self, value: Option<Value>) {
        *self = Self { is_changed: true, ..Self::new(value, self.time, self.size_max) };
    }

    /// Decodes a collection, unless that has been done.
    pub(in crate::redis) fn decode(&mut self) -> Result<(), Error> {
        let (Some(value), Some(kind), None) = (&self.value, self.kind(), &self.elements) else {
            return Ok(());
        };
        let all = kind.decode(value.bytes.clone());
        let mut all =
            all.map_err(|why| format!("ERR the stored value is damaged: {why}"))?.into_iter();
        let mut elements = Elements::default();
        match kind {
            Kind::String => return Ok(()),
            Kind::Hash => {
                elements.map = std::iter::from_fn(|| all.next().zip(all.next())).collect();
            }
            Kind::Set => elements.map = all.map(|member| (member, Bytes::new())).collect(),
            Kind::List => elements.list = all.collect(),
        }
        self.elements = Some(Arc::new(elements));
        Ok(())
    }

    /// In Unix milliseconds.
    pub(super) fn now(&self) -> i64 {
        signed(self.time.latest.0)
    }

    pub(super) fn exists(&self) -> bool {
        self.value.is_some()
    }

    pub(super) fn kind(&self) -> Option<Kind> {
        Kind::from_number(self.value.as_ref()?.kind)
    }

    /// Returns whether the key existed.
    pub(super) fn delete(&mut self) -> bool {
        let existed = self.exists();
        if existed {
            self.replace(None);
        }
        existed
    }

    /// The expiry that a client has set, without the margin for clock skew.
    pub(super) fn expiry(&self) -> Option<i64> {
        let value = self.value.as_ref()?;
        Some(signed(value.expiry?.0.saturating_sub(value.margin_ms.into())))
    }

    /// An expiry in the past deletes the key.
    pub(super) fn set_expiry(&mut self, expiry: Option<i64>) {
        let expiry = expiry.map(|at| Wall(u64::try_from(at).unwrap_or(0)));
        if expiry.is_some_and(|at| at <= self.time.earliest) {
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
        check_size(bytes.len(), self.size_max)?;
        let old = self.value.take().unwrap_or(empty(Kind::String));
        self.replace(Some(Value { kind: Value::PLAIN, bytes, ..old }));
        Ok(())
    }

    /// An absent key reads as an empty collection.
    pub(super) fn map(&mut self, kind: Kind) -> Result<&Map, Error> {
        Ok(&self.elements(kind)?.map)
    }

    pub(super) fn list(&mut self) -> Result<&List, Error> {
        Ok(&self.elements(Kind::List)?.list)
    }

    /// The map, for a change that adds and removes so many stored bytes.
    pub(super) fn change_map(
        &mut self,
        kind: Kind,
        (added, removed): (usize, usize),
        change: impl FnOnce(&mut Map),
    ) -> Result<(), Error> {
        self.change(kind, added, removed, |elements| change(&mut elements.map))
    }

    pub(super) fn change_list(
        &mut self,
        (added, removed): (usize, usize),
        change: impl FnOnce(&mut List),
    ) -> Result<(), Error> {
        self.change(Kind::List, added, removed, |elements| change(&mut elements.list))
    }

    fn change(
        &mut self,
        kind: Kind,
        added: usize,
        removed: usize,
        change: impl FnOnce(&mut Elements),
    ) -> Result<(), Error> {
        self.elements(kind)?;
        let size = self.size + added - removed;
        if added > removed {
            check_size(size, self.size_max)?;
        }
        if size == 0 {
            self.delete();
        } else {
            self.value.get_or_insert(empty(kind));
            change(Arc::make_mut(self.elements.get_or_insert_default()));
            (self.size, self.is_changed) = (size, true);
        }
        Ok(())
    }

    fn elements(&mut self, kind: Kind) -> Result<&Elements, Error> {
        self.check_kind(kind)?;
        self.decode()?;
        Ok(self.elements.get_or_insert_default())
    }

    fn check_kind(&self, kind: Kind) -> Result<(), Error> {
        if self.exists() && self.kind() != Some(kind) { Err(WRONG_TYPE) } else { Ok(()) }
    }
}

pub(in crate::redis) fn check_size(size: usize, size_max: usize) -> Result<(), Error> {
    if size <= size_max {
        return Ok(());
    }
    Err(format!("ERR the value would have {size} bytes, but limits.value_bytes allows {size_max}")
        .into())
}

fn empty(kind: Kind) -> Value {
    Value { kind: kind as u8, bytes: Bytes::new(), expiry: None, margin_ms: 0 }
}

fn signed(millis: u64) -> i64 {
    i64::try_from(millis).unwrap_or(i64::MAX)
}
