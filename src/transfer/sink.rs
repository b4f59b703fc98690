//! Writes the entries of a scan in a format, and counts what the format cannot hold.

use std::io::{self, Write};

use serde::Serialize;

use super::encoding;
use super::format::Format;
use super::record::{Record, Register, key_label};
use super::syntax::{csv, spreadsheet, tsv};
use crate::client::Entry;
use crate::item::item_of;
use crate::proto::RegisterEntry;
use crate::protocol::register::Kind;
use crate::term;

/// What was done.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Records written, including registers.
    pub records: u64,
    /// Bytes written, before compression.
    pub bytes: u64,
    /// Keys with concurrent values that were left out.
    pub with_siblings: u64,
    /// Records that were written without their expiry.
    pub expiry_dropped: u64,
    /// Items of groups written.
    #[serde(skip_serializing_if = "is_zero")]
    pub items: u64,
    /// Registers written.
    #[serde(skip_serializing_if = "is_zero")]
    pub registers: u64,
    /// Register groups that may not be as of one instant.
    #[serde(skip_serializing_if = "is_zero")]
    pub changed_groups: u64,
    /// Registers that the format cannot hold.
    #[serde(skip_serializing_if = "is_zero")]
    pub registers_omitted: u64,
    /// Records of TSV with a cell that a spreadsheet could run as a formula.
    #[serde(skip_serializing_if = "is_zero")]
    pub with_formulas: u64,
    /// Records of CSV or TSV with a cell that a spreadsheet would reformat as a number or a date.
    #[serde(skip_serializing_if = "is_zero")]
    pub with_reformattable_text: u64,
}

impl Summary {
    /// What the file lacks.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.registers_omitted > 0 {
            warnings.push(format!(
                "left out {}, which this format cannot tell from ordinary keys (NDJSON and \
                 `coterie backup` keep registers)",
                term::count(self.registers_omitted, "register")
            ));
        }
        if self.expiry_dropped > 0 {
            warnings.push(format!(
                "{} with a TTL; this format cannot hold expiry, so imported values will not \
                 expire (NDJSON and `coterie backup` keep it)",
                term::count(self.expiry_dropped, "key")
            ));
        }
        if self.with_siblings > 0 {
            warnings.push(format!(
                "{} with concurrent values; only the latest value was exported (`coterie backup` \
                 keeps all siblings)",
                term::count(self.with_siblings, "key")
            ));
        }
        if self.with_formulas > 0 {
            warnings.push(format!(
                "{} with text that a spreadsheet could run as a formula or take for a quotation; \
                 for a spreadsheet, use --format csv",
                term::count(self.with_formulas, "record")
            ));
        }
        if self.with_reformattable_text > 0 {
            warnings.push(format!(
                "{} with text that a spreadsheet would reformat as a number or a date, such as \
                 007; in a spreadsheet, open the columns as text",
                term::count(self.with_reformattable_text, "record")
            ));
        }
        warnings
    }
}

/// An export in progress.
pub struct Sink<W> {
    out: W,
    format: Format,
    line: Vec<u8>,
    summary: Summary,
}

impl<W: Write> Sink<W> {
    pub fn new(out: W, format: Format) -> Self {
        Self { out, format, line: Vec::new(), summary: Summary::default() }
    }

    /// The number of records so far.
    pub fn records(&self) -> u64 {
        self.summary.records
    }

    /// Writes an ordinary key.
    ///
    /// # Errors
    /// If writing fails.
    pub fn push(&mut self, entry: Entry) -> io::Result<()> {
        self.summary.with_siblings += u64::from(entry.siblings > 0);
        self.summary.items += u64::from(item_of(&entry.key).is_some());
        self.write(Record::new(entry.key, entry.value), entry.expires_ms)
    }

    /// Writes a register, if the format can hold it.
    ///
    /// # Errors
    /// If writing fails, or this build cannot decode the register.
    pub fn push_register(&mut self, entry: RegisterEntry) -> io::Result<()> {
        if self.format != Format::Ndjson {
            self.summary.registers_omitted += 1;
            return Ok(());
        }
        let kind =
            Kind::from_wire(entry.r#type).filter(|it| it.decode(entry.value.clone()).is_ok());
        let Some((database, kind)) = u8::try_from(entry.database).ok().zip(kind) else {
            let key = key_label(&entry.key);
            return Err(io::Error::other(format!(
                "cannot decode the register with the {key}; use a newer release"
            )));
        };
        self.summary.registers += 1;
        let register = Some(Register { database, kind });
        self.write(Record { register, ..Record::new(entry.key, entry.value) }, entry.expires_ms)
    }

    fn write(&mut self, record: Record, expires_ms: u64) -> io::Result<()> {
        let expires_ms = (expires_ms != 0).then_some(expires_ms);
        self.line.clear();
        self.count_spreadsheet_risks(&record);
        self.format.encode(&Record { expires_ms, ..record }, &mut self.line);
        if self.summary.records == 0 {
            self.start()?;
        }
        self.out.write_all(&self.line)?;
        self.summary.records += 1;
        self.summary.bytes += self.line.len() as u64;
        self.summary.expiry_dropped +=
            u64::from(expires_ms.is_some() && self.format != Format::Ndjson);
        Ok(())
    }

    /// Released importers would not undo a new protection, so these cells are only counted.
    fn count_spreadsheet_risks(&mut self, record: &Record) {
        let (is_tsv, item) = match self.format {
            Format::Ndjson => return,
            Format::Csv => (false, None),
            Format::Tsv => (true, None),
            Format::GroupedCsv => (false, item_of(&record.key)),
            Format::GroupedTsv => (true, item_of(&record.key)),
        };
        let names = item.iter().flat_map(|item| [&item.group[..], &item.sort[..]]);
        let mut cells = names.chain([&record.key[..], &record.value[..]]);
        self.summary.with_formulas +=
            u64::from(is_tsv && cells.clone().any(spreadsheet::is_active));
        // CSV has an apostrophe before a sign.
        let is_bare = |cell: &[u8]| is_tsv || !matches!(cell, [b'+' | b'-', ..]);
        self.summary.with_reformattable_text +=
            u64::from(cells.any(|cell| is_bare(cell) && spreadsheet::is_converted(cell)));
    }

    /// Flushes the output.
    ///
    /// # Errors
    /// If writing fails.
    pub fn finish(mut self) -> io::Result<Summary> {
        if self.summary.records == 0 {
            self.start()?;
        }
        self.out.flush()?;
        Ok(self.summary)
    }

    /// Writes what precedes the first line.
    fn start(&mut self) -> io::Result<()> {
        let start: &[u8] = match self.format {
            Format::Csv => csv::HEADER,
            Format::GroupedCsv => csv::GROUPED_HEADER,
            Format::GroupedTsv => tsv::GROUPED_HEADER,
            // Import skips a blank line, and then does not take the key for a byte order mark.
            Format::Tsv if encoding::would_be_decoded(&self.line) => b"\n",
            Format::Tsv | Format::Ndjson => b"",
        };
        self.summary.bytes += start.len() as u64;
        self.out.write_all(start)
    }
}

/// Counts of registers are left out if they are zero, so that other stores get the released output.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The part of a summary that counts registers, if there were any.
pub fn including(registers: u64) -> String {
    match registers {
        0 => String::new(),
        _ => format!(", including {}", term::count(registers, "register")),
    }
}
