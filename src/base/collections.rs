//! Ordered collections and sorts that compile to little code.
//!
//! The compiler generates about 200 functions for each pair of a B-tree's key and value types, and
//! a whole sort for each closure that is passed to one. This module has cheaper equivalents, with
//! the same order and the same `Debug` output:
//!
//! | Instead of | Use | Unless |
//! |---|---|---|
//! | `BTreeMap`, `BTreeSet` | [`SmallMap`], [`SmallSet`] | it grows with keys, requests or partitions |
//! | `collect` into a B-tree | [`InsertAll::insert_all`] | the input is large and already sorted |
//! | `sort_by`, `sort_by_key` | [`ColdSort`] | every request or record pays for it |
//!
//! A simulation run has few keys and requests, so the simulator keeps those in small maps too.

mod small_map;
mod small_set;
mod sort;
#[cfg(test)]
mod tests;

pub use self::small_map::SmallMap;
pub use self::small_set::SmallSet;
pub use self::sort::ColdSort;

pub trait InsertAll: Iterator + Sized {
    /// Collects by inserting each item. A B-tree's own `collect` sorts the items and builds the tree
    /// in bulk, which compiles anew for each type of iterator.
    fn insert_all<C: Default + Extend<Self::Item>>(self) -> C {
        let mut all = C::default();
        all.extend(self);
        all
    }
}

impl<I: Iterator> InsertAll for I {}
