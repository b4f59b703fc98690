//! The patterns of KEYS, the scans and PSUBSCRIBE: `*`, `?`, `[a-c]`, `[^a]` and `\`.

use crate::reply::Error;

/// Matching takes at most the product of the lengths of the pattern and the key.
const PATTERN_BYTES_MAX: usize = 8 << 10;

pub struct Glob(Vec<Token>);

enum Token {
    Byte(u8),
    /// One byte, of those that are marked.
    Class(Box<[bool; 256]>),
    Star,
}

impl Glob {
    pub fn new(mut pattern: &[u8]) -> Result<Self, Error> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(Error::refusal(format!(
                "a pattern is limited to {PATTERN_BYTES_MAX} bytes"
            )));
        }
        let mut tokens = Vec::new();
        loop {
            let token;
            (token, pattern) = match pattern {
                [] => return Ok(Self(tokens)),
                [b'*', rest @ ..] => (Token::Star, rest),
                [b'?', rest @ ..] => (Token::Class(Box::new([true; 256])), rest),
                [b'[', b'^', rest @ ..] => class(rest, false),
                [b'[', rest @ ..] => class(rest, true),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Token::Byte(*byte), rest),
            };
            tokens.push(token);
        }
    }

    /// What every match starts with.
    pub fn prefix(&self) -> Vec<u8> {
        self.0
            .iter()
            .map_while(|it| if let Token::Byte(byte) = it { Some(*byte) } else { None })
            .collect()
    }

    pub fn matches(&self, name: &[u8]) -> bool {
        let mut steps = usize::MAX;
        self.matches_within(name, &mut steps) == Some(true)
    }

    /// Deducts its work from `steps`, and returns `None` if they run out.
    pub(super) fn matches_within(&self, name: &[u8], steps: &mut usize) -> Option<bool> {
        // After a mismatch, only the last star needs to take one more byte.
        let (mut token, mut at, mut star) = (0, 0, None);
        loop {
            *steps = steps.checked_sub(1)?;
            (token, at) = match (self.0.get(token), name.get(at)) {
                (None, None) => return Some(true),
                (Some(Token::Star), _) => *star.insert((token + 1, at)),
                (Some(Token::Byte(wanted)), Some(byte)) if wanted == byte => (token + 1, at + 1),
                (Some(Token::Class(class)), Some(&byte)) if class[usize::from(byte)] => {
                    (token + 1, at + 1)
                }
                _ => match star {
                    Some((token, at)) if at < name.len() => *star.insert((token, at + 1)),
                    Some(_) | None => return Some(false),
                },
            };
        }
    }
}

/// Parses a class up to its `]`. The listed bytes get the mark `listed`.
fn class(mut pattern: &[u8], listed: bool) -> (Token, &[u8]) {
    let mut class = Box::new([!listed; 256]);
    loop {
        let (first, last);
        (first, last, pattern) = match pattern {
            [b']', rest @ ..] | rest @ [] => return (Token::Class(class), rest),
            [b'\\', byte, rest @ ..] => (byte, byte, rest),
            [first, b'-', last, rest @ ..] => (first.min(last), first.max(last), rest),
            [byte, rest @ ..] => (byte, byte, rest),
        };
        class[usize::from(*first)..=usize::from(*last)].fill(listed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, matching, other) in [
            ("", "", "a"),
            ("a*b*c", "abbcbc", "abbcb"),
            ("?", "*", ""),
            ("[c-a]x", "bx", "dx"),
            ("[^ab]", "c", "b"),
            ("[\\]]\\*", "]*", "]x"),
            ("[ab", "a", "[ab"),
            ("a\\", "a\\", "a"),
        ] {
            let glob = Glob::new(pattern.as_bytes()).unwrap();
            assert!(
                glob.matches(matching.as_bytes()) && !glob.matches(other.as_bytes()),
                "{pattern}"
            );
        }
        assert_eq!(Glob::new(b"user\\*:?x*").unwrap().prefix(), b"user*:");
        assert!(!Glob::new(("a*".repeat(100) + "b").as_bytes()).unwrap().matches(&[b'a'; 4000]));
    }
}
