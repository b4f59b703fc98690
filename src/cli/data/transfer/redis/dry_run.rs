//! `import --from-redis --dry-run`: what would not work after a move. It reads as an import does.

use std::io;

use coterie_base::SmallMap;
use coterie_protocol::model::register::Kind;
use coterie_redis::Support;
use serde::Serialize;

use super::info::Info;
use super::keys::Keys;
use crate::data::transfer::record::key_label;
use crate::data::transfer::skipped::Skipped;
use crate::data::transfer::source::Source as _;
use crate::support::term;
use crate::support::term::ProgressMeter;

/// Calls by the name of their command.
type Calls = SmallMap<String, u64>;

#[derive(Default, Serialize)]
pub struct Report {
    /// The keys that an import would copy, by type.
    types: SmallMap<&'static str, u64>,
    bytes: u64,
    largest_value_bytes: usize,
    skipped: Skipped,
    unsupported_commands: Calls,
    conditional_commands: Calls,
    administrative_commands: Calls,
    /// What else would not work, or could not be read.
    problems: Vec<String>,
    warnings: Vec<String>,
    unknown: Vec<String>,
}

impl Report {
    pub fn of(mut keys: Keys) -> Self {
        let mut report = Self::default();
        report.add_usage(&keys.survey.info);
        if let Err(error) = report.add_keys(&mut keys) {
            report.problems.push(error.to_string());
        }
        let remarks = keys.finish();
        report.problems.extend(remarks.errors);
        report.warnings.extend(remarks.notes);
        Self { skipped: remarks.skipped.unwrap_or_default(), ..report }
    }

    pub fn is_clean(&self) -> bool {
        self.unsupported_commands.is_empty()
            && self.problems.is_empty()
            && self.skipped.total() == 0
    }

    pub fn print(&self) -> anyhow::Result<()> {
        term::line(format_args!(
            "dry run: would import {} ({} bytes); the largest value has {} bytes",
            term::count(self.types.values().sum(), "key"),
            term::grouped(self.bytes),
            term::grouped(self.largest_value_bytes as u64),
        ))?;
        let types =
            self.types.iter().map(|(name, keys)| format!("{name}: {}", term::grouped(*keys)));
        section("Types", &types.collect::<Vec<_>>())?;
        section("Keys that would be skipped", &self.skipped.lines(""))?;
        section("Commands that would not work", &listed(&self.unsupported_commands))?;
        section("Other problems", &self.problems)?;
        section("Commands to check", &listed(&self.conditional_commands))?;
        section("Unsupported, but usually sent by tools", &listed(&self.administrative_commands))?;
        section("Warnings", &self.warnings)?;
        Ok(section("A dry run cannot know", &self.unknown)?)
    }

    fn add_usage(&mut self, info: &Info) {
        let commands: Calls = info.parts("cmdstat_", "calls");
        if commands.is_empty() {
            self.problems
                .push("no command was checked: INFO commandstats is unavailable".to_owned());
        }
        for (name, calls) in commands {
            match Support::of(&name) {
                Support::Full => continue,
                Support::Conditional(_) => self.conditional_commands.insert(name, calls),
                Support::Administrative => self.administrative_commands.insert(name, calls),
                Support::Missing => self.unsupported_commands.insert(name, calls),
            };
        }
        if info.number("maxmemory") > 0 && info.get("maxmemory_policy") != "noeviction" {
            self.warnings.push("the source evicts keys, and Coterie does not; use TTLs".to_owned());
        }
        let unknown = [
            "commands from before the source's last restart or CONFIG RESETSTAT",
            if info.is_replica() {
                "commands sent to its master"
            } else {
                "commands sent to its replicas"
            },
            "the options of commands, and the keys that each transaction or script uses",
            "whether subscribers need keyspace notifications, which Coterie lacks",
            "the cluster's limits.value_bytes; it assumes --value-bytes, by default 1 MiB",
        ];
        self.unknown = unknown.map(str::to_owned).into();
    }

    fn add_keys(&mut self, keys: &mut Keys) -> io::Result<()> {
        let progress = ProgressMeter::start("dry run", keys.total(), "keys");
        // For each kind of problem, the number of keys and the first one.
        let mut faults = SmallMap::<&str, (u64, String)>::new();
        let mut fault = |what, example| faults.entry(what).or_insert((0, example)).0 += 1;
        let outcome = loop {
            match keys.next() {
                Ok(Some(Ok(record))) => {
                    let kind = record.register.map_or(Kind::String, |it| it.kind);
                    if kind == Kind::String && record.value.starts_with(b"HYLL") {
                        fault("with a HyperLogLog", key_label(&record.key));
                    }
                    *self.types.entry(kind.name()).or_default() += 1;
                    self.bytes += (record.key.len() + record.value.len()) as u64;
                    self.largest_value_bytes = self.largest_value_bytes.max(record.value.len());
                    progress.set(self.types.values().sum());
                }
                Ok(Some(Err(error))) => fault("that could not be read", error.to_string()),
                end => break end.map(drop),
            }
        };
        progress.finish();
        for (what, (count, first)) in faults {
            self.problems.push(format!("{} {what}, such as {first}", term::count(count, "key")));
        }
        outcome
    }
}

fn listed(commands: &Calls) -> Vec<String> {
    let lines = commands.iter().map(|(name, calls)| {
        let shown = term::shown(name.to_uppercase().replace('|', " ").as_bytes());
        let line = format!("{shown} ({})", term::count(*calls, "call"));
        if let Support::Conditional(note) = Support::of(name) {
            format!("{line}: {note}")
        } else {
            line
        }
    });
    lines.collect()
}

fn section(title: &str, lines: &[String]) -> io::Result<()> {
    if !lines.is_empty() {
        term::line(format_args!("\n{title}:"))?;
    }
    lines.iter().try_for_each(|line| term::line(format_args!("  {line}")))
}
