//! The arguments that name a key, or an item of a group.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use coterie_base::{KEY_BYTES_MAX, item};
use coterie_client::{Target, numeric_sort_key};

use crate::support::exit::{Coded, Exit};
use crate::support::term;

/// A key or an item, as it was typed.
#[derive(Args, Debug)]
pub(crate) struct NameArgs {
    /// The key, 1 to 4096 bytes; with --sort, the group (219 bytes with the sort key)
    pub(crate) key: OsString,
    #[command(flatten)]
    sort: SortArgs,
}

/// The flags that make a name that of an item.
#[derive(Args, Debug)]
pub(crate) struct SortArgs {
    /// The sort key of an item in the group KEY
    #[arg(long, allow_negative_numbers = true)]
    pub(crate) sort: Option<OsString>,
    /// The sort key is a number; encode it as `coterie import` does
    #[arg(long, requires = "sort")]
    numeric: bool,
}

/// A valid name.
pub(crate) struct Name {
    /// The key, or the group of an item.
    pub(crate) key: Bytes,
    pub(crate) sort: Option<Bytes>,
    /// The key under which replicas store it.
    pub(crate) stored: Bytes,
    /// For messages.
    pub(crate) label: String,
}

impl SortArgs {
    /// # Errors
    /// As [`sort_key`].
    pub(crate) fn parse(&self) -> anyhow::Result<Option<Bytes>> {
        self.sort.as_ref().map(|sort| sort_key(sort, self.numeric)).transpose()
    }
}

impl NameArgs {
    /// # Errors
    /// As [`sort_key`].
    pub(crate) fn sort(&self) -> anyhow::Result<Option<Bytes>> {
        self.sort.parse()
    }

    /// # Errors
    /// If the key or the group is empty, or the name is too long.
    pub(crate) fn parse(&self) -> anyhow::Result<Name> {
        let (key, sort) = (bytes_of(&self.key), self.sort()?);
        let stored = match &sort {
            Some(sort) => item_key(&key, sort)?,
            None => key_of(&self.key)?,
        };
        let label = item::item_label(&stored).unwrap_or_else(|| shown(&self.key));
        Ok(Name { key, sort, stored, label })
    }
}

impl Name {
    pub(crate) fn target(&self) -> Target {
        Target { key: self.key.clone(), sort: self.sort.clone() }
    }
}

pub(crate) fn bytes_of(text: &OsString) -> Bytes {
    Bytes::copy_from_slice(text.as_encoded_bytes())
}

/// A sort key as it was typed, or its encoding if it is numeric. Anything but a number is then a usage error.
pub(crate) fn sort_key(text: &OsString, is_numeric: bool) -> anyhow::Result<Bytes> {
    if !is_numeric {
        return Ok(bytes_of(text));
    }
    let why = || format!("--numeric needs a number such as 42 or -1.5, but got {}", shown(text));
    let key = numeric_sort_key(text.to_string_lossy());
    key.map(Bytes::from).map_err(|_| Coded::error(Exit::Usage, why()))
}

/// The stored key of an item. An invalid name is a usage error.
pub(crate) fn item_key(group: &[u8], sort: &[u8]) -> anyhow::Result<Bytes> {
    let key = item::encode(group, sort).map_err(|it| Coded::error(Exit::Usage, it.to_string()))?;
    Ok(key.bytes().clone())
}

/// The key that was typed. An empty or overlong one is a usage error.
fn key_of(text: &OsString) -> anyhow::Result<Bytes> {
    let bytes = bytes_of(text);
    if bytes.is_empty() || bytes.len() > KEY_BYTES_MAX {
        let length = bytes.len();
        let sentence =
            format!("a key must be 1 to {KEY_BYTES_MAX} bytes long, but this one is {length}");
        return Err(Coded::error(Exit::Usage, sentence));
    }
    Ok(bytes)
}

pub(crate) fn shown(key: &OsString) -> String {
    shown_bytes(key.as_encoded_bytes())
}

pub(crate) fn shown_bytes(key: &[u8]) -> String {
    let text = term::shown(key);
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("`{}…`", &text[..end]),
        None => format!("`{text}`"),
    }
}

/// Quotes a name without shortening it, for when its end may be what selects the data.
pub(crate) fn shown_whole(name: &[u8]) -> String {
    format!("`{}`", term::shown(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_are_none_are_wrong_usage() {
        let error = key_of(&OsString::new()).unwrap_err();
        assert_eq!(crate::support::exit::of_error(&error), Exit::Usage);
        assert!(key_of(&"k".repeat(KEY_BYTES_MAX).into()).is_ok());
        assert!(key_of(&"k".repeat(KEY_BYTES_MAX + 1).into()).is_err());
    }

    #[test]
    fn long_keys_are_shown_short() {
        assert_eq!(shown(&"k".into()), "`k`");
        assert_eq!(shown(&"ä".repeat(70).into()), format!("`{}…`", "ä".repeat(60)));
    }
}
