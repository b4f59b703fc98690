//! Reads the rows of CSV and TSV, and has a [`Mapping`] turn them into records.

use std::collections::BTreeSet;
use std::io;

use anyhow::bail;

use super::cells::{self, Decoder, Role};
use super::header::{Header, is_tsv_header};
use super::lines;
use super::records::Records;
use super::rows::{Dialect, Fault, Row, Rows, first_rows};
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::findings::Findings;
use crate::data::transfer::input::Input;
use crate::data::transfer::mapping::value::Column;
use crate::data::transfer::mapping::{Mapping, position};
use crate::data::transfer::options::{InputFormat, InputOptions, Loss};
use crate::data::transfer::record::{LineError, Parsed, SourcePosition, excerpt};

const BAD_QUOTE: &str = "a quoted field does not end with a quote; write a quote inside a field as \
                         \"\", or use --format cqlsh if it is written as \\\"";
const BAD_CQLSH_QUOTE: &str = "a quote that cqlsh would have written as \\\"; if quotes are doubled, \
                               use --format csv";

pub struct Table {
    rows: Rows<Input>,
    row: Row,
    header: Header,
    /// The role of each column of the header.
    roles: Vec<Role>,
    /// A row may end after this many cells, because editors remove empty ones.
    width_min: usize,
    mapping: Mapping,
    decoder: Decoder,
}

impl Table {
    /// Inspects the start of the table.
    ///
    /// # Errors
    /// If it is ambiguous, lacks a column that the flags need, or its rows would become JSON with a repeated name.
    pub fn open(
        mut input: Input,
        format: InputFormat,
        options: &InputOptions,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let is_cqlsh = format == InputFormat::Cqlsh;
        let dialect = Dialect {
            escaped: is_cqlsh,
            trim: options.trim,
            ..Dialect::tabs(format != InputFormat::Tsv, lines::line_end(&mut input))
        };
        let header = Header::find(input.sample(), dialect, format, findings);
        // A read error may have cut the sample short, and is then the real cause.
        let header = header.map_err(|doubt| input.take_error().map_or(doubt, Into::into))?;
        let mut seen = BTreeSet::new();
        if options.value_json
            && let Some(name) = header.names.iter().find(|name| !seen.insert(*name))
        {
            let name = excerpt(name.as_bytes());
            bail!("several columns are named {name}; rename them with --columns and --header");
        }
        let mut decoder = Decoder::new(&header, format, options);
        // A later row may prove how many backslashes stand for one, so the sample is studied before any cell is
        // decoded.
        if let Some(cqlsh) = &mut decoder.cqlsh {
            for row in first_rows(input.sample(), header.dialect) {
                (0..row.width()).for_each(|column| cqlsh.learn(cells::written(&row, column)));
            }
        }
        if is_cqlsh
            && options.expires_column.is_none()
            && !options.allow_loss.contains(&Loss::Expiry)
        {
            findings.fail(
                "cqlsh does not export TTLs, so the rows would never expire; if the table has none, \
                 use --allow-loss expiry, or else name a column of yours with --expires-column",
            );
        }
        let mapping = Mapping::new(options);
        let roles = roles(&header.names, &mapping, options);
        // With cqlsh's output, or flags that describe whole rows, a short row is an error. Otherwise a row only has to
        // reach its key and its value.
        let is_exact = is_cqlsh || options.needs_mapping() || !options.columns.is_empty();
        let last = roles.iter().rposition(|it| is_exact || matches!(it, Role::Name | Role::Value));
        let (rows, row) = (Rows::new(input, header.dialect), Row::for_records());
        Ok(Self {
            rows,
            row,
            header,
            roles,
            width_min: last.map_or(0, |it| it + 1),
            mapping,
            decoder,
        })
    }

    fn bad_quote(&self) -> &'static str {
        if self.header.dialect.escaped { BAD_CQLSH_QUOTE } else { BAD_QUOTE }
    }

    fn check(&self) -> Result<(), LineError> {
        let (row, dialect) = (&self.row, self.header.dialect);
        let (found, width) = (row.width(), self.header.names.len());
        let advice = match row.fault {
            Some(Fault::Quote | Fault::RunawayQuote) => {
                return Err(LineError::new(self.bad_quote()));
            }
            Some(Fault::LineBreak) => {
                return Err(LineError::new(
                    "a line break inside a field; use --format tsv-quoted if the field is quoted",
                ));
            }
            None if found >= self.width_min && row.used_width() <= width => return Ok(()),
            _ if !dialect.quoted && found > width => {
                "if a field with a tab is quoted, use --format tsv-quoted"
            }
            _ if !dialect.quoted => "for commas or semicolons, use --format csv",
            _ if !dialect.escaped && row.cells().any(|cell| cell.ends_with(b"\\")) => {
                "if a backslash escapes each quote, use --format cqlsh"
            }
            _ if found > width => "put quotes around a field that contains the delimiter",
            _ => "check --delimiter and --columns",
        };
        Err(LineError(format!("expected {width} fields, but found {found}; {advice}")))
    }

    fn record(&mut self, findings: &mut Findings) -> Parsed {
        self.check()?;
        let place = self.place();
        let mut columns = Vec::with_capacity(self.roles.len());
        let mut doubts =
            Vec::from_iter(self.header.is_repeated_by(&self.row).then_some(Doubt::Header));
        for (at, (name, &role)) in self.header.names.iter().zip(&self.roles).enumerate() {
            let value =
                self.decoder.value(cells::written(&self.row, at), name, role, &mut doubts)?;
            columns.push(Column { name: name.into(), value });
        }
        // A misread cell may be why the row fails, so its doubt counts in any case.
        findings.count_each(doubts, place);
        self.mapping.record(columns, place, findings)
    }
}

impl Records for Table {
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>> {
        while self.rows.read(&mut self.row)? {
            if self.row.fault == Some(Fault::RunawayQuote) {
                return Err(io::Error::other(self.bad_quote()));
            }
            let is_moved_header = !self.header.dialect.quoted && is_tsv_header(&self.row);
            if self.row.line <= self.header.line || is_moved_header {
                continue;
            }
            if self.row.is_cut {
                findings.add_gap(format!(
                    "{} lacks the line break that cqlsh writes after every row, so the file may be \
                     truncated; copy or export it again",
                    self.place()
                ));
            }
            // A cut row may hold part of a value, which the next import would keep as an existing key.
            if !self.row.is_cut || findings.options().allow_incomplete {
                return Ok(Some(self.record(findings)));
            }
        }
        Ok(None)
    }

    fn place(&self) -> SourcePosition {
        SourcePosition::line(self.row.line)
    }

    fn finish(&self, findings: &mut Findings) {
        self.mapping.finish(findings);
        if let Some(cqlsh) = &self.decoder.cqlsh {
            // Cassandra orders a partition by the types of its clustering columns. Sorting them as text would change
            // that order, so what is a warning for other formats is an error here.
            let unordered = std::mem::take(&mut findings.sort_columns).into_sentences();
            unordered.chain(cqlsh.contradiction()).for_each(|it| findings.fail(it));
        }
    }
}

/// The role of each column. Later assignments override earlier ones, so a name outranks the value, and both outrank
/// `Other`.
fn roles(names: &[String], mapping: &Mapping, options: &InputOptions) -> Vec<Role> {
    let names = names.iter().map(String::as_str);
    let mut roles = vec![if options.value_json { Role::Other } else { Role::Unused }; names.len()];
    let others = options.described_columns().chain(["key", "group", "sort"]);
    let mut assigned: Vec<_> = others.map(|name| (name, Role::Other)).collect();
    assigned.extend(mapping.value_column().map(|name| (name, Role::Value)));
    assigned.extend(mapping.naming(names.clone()).into_iter().map(|name| (name, Role::Name)));
    for (name, role) in assigned {
        if let Some(at) = position(names.clone(), name) {
            roles[at] = role;
        }
    }
    roles
}
