//! The items of one register group, by their sort keys.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::register_item;
use coterie_base::register_item::InvalidName;

use super::Register;
use super::handle::Registers;
use super::step::Operation;
use super::update::Change;
use super::write::Write;
use crate::error::Error;

/// A group of registers, which can be [changed atomically](Group::transact) and
/// [queried](Group::query) in order. It is cheap to clone.
///
/// An item is a register, so each other method works like that of [`Registers`] with the same name.
/// A group's name must not be empty or contain a brace. The name counts twice towards the 4,093 bytes
/// that it can have together with a sort key. Every call with another name fails as invalid.
///
/// ```no_run
/// use coterie::client::Client;
/// use coterie::client::registers::{Condition, Query, Step};
///
/// # async fn example(client: Client) -> Result<(), coterie::client::Error> {
/// let inbox = client.registers().group("inbox/7");
/// let deliver = Step::set("msg/42", "Welcome").when(Condition::Absent);
/// if !inbox.transact([deliver, Step::increment("unread", 1)]).await?.succeeded {
///     println!("it was delivered before");
/// }
///
/// let mut newest = inbox.query(Query::all().prefix("msg/").reverse().limit(20));
/// while let Some(item) = newest.next().await? {
///     println!("{:?}: {:?}", item.sort, item.value);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Group {
    pub(super) registers: Registers,
    name: Bytes,
}

impl Registers {
    /// The register group with this name. A group exists while it has items.
    pub fn group(&self, name: impl Into<Bytes>) -> Group {
        Group { registers: self.clone(), name: name.into() }
    }
}

impl Group {
    /// The group's name.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// Reads an item. `None` if it does not exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&self, sort: impl Into<Bytes>) -> Result<Option<Register>, Error> {
        self.registers.get(self.key(sort).map_err(Error::from_name)?).await
    }

    /// Replaces an item's value and TTL.
    pub fn set(&self, sort: impl Into<Bytes>, value: impl Into<Bytes>) -> Write {
        Write::new(&self.registers, self.key(sort), Operation::Set(value.into()))
    }

    /// Deletes an item. Deleting one that does not exist succeeds.
    pub fn delete(&self, sort: impl Into<Bytes>) -> Write {
        Write::new(&self.registers, self.key(sort), Operation::Delete)
    }

    /// Adds to an item that holds a decimal `i64`. One that does not exist counts as 0.
    pub fn increment(&self, sort: impl Into<Bytes>, delta: i64) -> Write {
        Write::new(&self.registers, self.key(sort), Operation::Increment(delta))
    }

    /// Gives an item a new TTL. `None` makes it permanent.
    pub fn expire(&self, sort: impl Into<Bytes>, ttl: Option<Duration>) -> Write {
        Write::new(&self.registers, self.key(sort), Operation::Expire).with_ttl(ttl)
    }

    /// Returns the item as soon as its version differs from `version`, or else unchanged after `wait`.
    ///
    /// # Errors
    /// See [`Registers::watch`].
    pub async fn watch(
        &self,
        sort: impl Into<Bytes>,
        version: u64,
        wait: Duration,
    ) -> Result<Option<Register>, Error> {
        self.registers.watch(self.key(sort).map_err(Error::from_name)?, version, wait).await
    }

    /// Changes an item atomically, and returns its new state.
    ///
    /// # Errors
    /// See [`Registers::update`].
    pub async fn update(
        &self,
        sort: impl Into<Bytes>,
        change: impl FnMut(Option<&Register>) -> Change,
    ) -> Result<Option<Register>, Error> {
        self.registers.update(self.key(sort).map_err(Error::from_name)?, change).await
    }

    #[doc(hidden)]
    pub fn registers(&self) -> &Registers {
        &self.registers
    }

    fn key(&self, sort: impl Into<Bytes>) -> Result<Bytes, InvalidName> {
        register_item::encode(&self.name, &sort.into())
    }
}
