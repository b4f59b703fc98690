//! Lists the library's public API in `api.txt`, so that any change to it shows in review.
//!
//! After an intended change, run `RECORD_PUBLIC_API=1 cargo test --test repository public_api` and read the
//! diff. A line that is removed or changed breaks released programs. [`additions`] says which new lines
//! the test refuses to record.
//!
//! The list comes from the sources, because rustdoc's JSON needs a nightly compiler. It therefore
//! lacks auto traits, names types as the source spells them, and shows a macro call in place of
//! what that generates.

mod additions;
mod listing;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::modules::Modules;

#[test]
fn the_public_api_is_as_recorded() {
    let root = crate::files::root();
    let source = fs::read_to_string(root.join("src/lib.rs")).unwrap();
    let current = listing::lines(&Modules::parse(&source, &root.join("src")));
    let record = root.join("tests/repository/public_api/api.txt");
    let recorded: BTreeSet<_> =
        fs::read_to_string(&record).unwrap().lines().map(Into::into).collect();
    let refused = additions::refused(&recorded, &current);
    assert!(refused.is_empty(), "these additions cannot be recorded:\n{}", refused.join("\n"));
    if std::env::var_os("RECORD_PUBLIC_API").is_some() {
        fs::write(&record, Vec::from_iter(current).join("\n") + "\n").unwrap();
        return;
    }
    let removed = recorded.difference(&current).map(|line| format!("- {line}"));
    let added = current.difference(&recorded).map(|line| format!("+ {line}"));
    let changes: Vec<_> = removed.chain(added).collect();
    assert!(
        changes.is_empty(),
        "the public API changed; if that is intended, set RECORD_PUBLIC_API=1:\n{}",
        changes.join("\n")
    );
}

#[test]
fn the_list_follows_exports_and_omits_private_items() {
    let source = "
        #[cfg(unix)]
        pub mod open {
            pub use crate::closed::{Point as Spot, more::*};
            #[cfg(unix)]
            pub use std::time::Duration;
            pub(crate) fn internal() {}
            #[cfg(test)]
            pub fn helper() {}
        }
        mod closed {
            /// A point.
            #[derive(Clone)]
            pub struct Point { pub x: u8, y: u8 }
            pub struct Unreachable;
            pub mod more {
                use super::*;
                #[non_exhaustive]
                pub enum Shape { Dot(Point) }
                pub trait Draw { fn draw(&self); fn erase(&self) {} }
                trait Secret {}
                impl Secret for Point {}
                impl Draw for Point { fn draw(&self) {} }
                #[cfg(unix)]
                impl Iterator for Point { type Item = u8; }
                impl Point { pub fn new(x: u8) -> Self { loop {} } fn secret() {} }
            }
        }";
    let expected = [
        "coterie::open::Draw | fn draw(&self) (required)",
        "coterie::open::Draw | fn erase(&self)",
        "coterie::open::Draw | trait",
        "coterie::open::Duration | #[cfg(unix)] use",
        "coterie::open::Duration | use std::time::Duration",
        "coterie::open::Shape | #[non_exhaustive] enum",
        "coterie::open::Shape | variant Dot(Point)",
        "coterie::open::Spot | #[derive(Clone)] struct",
        "coterie::open::Spot | field x: u8",
        "coterie::open::Spot | fn new(x: u8) -> Self",
        "coterie::open::Spot | has private fields",
        "coterie::open::Spot | impl Draw",
        "coterie::open::Spot | #[cfg(unix)] impl Iterator",
        "coterie::open::Spot | #[cfg(unix)] impl Iterator: type Item = u8",
        "coterie::open | #[cfg(unix)] mod",
        "coterie::open | mod",
    ];
    let lines = listing::lines(&Modules::parse(source, Path::new("")));
    assert_eq!(lines, expected.map(String::from).into());
}
