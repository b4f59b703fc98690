//! Decides which additions to the public API may be recorded. A release freezes every public item.
//!
//! | Module | May gain |
//! |---|---|
//! | `client` | Anything but an exhaustive type, or a field or variant of one |
//! | `proto` | `#[non_exhaustive]` types, and their members |
//! | Any other | Nothing |

use std::collections::BTreeSet;
use std::path::Path;

use super::listing;
use crate::modules::Modules;

const INTERNAL: &str = "only the client may gain public items; make this pub(crate)";
const EXHAUSTIVE: &str = "an exhaustive type cannot be added or changed; use #[non_exhaustive]";

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    /// A struct or enum whose fields or variants a program can list in full.
    Exhaustive,
    NonExhaustive,
    /// A struct with private fields.
    Opaque,
}

/// The new lines that must not be recorded, each with the reason.
pub fn refused(recorded: &BTreeSet<String>, current: &BTreeSet<String>) -> Vec<String> {
    let refuse = |line: &String| {
        let (path, fact) = line.split_once(" | ").unwrap();
        let shapes = [shape(recorded, path), shape(current, path)];
        Some(format!("+ {line}\n    {}", objection(path, fact, &shapes)?))
    };
    current.difference(recorded).filter_map(refuse).collect()
}

fn objection(path: &str, fact: &str, shapes: &[Option<Shape>]) -> Option<&'static str> {
    let is_exhaustive = shapes.contains(&Some(Shape::Exhaustive));
    let changes_shape = matches!(keyword(fact), "struct" | "enum" | "field" | "variant" | "has");
    match path.split("::").nth(1) {
        Some("client" | "proto") if is_exhaustive && changes_shape => Some(EXHAUSTIVE),
        Some("client") => None,
        // A message's nested types are in a module.
        Some("proto") if fact == "mod" => None,
        Some("proto") if shapes.contains(&Some(Shape::NonExhaustive)) => None,
        _ => Some(INTERNAL),
    }
}

/// `None` unless `path` is a struct or an enum.
fn shape(lines: &BTreeSet<String>, path: &str) -> Option<Shape> {
    let prefix = format!("{path} | ");
    let mut facts = lines.iter().filter_map(|line| line.strip_prefix(&prefix));
    let declaration = facts.clone().find(|fact| matches!(keyword(fact), "struct" | "enum"))?;
    Some(if declaration.contains("#[non_exhaustive]") {
        Shape::NonExhaustive
    } else if facts.any(|fact| fact == "has private fields") {
        Shape::Opaque
    } else {
        Shape::Exhaustive
    })
}

/// The first word after a fact's attributes.
fn keyword(mut fact: &str) -> &str {
    while let Some((_, rest)) = fact.strip_prefix("#[").and_then(|it| it.split_once("] ")) {
        fact = rest;
    }
    fact.split([' ', '<']).next().unwrap()
}

/// The reasons for refusing a change of `module` from `before` to `after`.
fn reasons(module: &str, before: &str, after: &str) -> BTreeSet<String> {
    let lines = |items: &str| {
        listing::lines(&Modules::parse(&format!("pub mod {module} {{ {items} }}"), Path::new("")))
    };
    let refused = refused(&lines(before), &lines(after));
    refused.iter().map(|it| it.lines().last().unwrap().trim().to_owned()).collect()
}

#[test]
fn internal_modules_gain_nothing() {
    let before = "pub struct Store { path: u8 }";
    for added in [
        "pub fn open() {}",
        "impl Store { pub fn scan_range(&self) {} }",
        "impl Clone for Store {}",
        "#[non_exhaustive] pub enum Mode {}",
        "pub use std::time::Duration;",
        "pub mod inner {}",
    ] {
        let after = format!("{before} {added}");
        for module in ["store", "client_pool"] {
            assert_eq!(reasons(module, before, &after), [INTERNAL.into()].into(), "{added}");
        }
        assert_eq!(reasons("client", before, &after), [].into(), "{added}");
    }
}

#[test]
fn exhaustive_types_are_neither_added_nor_changed() {
    for (before, after) in [
        ("", "#[derive(Clone)] pub struct Ask { pub key: u8 }"),
        ("", "pub struct Ask {}"),
        ("", "pub mod ask { pub enum Kind { Get } }"),
        ("pub struct Ask {}", "pub struct Ask { pub key: u8 }"),
        ("pub struct Ask {}", "pub struct Ask { key: u8 }"),
        ("pub struct Ask {}", "#[non_exhaustive] pub struct Ask {}"),
        ("pub enum Kind { Get }", "pub enum Kind { Get, Set }"),
    ] {
        for module in ["proto", "client"] {
            assert_eq!(reasons(module, before, after), [EXHAUSTIVE.into()].into(), "{after}");
        }
    }
}

#[test]
fn generated_code_gains_only_extensible_types() {
    let before = "#[non_exhaustive] #[derive(Clone)] pub struct Ask {}";
    let after = "
        #[non_exhaustive] #[derive(Clone)] pub struct Ask { pub key: u8 }
        pub mod ask {
            #[derive(Clone)] #[non_exhaustive] pub enum Kind { Get }
            impl Kind { pub fn as_str_name(&self) {} }
        }
        pub(crate) mod asks_server { pub trait Asks { fn ask(&self); } }";
    assert_eq!(reasons("proto", before, after), [].into());
    for added in [
        "pub const KEY: u8 = 0;",
        "pub mod asks_server { pub trait Asks { fn ask(&self); } }",
        "pub mod asks_client { pub struct AsksClient<T> { inner: T } }",
    ] {
        assert_eq!(reasons("proto", "", added), [INTERNAL.into()].into(), "{added}");
    }
}
