//! Commands that a message suggests. Users paste them into a shell, so a name must arrive unchanged,
//! and the command must reach the same cluster.

use std::fmt::{self, Write as _};

use super::args::Target;
use crate::support::term;

/// A command line of `coterie`.
pub(crate) struct Suggestion {
    words: Vec<String>,
    /// A name that looks like a flag. It comes last, after `--`.
    last: Option<String>,
    target: Vec<String>,
}

impl Suggestion {
    /// `command` is one or more subcommands, such as `register get`.
    pub(crate) fn new(command: &str, target: &Target) -> Self {
        let mut target_words = Vec::new();
        for (flag, value) in target.flags() {
            target_words.push(match value {
                Some(value) => option(flag, &value),
                None => flag.to_owned(),
            });
        }
        Self { words: vec![format!("coterie {command}")], last: None, target: target_words }
    }

    /// Adds the positional argument.
    pub(crate) fn name(mut self, name: &[u8]) -> Self {
        if name.starts_with(b"-") {
            self.last = Some(shell_word(name));
        } else {
            self.words.push(shell_word(name));
        }
        self
    }

    pub(crate) fn flag(mut self, flag: &str) -> Self {
        self.words.push(flag.to_owned());
        self
    }

    pub(crate) fn option(mut self, flag: &str, value: &[u8]) -> Self {
        self.words.push(option(flag, value));
        self
    }
}

impl fmt::Display for Suggestion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&[&self.words[..], &self.target].concat().join(" "))?;
        match &self.last {
            Some(name) => write!(f, " -- {name}"),
            None => Ok(()),
        }
    }
}

/// One word for a POSIX shell, quoted if the shell would change it.
pub(crate) fn shell_word(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-:,".contains(byte);
    let text = term::cell(bytes);
    if !bytes.is_empty() && bytes.iter().all(is_plain) {
        text
    } else if text.as_bytes() == bytes {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        printed(bytes)
    }
}

/// A word with bytes that a terminal cannot show.
fn printed(bytes: &[u8]) -> String {
    // A command substitution drops final line feeds, so those follow it in quotes.
    let line_feeds = bytes.iter().rev().take_while(|byte| **byte == b'\n').count();
    let mut word = r#""$(printf '"#.to_owned();
    for &byte in &bytes[..bytes.len() - line_feeds] {
        if byte.is_ascii_alphanumeric() || byte == b'/' {
            word.push(byte.into());
        } else {
            let _ = write!(word, "\\{byte:03o}");
        }
    }
    word.push_str(r#"')""#);
    if line_feeds > 0 {
        let _ = write!(word, "'{}'", "\n".repeat(line_feeds));
    }
    word
}

/// A value that looks like a flag must be joined to its own.
fn option(flag: &str, value: &[u8]) -> String {
    let separator = if value.starts_with(b"-") { '=' } else { ' ' };
    format!("{flag}{separator}{}", shell_word(value))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        target: Target,
    }

    #[test]
    fn a_shell_turns_each_word_back_into_its_bytes() {
        let every_byte: Vec<u8> = (1..=u8::MAX).collect();
        let names: [&[u8]; 11] = [
            b"cart/7",
            b"",
            b"a b; echo c",
            b"it's $(echo x) `echo y` \\ \"*\"",
            b"g{a,b}",
            b"~",
            "größe".as_bytes(),
            b"-%s\x1b[2J\xff7",
            b"line\nfeeds\n\n",
            "\u{202e}".as_bytes(),
            &every_byte,
        ];
        for name in names {
            let word = shell_word(name);
            assert!(!word.contains(|c: char| c.is_control() && c != '\n'), "{word}");
            let script = format!("printf '[%s]' {word}");
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(output.stdout, [b"[", name, b"]"].concat(), "{word}");
        }
    }

    #[test]
    fn a_suggestion_names_the_same_cluster_but_no_token() {
        let flags = ["x", "--addr", "a:1,b:2", "--pinned", "--ca-file", "my ca", "--token", "t"];
        let target = Flags::parse_from(flags).target;
        let suggestion = Suggestion::new("delete", &target).name(b"-g").option("--sort", b"-s");
        assert_eq!(
            suggestion.to_string(),
            "coterie delete --sort=-s --addr a:1,b:2 --pinned --ca-file 'my ca' -- -g"
        );
    }
}
