//! Recognises settings that are well-formed, but probably not what the operator meant.

use std::path::Path;

use coterie_base::files::local_path;
use coterie_base::spelling::distance;

/// Why the text of a setting was probably not meant literally.
pub(super) fn in_text(text: &str) -> Option<&'static str> {
    const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];
    let opens_a_name = |c: char| c.is_ascii_alphabetic() || "_{(".contains(c);
    if text.starts_with(QUOTES) || text.ends_with(QUOTES) {
        Some("the quotation marks are part of the value: remove them")
    } else if text.split('$').skip(1).any(|rest| rest.starts_with(opens_a_name))
        || text.starts_with('%')
        || text.contains("{{")
    {
        Some("the value has a variable that was not expanded: write its value instead")
    } else if text.contains(" #") {
        Some("the comment is part of the value: move it to its own line")
    } else {
        None
    }
}

/// Why a path was probably not meant literally. The full path of something that exists always is.
pub(super) fn in_path(path: &Path) -> Option<String> {
    let text = path.to_string_lossy();
    if path.is_absolute() && path.exists() {
        None
    } else if text.trim() != text {
        Some("the path starts or ends with white space: remove it".to_owned())
    } else {
        in_text(&text).map(str::to_owned).or_else(|| local_path::check(path.into()).err())
    }
}

/// Whether `variable` spells `meant`, apart from case, separators and one typing error.
///
/// The variables that Kubernetes derives from a Service, such as `COTERIE_PORT`, spell none.
pub(super) fn spells(variable: &str, meant: &str) -> bool {
    let letters = |name: &str| {
        name.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
    };
    let (given, meant) = (letters(variable), letters(meant));
    given.len().abs_diff(meant.len()) <= 1 && distance(&given, &meant) <= 1
}
