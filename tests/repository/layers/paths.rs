//! The paths that a module's code names.

use std::collections::BTreeSet;

use quote::ToTokens as _;
use syn::Item;
use syn::buffer::{Cursor, TokenBuffer};

use crate::modules::{Module, ModulePath};

/// Every path in the module `at`, with its imports expanded. Paths into this crate start with
/// `crate`, unless they name the module's own items.
pub fn named_in(at: &[String], module: &Module) -> BTreeSet<ModulePath> {
    let imported = module.imports.iter().map(|import| import.path.clone());
    let written: BTreeSet<_> = module.items.iter().flat_map(paths_in).chain(imported).collect();
    let mut all = written.clone();
    for path in &written {
        for import in &module.imports {
            match &import.name {
                Some(name) if *name == path[0] => all.insert([&import.path, &path[1..]].concat()),
                None if path.len() > 1 => all.insert([&import.path[..], path].concat()),
                _ => false,
            };
        }
    }
    all.iter().map(|path| from_root(at, path)).collect()
}

/// The paths in an item. It reads tokens, so that it also sees the arguments of macros.
pub fn paths_in(item: &Item) -> Vec<ModulePath> {
    let mut paths = vec![];
    if !matches!(item, Item::Use(_) | Item::Mod(_)) {
        let tokens = TokenBuffer::new2(item.to_token_stream());
        collect(tokens.begin(), &[], &mut paths);
    }
    paths
}

/// Replaces a leading `self` or `super`.
fn from_root(at: &[String], path: &[String]) -> ModulePath {
    let relative = path.iter().take_while(|it| *it == "self" || *it == "super").count();
    if relative == 0 {
        return path.to_vec();
    }
    let parents = path[..relative].iter().filter(|it| *it == "super").count();
    [&["crate".to_owned()], &at[..at.len().saturating_sub(parents)], &path[relative..]].concat()
}

/// `prefix` is what precedes the braces of `use a::{b, c}`.
fn collect(mut cursor: Cursor<'_>, prefix: &[String], paths: &mut Vec<ModulePath>) {
    let mut punctuation = String::new();
    while let Some((_, next)) = cursor.token_tree() {
        if let Some((mark, _)) = cursor.punct() {
            punctuation.push(mark.as_char());
        } else {
            if let Some((inside, ..)) = cursor.any_group() {
                let before = paths.last().filter(|_| punctuation == "::").cloned();
                collect(inside, &before.unwrap_or_default(), paths);
            } else if let Some((name, _)) = cursor.ident() {
                match (punctuation.as_str(), paths.last_mut()) {
                    ("::", Some(path)) => path.push(name.to_string()),
                    (".", _) => {}
                    _ => paths.push([prefix, &[name.to_string()]].concat()),
                }
            }
            punctuation.clear();
        }
        cursor = next;
    }
}
