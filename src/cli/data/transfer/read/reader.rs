//! The reader for every kind of import input. It holds one record at a time.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{bail, ensure};
use coterie_node::ports::TTL_MS_MAX;

use super::directory::Directory;
use super::json::Json;
use super::records::Records;
use super::rows::{Dialect, first_rows};
use super::stores::{Consul, DynamoDb, Etcd};
use super::table::Table;
use super::{envelope, header, lines, manifest, unpack};
use crate::data::transfer::as_registers;
use crate::data::transfer::clock::Clock;
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::findings::{ACCEPT_GAP, Findings};
use crate::data::transfer::format::Format;
use crate::data::transfer::input::Input;
use crate::data::transfer::options::{InputFormat, InputOptions};
use crate::data::transfer::precedence::{KNOWN_MAX, Occurrence, Occurrences};
use crate::data::transfer::prefix::prefixed;
use crate::data::transfer::record::{LineError, Parsed, Record, SourcePosition, check_value_size};
use crate::data::transfer::source::{Remarks, Source};
use crate::support::term;

/// The records of a file, a pipe or a directory.
pub struct Reader {
    records: Box<dyn Records>,
    /// The records of the last row that have not been returned.
    row: VecDeque<Record>,
    total: Option<u64>,
    findings: Findings,
    occurrences: Occurrences,
    started_ms: u64,
    seen: Seen,
}

/// What the input has had so far.
#[derive(Default)]
struct Seen {
    /// Anything but the changes of an incremental export, errors included.
    values: bool,
    changes: bool,
    end: bool,
}

impl Reader {
    /// Reads the start of `source` to find out what it holds. `name` is only a hint.
    ///
    /// # Errors
    /// If the input is ambiguous, or a kind of file that import cannot read.
    pub fn open(
        source: impl Read + Send + 'static,
        name: &Path,
        options: &InputOptions,
    ) -> anyhow::Result<Self> {
        let mut findings = Findings::new(options);
        let mut input = unpack::text(source, name, options)?;
        let format = options.format.unwrap_or_else(|| match detect(&mut input, name, options) {
            InputFormat::Ndjson => {
                envelope::detect(&mut input, options).unwrap_or(InputFormat::Ndjson)
            }
            format => format,
        });
        if matches!(options.format, None | Some(InputFormat::Dynamodb)) {
            ensure!(!is_ion(input.head().bytes), manifest::ION);
        }
        refuse_unused_flags(format, options)?;
        let records: Box<dyn Records> = match format {
            InputFormat::Ndjson => Box::new(Json::open(input, options)),
            InputFormat::Dynamodb => Box::new(DynamoDb::open(input, options)),
            InputFormat::Etcd => Box::new(Etcd::open(input, options)?),
            InputFormat::Consul => Box::new(Consul::open(input)),
            _ => Box::new(Table::open(input, format, options, &mut findings)?),
        };
        Ok(Self::new(records, findings))
    }

    /// Checks the files of a DynamoDB export, or of several of one table.
    ///
    /// # Errors
    /// If the directory holds no such export, or an incomplete or damaged one.
    pub fn open_directory(path: &Path, options: &InputOptions) -> anyhow::Result<Self> {
        ensure!(
            matches!(options.format, None | Some(InputFormat::Dynamodb)),
            "{} is a directory, which only --format dynamodb reads",
            path.display()
        );
        let mut findings = Findings::new(options);
        let listing = manifest::find(path, &mut findings)?;
        if !findings.gaps().is_empty() && !options.allow_incomplete {
            bail!("{}; nothing was imported; {ACCEPT_GAP}", findings.gaps().join("; "));
        }
        refuse_unused_flags(InputFormat::Dynamodb, options)?;
        let total = listing.items;
        let records = Box::new(Directory::open(listing, options));
        Ok(Self { total, ..Self::new(records, findings) })
    }

    fn new(records: Box<dyn Records>, findings: Findings) -> Self {
        let (occurrences, started_ms) = (Occurrences::default(), findings.options().clock.now_ms());
        let (row, seen) = (VecDeque::new(), Seen::default());
        Self { records, row, total: None, findings, occurrences, started_ms, seen }
    }

    /// Queues what the flags make of a row.
    fn take_row(&mut self, parsed: Parsed) -> Result<(), LineError> {
        let options = self.findings.options();
        let record = prefixed(storable(parsed?)?, options.prefix())?;
        if record.register.is_some() {
            self.row.push_back(record);
        } else if options.registers {
            // An expired value must neither hide a live sibling, nor count as a conflict.
            let record =
                if record.has_siblings() { record.applied_at(self.started_ms) } else { record };
            let was_imported = |it: &Record| self.occurrences.has_key_of(it);
            let records = as_registers::convert(record, options, was_imported)?;
            records.into_iter().for_each(|it| self.queue_with_lifetime(it));
        } else {
            self.queue_with_lifetime(record);
        }
        Ok(())
    }

    /// Applies the rules of expiry, as of the start of the import.
    fn queue_with_lifetime(&mut self, mut record: Record) {
        if record.expires_ms.take_if(|at| *at > self.started_ms + TTL_MS_MAX).is_some() {
            self.findings.count(Doubt::TtlBeyondLimit, self.records.place());
        }
        // The last record of a key wins even if it has expired: `applied_at` turns an expired update into a deletion.
        record.is_update |=
            record.has_expired(self.started_ms) && self.occurrences.has_key_of(&record);
        self.row.push_back(record.applied_at(self.started_ms));
    }
}

impl Source for Reader {
    fn next(&mut self) -> io::Result<Option<Parsed>> {
        loop {
            let Some(mut record) = self.row.pop_front() else {
                let next = self.records.next(&mut self.findings);
                self.seen.end = matches!(next, Ok(None));
                let Some(parsed) = next? else { return Ok(None) };
                let is_change = parsed.as_ref().is_ok_and(Record::is_change);
                *(if is_change { &mut self.seen.changes } else { &mut self.seen.values }) = true;
                match self.take_row(parsed) {
                    Ok(()) => continue,
                    Err(error) => return Ok(Some(Err(error))),
                }
            };
            // An expired record is not written, so it must not make a later record of its key a repeat.
            if !record.has_expired(self.started_ms) {
                let occurrence = self.occurrences.observe(&record, self.records.precedence());
                record.is_repeat = occurrence != Occurrence::First;
                match occurrence {
                    Occurrence::First | Occurrence::Repeat => {}
                    Occurrence::Conflict => {
                        let place = self.place();
                        self.findings.lose_rows(&|| conflict(&record, place));
                    }
                    Occurrence::Outdated => continue,
                }
            }
            return Ok(Some(Ok(record)));
        }
    }

    fn is_in_doubt(&self) -> bool {
        self.findings.is_in_doubt()
    }

    fn place(&self) -> SourcePosition {
        self.records.place()
    }

    fn clock(&self) -> Clock {
        self.findings.options().clock
    }

    fn total(&self) -> Option<u64> {
        self.total.map(|rows| rows * (1 + self.findings.options().counters().count() as u64))
    }

    fn finish(&mut self) -> Remarks {
        let mut findings = std::mem::take(&mut self.findings);
        if self.seen.end {
            self.records.finish(&mut findings);
        }
        if self.seen.changes && !self.seen.values {
            findings.note(
                "the input has only changes, which make a complete copy only after an import of \
                 the exports before them",
            );
        }
        let replaced = self.occurrences.replaced;
        if replaced.is_estimate {
            let keys = term::grouped(KNOWN_MAX as u64);
            findings.note(format!(
                "only the first {keys} keys were checked for repeats; a repeat of a later key \
                 counts as an existing key"
            ));
        }
        let allow_incomplete = findings.options().allow_incomplete;
        let mut remarks = Remarks { replaced, ..findings.into_remarks() };
        // A program that has failed leaves an empty file. Only a manifest can say that it is right.
        let is_empty = self.seen.end && !self.seen.values && !self.seen.changes;
        if is_empty && self.total != Some(0) && remarks.errors.is_empty() {
            let problem = "the input contains no records".to_owned();
            remarks.fail_unless(allow_incomplete, problem, ACCEPT_GAP);
        }
        remarks
    }
}

/// A value that no cluster accepts is neither queued nor sent.
fn storable(record: Record) -> Parsed {
    record.values().try_for_each(|(value, _)| check_value_size(value.len()))?;
    Ok(record)
}

fn conflict(record: &Record, place: SourcePosition) -> String {
    format!(
        "{place} replaces an earlier record of {}; if the rows are distinct, repeat --sort-column or \
         --key-column for each column that tells them apart",
        record.label()
    )
}

/// A flag without effect shows that the input is not what the user expects.
fn refuse_unused_flags(format: InputFormat, options: &InputOptions) -> anyhow::Result<()> {
    match options.unused_flags(format).next() {
        Some(flag) => bail!("{flag} does not apply to {}; omit it, or use --format", format.name()),
        None => Ok(()),
    }
}

/// A TSV export can start with any key, but has a tab after it.
fn is_ion(head: &[u8]) -> bool {
    head.starts_with(b"$ion_1_0 {") && !head.contains(&b'\t')
}

/// Guesses the format. The file's extension decides unless `--delimiter` or the first line contradicts it.
fn detect(input: &mut Input, name: &Path, options: &InputOptions) -> InputFormat {
    let head = input.head().bytes;
    let (has_tab, is_json) = (head.contains(&b'\t'), starts_like_json(head));
    let has_bracket = matches!(head.trim_ascii_start(), [b'{' | b'[', ..]);
    match Format::of_name(name) {
        Some(Format::Ndjson) if is_json => InputFormat::Ndjson,
        _ if options.delimiter.is_some() => InputFormat::Csv,
        Some(Format::Ndjson) => InputFormat::Ndjson,
        Some(Format::Tsv) if has_tab => InputFormat::Tsv,
        Some(Format::Tsv) if !is_json => by_header(input, options).unwrap_or(InputFormat::Tsv),
        // Earlier releases exported NDJSON to every name but *.tsv, also to *.csv and *.tsv.gz.
        _ if is_json => InputFormat::Ndjson,
        Some(_) => InputFormat::Csv,
        None if has_bracket && !has_tab => InputFormat::Ndjson,
        None => by_header(input, options).unwrap_or_else(|| by_rows(input)),
    }
}

fn by_header(input: &mut Input, options: &InputOptions) -> Option<InputFormat> {
    let dialect = Dialect::tabs(true, lines::line_end(input));
    let delimiter = header::delimiter(input.sample(), dialect, options)?;
    Some(if delimiter == b'\t' { InputFormat::Tsv } else { InputFormat::Csv })
}

/// Guesses from the shape of the first rows: TSV if at least half have a tab, CSV if a comma or a semicolon splits all
/// of them into pairs or all into more cells, and otherwise NDJSON.
fn by_rows(input: &mut Input) -> InputFormat {
    let dialect = Dialect::tabs(true, lines::line_end(input));
    let sample = input.sample();
    let plain = first_rows(sample, Dialect { quoted: false, ..dialect });
    let with_tabs = plain.iter().filter(|row| row.width() > 1).count();
    let has_pairs = |delimiter| {
        let rows = first_rows(sample, Dialect { delimiter, ..dialect });
        let pairs = rows.iter().filter(|row| row.width() > 1 && row.used_width() <= 2).count();
        let wide = rows.iter().filter(|row| row.width() > 2).count();
        !rows.is_empty() && (pairs == rows.len() || wide == rows.len())
    };
    let has_json = plain.iter().any(|row| row.width() == 1 && starts_like_json(row.cell(0)));
    if header::sep_line(sample.bytes).is_some() {
        InputFormat::Csv
    } else if !has_json && 2 * with_tabs >= plain.len() {
        InputFormat::Tsv
    } else if !has_json && (has_pairs(b',') || has_pairs(b';')) {
        InputFormat::Csv
    } else {
        // Its errors name `--format`.
        InputFormat::Ndjson
    }
}

/// A key such as `{user}:1` or `[draft]` does not start like JSON.
fn starts_like_json(text: &[u8]) -> bool {
    let [b'{' | b'[', rest @ ..] = text.trim_ascii_start() else { return false };
    rest.trim_ascii_start().first().is_none_or(|next| b"\"{}[]".contains(next))
}
