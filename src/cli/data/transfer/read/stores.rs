//! Reads the JSON that DynamoDB, etcd and Consul export.

use std::io;

use anyhow::ensure;

use super::json::stop_if_invalid;
use super::objects::Objects;
use super::records::Records;
use crate::data::transfer::findings::Findings;
use crate::data::transfer::input::Input;
use crate::data::transfer::mapping::Mapping;
use crate::data::transfer::options::InputOptions;
use crate::data::transfer::precedence::Precedence;
use crate::data::transfer::record::{LineError, Parsed, Record, SourcePosition, list};
use crate::data::transfer::syntax::base64_pairs::ETCD_RECORDS;
use crate::data::transfer::syntax::dynamodb::{Change, Document, PageEnd};
use crate::data::transfer::syntax::{Fields, base64_pairs, dynamodb};

/// The items of an export or a scan.
pub struct DynamoDb {
    objects: Objects,
    mapping: Mapping,
    /// Whether the flags name the key's attributes. No item can be imported without that.
    names_key: bool,
    /// Whether the value is the item with its type names, as `--literal` asks.
    keeps_types: bool,
    /// The end of the latest page of a scan. If the input's last page has a successor, items are missing.
    last_page: Option<PageEnd>,
    precedence: Precedence,
    /// Whether the input has more than changes.
    has_items: bool,
}

impl DynamoDb {
    pub fn open(input: Input, options: &InputOptions) -> Self {
        let value_json = options.value_column.is_none();
        let mapping = Mapping::for_dynamodb(&InputOptions { value_json, ..options.clone() });
        Self {
            objects: Objects::new(input, Some(dynamodb::ITEMS)),
            mapping,
            names_key: !options.key_column.is_empty() || options.names_items(),
            keeps_types: options.literal && value_json,
            last_page: None,
            has_items: false,
            precedence: Precedence::Unique,
        }
    }

    /// Goes on with the next file of the same export.
    pub fn continue_with(&mut self, input: Input) {
        self.objects = Objects::new(input, Some(dynamodb::ITEMS));
    }

    /// `None` for an object that is no item.
    fn decode(&mut self, findings: &mut Findings) -> Result<Option<Record>, LineError> {
        let document = Document::parse(self.objects.text())?;
        let (item, change) = match document {
            Document::Item(item) => (item, None),
            Document::Change(change) => (change.image.unwrap_or(change.keys), Some(change)),
            Document::PageEnd(end) => {
                self.end_page(end, findings);
                return Ok(None);
            }
        };
        self.precedence = change.as_ref().map_or(Precedence::Unique, |change| {
            change.micros.map_or(Precedence::Last, Precedence::Version)
        });
        let row = dynamodb::attributes(item)?;
        if !self.names_key {
            return Err(LineError(format!(
                "DynamoDB's output does not name the table's key; name the partition key with \
                 --key-column, or with --group-column and the sort key with --sort-column (found: \
                 {})",
                list(row.iter().map(|column| column.name.as_bytes()))
            )));
        }
        self.has_items |= change.is_none();
        if let Some(Change { keys, image, .. }) = change {
            // Changes alone may lack a column that a flag describes, so only full items can show that it is a typo.
            if !self.has_items {
                self.mapping.allow_unseen();
            }
            self.mapping.check_key(&dynamodb::attributes(keys)?, findings);
            if image.is_none() {
                return self.mapping.deletion(row, findings).map(Some);
            }
        }
        let mut record = self.mapping.record(row, self.objects.place(), findings)?;
        record.is_update = change.is_some();
        if self.keeps_types {
            if !record.counters.is_empty() {
                return Err(LineError::new(
                    "--literal would leave a stale counter in the item; omit it",
                ));
            }
            record.value = dynamodb::typed_json(item)?;
        }
        Ok(Some(record))
    }

    fn end_page(&mut self, end: PageEnd, findings: &mut Findings) {
        let PageEnd { has_token, count, scanned, .. } = end;
        let (found, place) = (self.objects.elements_of_object(), self.place());
        // The AWS CLI's count includes the items that --max-items has left to another call.
        let is_split = self.last_page.replace(end).is_some_and(|it| it.has_token) || has_token;
        if let Some(count) = count.filter(|&count| count != found && !is_split) {
            findings.add_gap(format!(
                "the page up to {place} has {found} items, but its Count is {count}"
            ));
        } else if let Some((count, scanned)) =
            count.zip(scanned).filter(|(count, scanned)| count < scanned)
        {
            findings.add_gap(format!(
                "the page up to {place} has {count} of the {scanned} items that were scanned; scan \
                 again without a filter"
            ));
        }
    }
}

impl Records for DynamoDb {
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>> {
        while self.objects.advance()? {
            match self.decode(findings).transpose() {
                // Every other item would fail in the same way.
                Some(Err(error)) if !self.names_key => return Err(io::Error::other(error)),
                Some(parsed) => return stop_if_invalid(parsed, self.objects.text()).map(Some),
                None => {}
            }
        }
        Ok(None)
    }

    fn place(&self) -> SourcePosition {
        self.objects.place()
    }

    fn precedence(&self) -> Precedence {
        self.precedence
    }

    fn finish(&self, findings: &mut Findings) {
        self.mapping.finish(findings);
        if self.last_page.as_ref().is_some_and(|it| it.has_more) {
            findings.add_gap(
                "its last page says that the table has more items; scan again without --max-items, \
                 --limit and --no-paginate",
            );
        }
    }
}

/// The keys of `etcdctl get -w json`.
pub struct Etcd {
    objects: Objects,
    /// Whether the user did not name the format.
    is_detected: bool,
    /// What the last response has left to later ones, if it says that there is more.
    rest: Option<Rest>,
    last_key: Vec<u8>,
    precedence: Precedence,
}

/// The end of a range that a response has only begun.
struct Rest {
    keys: u64,
    after: Vec<u8>,
    /// The keys up to `after` that the next response has again.
    overlap: u64,
}

impl Etcd {
    /// # Errors
    /// If the input seems to have been written with `--keys-only`, and would empty every key.
    pub fn open(mut input: Input, options: &InputOptions) -> anyhow::Result<Self> {
        let sample = input.sample().bytes;
        let has = |field: &[u8]| sample.windows(field.len()).any(|window| window == field);
        ensure!(
            options.allow_empty_values || has(b"\"value\"") || !has(b"\"key\""),
            "the first keys have no values, as after `etcdctl get --keys-only`; export again \
             without that flag, or use --allow-empty-values if the values are empty"
        );
        Ok(Self {
            objects: Objects::new(input, Some(ETCD_RECORDS)),
            is_detected: options.format.is_none(),
            rest: None,
            last_key: Vec::new(),
            precedence: Precedence::Unique,
        })
    }

    /// A response counts all keys from its first to the end of the range, whatever its limit.
    fn end_response(&mut self, count: Option<u64>, has_more: bool, findings: &mut Findings) {
        let (found, place) = (self.objects.elements_of_object(), self.place());
        let count = count.unwrap_or(found);
        // The next response counts the keys that were left, with or without those that it repeats.
        let is_continued =
            |rest: &Rest| [rest.keys, rest.keys.saturating_add(rest.overlap)].contains(&count);
        if let Some(Rest { keys, .. }) = self.rest.take().filter(|rest| !is_continued(rest)) {
            findings.add_gap(format!(
                "the response up to {place} counts {count} keys, but the one before it has left \
                 {keys}; run `etcdctl get` again without --limit"
            ));
        } else if !has_more && count != found {
            findings.add_gap(format!(
                "the response up to {place} has {found} keys, but its count is {count}"
            ));
        }
        let (keys, after) = (count.saturating_sub(found), std::mem::take(&mut self.last_key));
        self.rest = has_more.then_some(Rest { keys, after, overlap: 0 });
    }
}

impl Records for Etcd {
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>> {
        while self.objects.advance()? {
            let fields = Fields::parse(self.objects.text()).map_err(io::Error::other)?;
            let Some(has_more) = base64_pairs::etcd_page_end(&fields) else {
                self.precedence =
                    fields.number("mod_revision").map_or(Precedence::Unique, Precedence::Version);
                let parsed = base64_pairs::etcd(&fields, self.is_detected, self.place(), findings);
                if let Ok(Record { key, .. }) = &parsed {
                    self.last_key.clone_from(key);
                    self.rest.iter_mut().for_each(|it| it.overlap += u64::from(*key <= it.after));
                }
                return Ok(Some(parsed));
            };
            if base64_pairs::is_etcd_count(&fields) {
                return Err(io::Error::other(
                    "the response has a count but no keys; run `etcdctl get` again without \
                     --count-only",
                ));
            }
            let count = fields.number("count");
            self.end_response(count, has_more, findings);
        }
        Ok(None)
    }

    fn place(&self) -> SourcePosition {
        self.objects.place()
    }

    fn precedence(&self) -> Precedence {
        self.precedence
    }

    fn finish(&self, findings: &mut Findings) {
        if self.rest.is_some() {
            findings.add_gap(
                "its last response says that etcd has more keys; run `etcdctl get` again without \
                 --limit",
            );
        }
    }
}

/// The keys of `consul kv export`.
pub struct Consul(Objects);

impl Consul {
    pub fn open(input: Input) -> Self {
        Self(Objects::new(input, None))
    }
}

impl Records for Consul {
    fn next(&mut self, findings: &mut Findings) -> io::Result<Option<Parsed>> {
        if !self.0.advance()? {
            return Ok(None);
        }
        let fields = Fields::parse(self.0.text()).map_err(io::Error::other)?;
        Ok(Some(base64_pairs::consul(&fields, self.place(), findings)))
    }

    fn place(&self) -> SourcePosition {
        self.0.place()
    }
}
