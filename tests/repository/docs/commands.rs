//! Checks documented command lines against a program's `--help`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;

use super::markdown::Page;

/// Words after which a shell line names a program.
const BEFORE_PROGRAM: [&str; 9] = ["--", "$", "sudo", "until", "while", "if", "do", "then", "time"];

/// What `--help` lists for one command.
struct Help {
    subcommands: Vec<String>,
    flags: BTreeSet<String>,
}

impl Help {
    fn parse(text: &str) -> Self {
        let rows = text.split("\n\n").filter(|it| it.starts_with("Commands")).flat_map(str::lines);
        let names = rows.filter_map(|row| row.strip_prefix("  ")?.split(' ').next());
        let subcommands = names.filter(|name| !["", "help"].contains(name)).map(str::to_owned);
        // Descriptions are indented further than the flags that they describe.
        let rows = text.lines().filter(|row| row.starts_with("  -") || row.starts_with("      --"));
        let flags = rows.flat_map(|row| row.split_whitespace().map_while(flag));
        Self { subcommands: subcommands.collect(), flags: flags.map(str::to_owned).collect() }
    }
}

/// A binary, and the help of each command that was looked up.
pub struct Program {
    name: String,
    binary: PathBuf,
    helps: BTreeMap<Vec<String>, Option<Help>>,
}

impl Program {
    pub fn new(name: &str, binary: impl Into<PathBuf>) -> Self {
        Self { name: name.to_owned(), binary: binary.into(), helps: BTreeMap::new() }
    }

    pub fn is_named_on(&self, page: &Page) -> bool {
        page.code().any(|code| code.contains(&self.name))
    }

    /// The unknown commands and flags in the page's invocations of this program.
    pub fn check_invocations(&mut self, page: &Page) -> Vec<String> {
        let invocations = invocations(page, &self.name);
        invocations.iter().filter_map(|arguments| self.check(arguments).err()).collect()
    }

    /// The flags that the page mentions on their own, but that belong to no command of this program
    /// and to no command line on the page.
    pub fn check_lone_flags(&mut self, page: &Page) -> Vec<String> {
        let mut known = self.flags_under(&[]);
        let command_lines = page.code().filter(|code| !code.starts_with("--"));
        let words = command_lines.flat_map(str::split_whitespace);
        known.extend(words.filter_map(flag).map(str::to_owned));
        let lone = page.spans.iter().filter(|span| span.starts_with("--"));
        let flags = lone.flat_map(|span| span.split_whitespace().filter_map(flag));
        flags.filter(|flag| !known.contains(*flag)).map(|flag| format!("no flag {flag}")).collect()
    }

    fn check(&mut self, arguments: &[String]) -> Result<(), String> {
        let name = self.name.clone();
        let mut command = Vec::new();
        for word in arguments {
            let shown = format!("{name} {}", command.join(" "));
            let help = self.help(&command).expect("checked when it was extended");
            if let Some(flag) = flag(word) {
                if !help.flags.contains(flag) {
                    return Err(format!("`{}` has no flag {flag}", shown.trim_end()));
                }
            } else if !help.subcommands.is_empty() {
                if !word.starts_with(|c: char| c.is_ascii_lowercase()) {
                    break; // A placeholder, such as COMMAND.
                }
                // Running the command's help also accepts aliases, which the list omits.
                command.push(word.clone());
                if self.help(&command).is_none() {
                    return Err(format!("no command `{name} {}`", command.join(" ")));
                }
            }
        }
        Ok(())
    }

    fn flags_under(&mut self, command: &[String]) -> BTreeSet<String> {
        let help = self.help(command).expect("a listed command has help");
        let mut flags = help.flags.clone();
        for subcommand in help.subcommands.clone() {
            flags.extend(self.flags_under(&[command, &[subcommand]].concat()));
        }
        flags
    }

    fn help(&mut self, command: &[String]) -> Option<&Help> {
        let run = || {
            let output = Command::new(&self.binary).args(command).arg("--help").output().unwrap();
            output.status.success().then(|| Help::parse(&String::from_utf8_lossy(&output.stdout)))
        };
        self.helps.entry(command.to_vec()).or_insert_with(run).as_ref()
    }
}

/// The flag that a word such as `--addr=x` or `-o,` names.
fn flag(word: &str) -> Option<&str> {
    let word = word.trim_start_matches('[');
    let end = word.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(word.len());
    let named = word.trim_start_matches('-').starts_with(|c: char| c.is_ascii_alphabetic());
    (word.starts_with('-') && named).then(|| &word[..end])
}

/// The arguments of each invocation of `program` on a page.
fn invocations(page: &Page, program: &str) -> Vec<Vec<String>> {
    let mut lines = page.spans.clone();
    for block in &page.blocks {
        let is_script = ["", "sh", "bash", "ini"].contains(&block.language.as_str());
        let text = block.text.replace("\\\n", " ");
        let commands = text.lines().filter(|line| is_script || line.trim().starts_with("$ "));
        lines.extend(commands.map(str::to_owned));
    }
    let uncommented = lines.iter().filter_map(|line| line.split("# ").next());
    let commands = uncommented.flat_map(|line| line.split(['|', '&', ';', '(', ')']));
    commands.filter_map(|command| arguments(command, program)).collect()
}

fn arguments(command: &str, program: &str) -> Option<Vec<String>> {
    let words: Vec<&str> = command.split_whitespace().collect();
    let start = if words.starts_with(&["cargo", "run"]) {
        let package = words.windows(2).find(|pair| ["-p", "--bin", "--example"].contains(&pair[0]));
        let runs_program = package.map_or("coterie", |pair| pair[1]) == program;
        words.iter().position(|word| runs_program && *word == "--")?
    } else {
        (0..words.len()).find(|&index| {
            let before = words[..index].last();
            let is_command = before.is_none_or(|word| {
                BEFORE_PROGRAM.contains(word) || (word.contains('=') && !word.starts_with('-'))
            });
            is_command && words[index].rsplit('/').next() == Some(program)
        })?
    };
    Some(words[start + 1..].iter().map(|word| (*word).to_owned()).collect())
}
