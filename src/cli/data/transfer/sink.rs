//! Writes the entries of a scan in a format, and refuses what the format cannot hold.

use std::io::{self, Write};

use clap::ValueEnum;
use coterie_base::item::item_of;
use coterie_client::Entry;
use coterie_proto as proto;
use coterie_proto::RegisterEntry;
use coterie_protocol::model::register::Kind;
use serde::Serialize;

use super::format::Format;
use super::record::{Record, Register, Sibling, key_label};
use super::syntax::spreadsheet;
use crate::support::term;

/// What CSV and TSV cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Loss {
    /// Times of expiry.
    Expiry,
    /// All of a key's concurrent values but the latest.
    Siblings,
    /// Registers, which include all Redis keys.
    Registers,
}

/// What to write.
#[derive(Clone, Debug)]
pub struct Form {
    pub format: Format,
    pub allowed_losses: Vec<Loss>,
}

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
    /// Why the registers may show half of a transaction.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub torn: Vec<String>,
    /// Registers that the format cannot hold.
    #[serde(skip_serializing_if = "is_zero")]
    pub registers_omitted: u64,
    /// Records of CSV or TSV with a cell that a spreadsheet would reformat as a number or a date.
    #[serde(skip_serializing_if = "is_zero")]
    pub with_reformattable_text: u64,
}

impl Summary {
    /// The losses that the user has allowed, and advice for spreadsheets.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let reformatted =
            "with text that a spreadsheet would reformat, such as 007; open the columns as text";
        [
            (self.registers_omitted, "register", "left out"),
            (self.expiry_dropped, "key", "written without expiry"),
            (self.with_siblings, "key", "written without older concurrent values"),
            (self.with_reformattable_text, "record", reformatted),
        ]
        .into_iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, noun, what)| format!("{} {what}", term::count(count, noun)))
    }
}

/// An export in progress.
pub struct Sink<W> {
    out: W,
    format: Format,
    allowed_losses: Vec<Loss>,
    /// What is still to be written. The header waits here, so that an export which fails at once prints nothing.
    line: Vec<u8>,
    summary: Summary,
}

impl<W: Write> Sink<W> {
    pub fn new(out: W, Form { format, allowed_losses }: Form) -> Self {
        Self {
            out,
            format,
            allowed_losses,
            line: format.header().into(),
            summary: Summary::default(),
        }
    }

    /// The number of records so far.
    pub fn records(&self) -> u64 {
        self.summary.records
    }

    /// Writes an ordinary key.
    ///
    /// # Errors
    /// If writing fails, or the format cannot hold the key.
    pub fn push(&mut self, entry: Entry) -> io::Result<()> {
        let sibling = |it: proto::Sibling| Sibling {
            value: it.value.into(),
            expires_ms: expiry(it.expires_ms),
        };
        // `entry.all` starts with the latest value, which `entry.value` repeats.
        let record = Record {
            expires_ms: expiry(entry.expires_ms),
            siblings: entry.all.into_iter().skip(1).map(sibling).collect(),
            has_concurrent_delete: entry.concurrent_delete,
            ..Record::new(entry.key, entry.value)
        };
        if self.format != Format::Ndjson {
            if record.expires_ms.is_some() {
                self.lose(Loss::Expiry, &record)?;
            }
            if entry.siblings > 0 || entry.concurrent_delete {
                self.lose(Loss::Siblings, &record)?;
            }
        }
        self.summary.items += u64::from(item_of(&record.key).is_some());
        self.write(&record)
    }

    /// Writes a register.
    ///
    /// # Errors
    /// If writing fails, the format cannot hold the register, or this build cannot decode it.
    pub fn push_register(&mut self, entry: RegisterEntry) -> io::Result<()> {
        if self.format != Format::Ndjson {
            // This record is never written. It only names the register in the error.
            let register = Some(Register { database: 0, kind: Kind::String });
            return self.lose(Loss::Registers, &Record { register, ..Record::new(entry.key, "") });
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
        let expires_ms = expiry(entry.expires_ms);
        self.write(&Record { expires_ms, register, ..Record::new(entry.key, entry.value) })
    }

    /// Counts what the format cannot hold of a record, if the user has allowed that loss.
    fn lose(&mut self, loss: Loss, record: &Record) -> io::Result<()> {
        let (count, what, name) = match loss {
            Loss::Expiry => (&mut self.summary.expiry_dropped, "the expiry of ", "expiry"),
            Loss::Siblings => {
                (&mut self.summary.with_siblings, "the concurrent values of ", "siblings")
            }
            Loss::Registers => (&mut self.summary.registers_omitted, "", "registers"),
        };
        *count += 1;
        if self.allowed_losses.contains(&loss) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "CSV and TSV cannot hold {what}{}; export to NDJSON, which holds everything, or use \
             --allow-loss {name}",
            record.label()
        )))
    }

    fn write(&mut self, record: &Record) -> io::Result<()> {
        self.count_reformattable(record);
        self.format.encode(record, &mut self.line);
        self.summary.records += 1;
        self.write_line()
    }

    fn write_line(&mut self) -> io::Result<()> {
        self.out.write_all(&self.line)?;
        self.summary.bytes += self.line.len() as u64;
        self.line.clear();
        Ok(())
    }

    /// These cells are only counted, because a protection would change ordinary numbers and dates.
    fn count_reformattable(&mut self, record: &Record) {
        let item = match self.format {
            Format::Ndjson => return,
            Format::Csv | Format::Tsv => None,
            Format::GroupedCsv | Format::GroupedTsv => item_of(&record.key),
        };
        let names = item.iter().flat_map(|item| [&item.group[..], &item.sort[..]]);
        let mut cells = names.chain([&record.key[..], &record.value[..]]);
        // A leading sign is left to the protection against formulas.
        let is_bare = |cell: &[u8]| !matches!(cell, [b'+' | b'-', ..]);
        self.summary.with_reformattable_text +=
            u64::from(cells.any(|cell| is_bare(cell) && spreadsheet::is_converted(cell)));
    }

    /// Flushes the output.
    ///
    /// # Errors
    /// If writing fails.
    pub fn finish(mut self) -> io::Result<Summary> {
        self.write_line()?;
        self.out.flush()?;
        Ok(self.summary)
    }
}

fn expiry(expires_ms: u64) -> Option<u64> {
    (expires_ms != 0).then_some(expires_ms)
}

/// Leaves a count of zero out of the JSON, so that output without the counted feature keeps its released fields.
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
