//! Recognises paths that were not meant literally.
//!
//! `s3://bucket/x`, `host:x` and `~/x` are valid relative paths. A command that took them literally
//! would report success with the data in the wrong place.

use std::path::PathBuf;

/// Returns `path`, or why it probably does not name the local file that was meant.
pub fn check(path: PathBuf) -> Result<PathBuf, String> {
    let text = path.to_string_lossy();
    let first = text.split('/').next().unwrap_or_default();
    let problem = if first.starts_with(['~', '$']) {
        "the shell did not expand it; give the full path"
    } else if first.starts_with(r"\\") || is_remote(first) {
        "URLs and remote paths are not supported; use a local path, and copy the data with a tool \
         such as rclone or scp"
    } else {
        return Ok(path);
    };
    Err(format!("{problem}. If this is a local name, put ./ before it"))
}

/// Whether the first component of a path has a colon after a scheme or a host. The colons of a time,
/// as in `backup-2026-12-26T02:00:00`, do not count.
fn is_remote(component: &str) -> bool {
    let Some((before, after)) = component.split_once(':') else { return false };
    let is_digit = |c: char| c.is_ascii_digit();
    let (stem, rest) = (before.trim_end_matches(is_digit), after.trim_start_matches(is_digit));
    // A time has exactly two digits on each side of the colon, and starts the name or follows a separator. An `@`
    // before it suggests `user@host`.
    let is_time = before.len() - stem.len() == 2
        && after.len() - rest.len() == 2
        && (stem.is_empty() || stem.ends_with(['T', '-', '_', ' ']))
        && !stem.contains('@');
    !is_time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_and_unexpanded_paths_are_refused() {
        for path in [
            "s3://bucket/x",
            "s3:/bucket/x",
            "GS://bucket",
            "https://example.org/x",
            "file:///x",
            "host:",
            "host:path",
            "user@host:/path",
            "nas01:2026/x",
            "nas-01:backups",
            "10.0.0.12:22/x",
            "[::1]:x",
            r"C:\backups",
            r"\\server\share",
            "~",
            "~/x",
            "~user/x",
            "$HOME/x",
            "$(DIR)",
        ] {
            assert!(check(path.into()).is_err(), "accepted {path}");
        }
    }

    #[test]
    fn local_names_may_have_colons_and_tildes() {
        for path in [
            "x",
            "x~",
            "./~",
            "./host:path",
            "/backups/a:b",
            "backups/a:b",
            "backup-2026-12-26T02:00:00+00:00",
            "2026-12-26_02:00.ndjson",
        ] {
            assert_eq!(check(path.into()), Ok(path.into()));
        }
    }
}
