//! Reads cqlsh's CSV, and any table whose records a [`Mapping`] builds.

use std::collections::BTreeSet;
use std::io;

use anyhow::bail;

use super::header::Header;
use super::records::Records;
use super::rows::{Dialect, Fault, Row, Rows};
use super::table::BAD_QUOTE;
use super::{cells, layout, lines};
use crate::cli::transfer::doubt::Doubt;
use crate::cli::transfer::findings::Findings;
use crate::cli::transfer::input::Input;
use crate::cli::transfer::mapping::value::{Column, Value, blob};
use crate::cli::transfer::mapping::{Mapping, position};
use crate::cli::transfer::options::{InputFormat, InputOptions, Loss};
use crate::cli::transfer::record::{LineError, Parsed, Place, excerpt};
use crate::cli::transfer::syntax::cqlsh::Unescaper;

const BAD_CQLSH_QUOTE: &str = "a quote that cqlsh would have written as \\\"; if quotes are doubled, \
                               use --format csv";

pub struct MappedTable {
    rows: Rows<Input>,
    row: Row,
    header: Header,
    /// The role of each column of the header.
    roles: Vec<Role>,
    mapping: Mapping,
    decoder: Decoder,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Unused,
    /// Part of the key, or the value.
    Stored,
    /// Only in the JSON of the row, or described by a flag.
    Other,
}

struct Decoder {
    format: InputFormat,
    options: InputOptions,
    cqlsh: Unescaper,
}

impl MappedTable {
    /// Inspects the start of the table.
    ///
    /// # Errors
    /// If it lacks a column that the flags need, or its rows would become JSON with a repeated name.
    pub fn open(
        mut input: Input,
        format: InputFormat,
        options: &InputOptions,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let dialect = Dialect {
            delimiter: b',',
            quoted: format != InputFormat::Tsv,
            escaped: format == InputFormat::Cqlsh,
            trim: options.trim,
            line_end: lines::line_end(&mut input),
        };
        let header = Header::find(input.sample(), dialect, format, options, findings)?;
        let mut seen = BTreeSet::new();
        if options.value_json
            && let Some(name) = header.names.iter().find(|name| !seen.insert(*name))
        {
            let name = excerpt(name.as_bytes());
            bail!("several columns are named {name}; rename them with --columns and --header");
        }
        let mut cqlsh = Unescaper::new(header.dialect.delimiter, options.cqlsh_backslashes);
        for row in layout::first_rows(input.sample(), header.dialect) {
            (0..row.width()).for_each(|column| cqlsh.learn(cells::written(&row, column)));
        }
        let names_expiry =
            options.expires_column.is_some() || options.allow_loss.contains(&Loss::Expiry);
        if format == InputFormat::Cqlsh && !names_expiry {
            findings.fail(
                "cqlsh does not export TTLs, so the rows would never expire; if the table has none, \
                 use --allow-loss expiry, or else name a column of yours with --expires-column",
            );
        }
        let mapping = Mapping::new(options);
        Ok(Self {
            rows: Rows::new(input, header.dialect),
            row: Row::for_records(),
            roles: roles(&header.names, &mapping, options),
            header,
            mapping,
            decoder: Decoder { format, options: options.clone(), cqlsh },
        })
    }

    fn bad_quote(&self) -> &'static str {
        if self.header.dialect.escaped { BAD_CQLSH_QUOTE } else { BAD_QUOTE }
    }

    fn check(&self) -> Result<(), LineError> {
        let (found, width) = (self.row.width(), self.header.names.len());
        match self.row.fault {
            Some(Fault::Quote | Fault::RunawayQuote) => Err(LineError::new(self.bad_quote())),
            Some(Fault::LineBreak) => Err(LineError::new(
                "a line break inside a field; use --format tsv-quoted if the field is quoted",
            )),
            None if found >= width && self.row.used_width() <= width => Ok(()),
            None | Some(Fault::TooManyCells) => Err(LineError(format!(
                "expected {width} fields, but found {found}; check --format, --delimiter and \
                 --columns"
            ))),
        }
    }

    fn record(&mut self, findings: &mut Findings) -> Parsed {
        self.check()?;
        let place = self.place();
        let (mut columns, mut doubts) = (Vec::new(), Vec::new());
        for (at, (name, &role)) in self.header.names.iter().zip(&self.roles).enumerate() {
            if role == Role::Unused && !self.row.cell(at).is_empty() {
                findings.count_ignored(name, place);
            }
            let value = self.decoder.value(&self.row, at, name, role, &mut doubts)?;
            columns.push(Column { name: name.into(), value });
        }
        let is_name = |(cell, name): (&[u8], &String)| cell == name.as_bytes();
        if self.row.cells().zip(&self.header.names).all(is_name) {
            doubts.push(Doubt::Header);
        }
        let record = self.mapping.record(columns, place, findings)?;
        findings.count_each(doubts, place);
        Ok(record)
    }
}

impl Records for MappedTable {
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>> {
        while self.rows.read(&mut self.row)? {
            if self.row.fault == Some(Fault::RunawayQuote) {
                return Err(io::Error::other(self.bad_quote()));
            }
            if self.row.line <= self.header.line {
                continue;
            }
            if self.row.is_cut {
                findings.add_gap(format!(
                    "{} lacks the line break that cqlsh writes after every row, so the file may be \
                     truncated; copy or export it again",
                    self.place()
                ));
            }
            // A part of a value would stand in the way of the next import.
            if !self.row.is_cut || self.decoder.options.allow_incomplete {
                return Ok(Some(self.record(findings)));
            }
        }
        Ok(None)
    }

    fn place(&self) -> Place {
        Place::line(self.row.line)
    }

    fn finish(&self, findings: &mut Findings) {
        self.mapping.finish(findings);
        if self.header.dialect.escaped {
            // Cassandra orders a partition by the types of its clustering columns.
            let unordered = std::mem::take(&mut findings.sort_columns).into_sentences();
            unordered.chain(self.decoder.cqlsh.contradiction()).for_each(|it| findings.fail(it));
        }
    }
}

impl Decoder {
    fn value(
        &mut self,
        row: &Row,
        column: usize,
        name: &str,
        role: Role,
        doubts: &mut Vec<Doubt>,
    ) -> Result<Value, LineError> {
        let options = &self.options;
        let is_sql_null = self.format == InputFormat::Tsv && row.cell(column) == br"\N";
        if role == Role::Unused || (is_sql_null && !options.literal) {
            return Ok(Value::Null);
        }
        if self.format != InputFormat::Cqlsh {
            return cells::field(row, column, self.format, options, doubts).map(Value::Text);
        }
        let (text, is_guess) = self.cqlsh.decode(cells::written(row, column))?;
        let is_untyped = !options.has_type(name);
        if text.is_empty() && is_untyped && role == Role::Other {
            return Ok(Value::Null);
        }
        let is_suspect = is_untyped && role == Role::Stored;
        doubts.extend(cells::applying([
            (Doubt::Backslashes, is_guess),
            (Doubt::NotUtf8, str::from_utf8(&text).is_err()),
            (Doubt::Blob, is_suspect && text.starts_with(b"0x") && blob(&text).is_some()),
            (Doubt::NullOrEmpty, is_suspect && text.is_empty()),
        ]));
        Ok(Value::Text(text))
    }
}

fn roles(names: &[String], mapping: &Mapping, options: &InputOptions) -> Vec<Role> {
    let names = names.iter().map(String::as_str);
    let mut roles = vec![if options.value_json { Role::Other } else { Role::Unused }; names.len()];
    let described = options.described_columns().map(|name| (name, Role::Other));
    let stored = mapping.required(names.clone()).into_iter().map(|name| (name, Role::Stored));
    for (name, role) in described.chain(stored) {
        if let Some(at) = position(names.clone(), name) {
            roles[at] = role;
        }
    }
    roles
}
