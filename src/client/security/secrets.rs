//! Recognises secrets in text, so that no output shows them.
//!
//! A setting that holds a secret is refused, so a running node has none to show. The exception is
//! the collector's URL. Errors and logs pass through [`redact`] on their way out.

use std::borrow::Cow;
use std::ops::Range;

use coterie_base::ColdSort as _;

/// Lets secret scanners and people recognise a generated token.
pub const TOKEN_PREFIX: &str = "cot_";
/// What is shown in place of a secret.
pub const REDACTED: &str = "<redacted>";
/// A generated token has 64 digits. Fewer than this are a name, such as `cot_1`.
const TOKEN_DIGITS_MIN: usize = 16;
/// 32 bytes in base64, without the padding.
const GOSSIP_KEY_CHARS: usize = 43;
/// A line of PEM, or `openssl rand -hex 32`.
const RANDOM_CHARS: usize = 64;
/// Paths of a URL that hold no secret: none, and those of the OTLP standard.
const PUBLIC_PATHS: [&str; 3] = ["", "v1/traces", "v1/metrics"];
/// What precedes the credentials of an HTTP header.
const HEADER_STARTS: [&str; 5] =
    ["authorization:", "authorization=", "bearer ", "api-key:", "api-key="];

/// Removes what is certainly secret: generated tokens, private keys and passwords in URLs. It is
/// safe for any text, such as a message that quotes a user's key, and keeps JSON valid.
pub fn redact(text: &str) -> Cow<'_, str> {
    hide(text, certain(text))
}

/// Like [`redact`], and also removes what is secret if it stands in a setting or a security file:
/// random strings, gossip keys, authorization headers, and the path and query of an HTTP URL.
pub fn redact_setting(text: &str) -> Cow<'_, str> {
    let mut secrets = certain(text);
    for (at, word) in words(text, is_delimiter) {
        secrets.extend(url_suffix(word).map(|start| at + start..at + word.len()));
    }
    let lower = text.to_ascii_lowercase();
    for (at, name) in HEADER_STARTS.iter().flat_map(|name| lower.match_indices(name)) {
        let start = at + name.len();
        let length = text[start..].find(['"', '`', '\\', '\n']).unwrap_or(text.len() - start);
        secrets.push(start..start + length);
    }
    for (at, word) in words(text, |c| !is_base64(c) && !"._-".contains(c)) {
        let end = at + word.len();
        if is_random(word, text[end..].starts_with('=')) {
            secrets.push(at..end);
        }
    }
    hide(text, secrets)
}

/// Whether [`redact_setting`] would remove something.
pub fn holds_secret(text: &str) -> bool {
    matches!(redact_setting(text), Cow::Owned(_))
}

/// For text that was not understood, and so may be any password: returns it only if it consists of
/// ordinary words and quantities, as a typing mistake does.
pub fn if_ordinary(text: &str) -> &str {
    let is_ordinary = |word: &str| {
        let letters = word.trim_start_matches(|c: char| c.is_ascii_digit());
        word.len() <= 5 || (word.len() <= 16 && letters.chars().all(char::is_alphabetic))
    };
    let mut words = text.split(|c: char| !c.is_alphanumeric());
    if words.all(is_ordinary) && !text.contains(['@', '?']) && !holds_secret(text) {
        text
    } else {
        REDACTED
    }
}

fn certain(text: &str) -> Vec<Range<usize>> {
    let mut secrets = Vec::new();
    for (at, _) in text.match_indices(TOKEN_PREFIX) {
        let digits =
            text[at + TOKEN_PREFIX.len()..].bytes().take_while(u8::is_ascii_hexdigit).count();
        if digits >= TOKEN_DIGITS_MIN {
            secrets.push(at..at + TOKEN_PREFIX.len() + digits);
        }
    }
    for (at, label) in text.match_indices("PRIVATE KEY-----") {
        let start = at + label.len();
        if text[..at].rsplit("-----").next().is_some_and(|line| line.starts_with("BEGIN")) {
            secrets.push(start..start + key_body(&text[start..]));
        }
    }
    if text.contains('@') {
        let found = words(text, is_delimiter).filter_map(|(at, word)| Some((at, user_info(word)?)));
        secrets.extend(found.map(|(at, range)| at + range.start..at + range.end));
    }
    secrets
}

/// The length of a key's body, whose line breaks may be escaped and whose END line may be missing.
fn key_body(text: &str) -> usize {
    let end = text.find(|c: char| !is_base64(c) && !c.is_whitespace() && !"=\\".contains(c));
    text[..end.unwrap_or(text.len())].trim_end_matches(['\\', '\n']).len()
}

/// `user:password` in `scheme://user:password@host` or `user:password@host:port`.
fn user_info(word: &str) -> Option<Range<usize>> {
    let (before, after) = word.rsplit_once('@')?;
    if let Some(scheme) = before.find("://") {
        return Some(scheme + "://".len()..before.len());
    }
    let has_port = after.split(':').skip(1).any(|it| it.starts_with(|c: char| c.is_ascii_digit()));
    (before.contains(':') && has_port).then(|| usize::from(word.starts_with('\''))..before.len())
}

/// Where the path, query or fragment of an HTTP URL starts, after its first character.
fn url_suffix(word: &str) -> Option<usize> {
    let (scheme, rest) = word.split_once("://")?;
    let host = rest.rfind('@').map_or(0, |at| at + 1);
    let start = host + rest[host..].find(['/', '?', '#'])? + 1;
    (scheme.to_ascii_lowercase().contains("http") && !PUBLIC_PATHS.contains(&&rest[start..]))
        .then_some(word.len() - rest.len() + start)
}

/// Whether a word looks like a generated secret: 64 hexadecimal digits, a gossip key with its padding, or long base64
/// in mixed case. A long word that starts with a slash is taken for a path.
fn is_random(word: &str, is_padded: bool) -> bool {
    // About two fifths of random base64 are of each case, so a sixth leaves a wide margin.
    let has_many = |is: fn(&u8) -> bool| word.bytes().filter(is).count() * 6 >= word.len();
    let is_mixed = has_many(u8::is_ascii_uppercase) && has_many(u8::is_ascii_lowercase);
    let is_hex = word.len() == RANDOM_CHARS && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_gossip_key = is_padded && word.len() == GOSSIP_KEY_CHARS;
    let is_long = word.len() >= RANDOM_CHARS && is_mixed && !word.starts_with('/');
    is_hex || (word.chars().all(is_base64) && (is_gossip_key || is_long))
}

fn is_base64(c: char) -> bool {
    c.is_ascii_alphanumeric() || "+/".contains(c)
}

fn is_delimiter(c: char) -> bool {
    c.is_whitespace() || c.is_control() || "\"`\\".contains(c)
}

/// The words of a text, each with its offset.
fn words(text: &str, is_delimiter: fn(char) -> bool) -> impl Iterator<Item = (usize, &str)> {
    let words = text.split(is_delimiter).filter(|word| !word.is_empty());
    words.map(|word| (word.as_ptr().addr() - text.as_ptr().addr(), word))
}

/// Replaces ranges, which may overlap.
fn hide(text: &str, mut secrets: Vec<Range<usize>>) -> Cow<'_, str> {
    secrets.retain(|range| !range.is_empty());
    if secrets.is_empty() {
        return Cow::Borrowed(text);
    }
    secrets.cold_sort_by_key(|range| range.start);
    let (mut shown, mut done) = (String::new(), 0);
    for Range { start, end } in secrets {
        if start >= done {
            shown.extend([&text[done..start], REDACTED]);
        }
        done = done.max(end);
    }
    Cow::Owned(shown + &text[done..])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::security::Token;

    #[test]
    fn a_log_line_loses_its_secrets_and_stays_json() {
        let key = "-----BEGIN EC PRIVATE KEY-----\nMIGHs3cret\nAgEA\n";
        let token = Token::generate();
        for (text, secret) in [
            (format!("cannot read /etc/{}/ca.crt", token.expose()), &token.expose()[4..]),
            (format!("cannot read {key}-----END EC PRIVATE KEY-----"), "s3cret"),
            (format!("cannot read \"{key}\""), "s3cret"),
            ("connecting to https://app:s3cret/@x@collector:4317".to_owned(), "s3cret"),
            ("invalid value 'app:s3cret@db:7400'".to_owned(), "s3cret"),
        ] {
            let line = serde_json::json!({ "message": text, "level": "WARN" }).to_string();
            let shown: serde_json::Value = serde_json::from_str(&redact(&line)).unwrap();
            assert_eq!(shown["level"], "WARN");
            assert!(
                !shown.to_string().contains(secret) && !redact(&text).contains(secret),
                "{shown}"
            );
        }
    }

    #[test]
    fn ordinary_keys_and_paths_are_left_alone() {
        let hash = "9f86d081884c7d65".repeat(4);
        for key in ["user:alice@example.org", "http://example.org/a?b=c", "apricot_1", &hash] {
            assert_eq!(redact(key), key);
        }
        let volume = format!("/var/lib/docker/volumes/{hash}/_data");
        for value in [
            &volume,
            "/Volumes/DATA/COTERIE/PROD/nodes/node0/data1",
            "dns:///db:7401",
            "http://c:1/",
            "http://collector:4318/v1/traces",
            "/srv/apricot_productioncluster/data",
        ] {
            assert!(!holds_secret(value), "{value}");
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in "(cot_|http://|@|:|/|=| |ü|Bearer|-----BEGIN PRIVATE KEY-----|a1){0,12}") {
            prop_assert_eq!(holds_secret(&text), redact_setting(&text).contains(REDACTED));
        }
    }
}
