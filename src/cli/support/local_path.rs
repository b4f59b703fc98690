//! Parses paths that must be on the local file system.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use coterie_base::files::local_path::check;

/// A local directory.
pub(crate) fn directory() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| match path.to_str() {
        Some("-") => Err("a backup is a directory, so it cannot be piped".to_owned()),
        _ => check(path),
    })
}

/// A local file, or `-`.
pub(crate) fn file() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(check)
}
