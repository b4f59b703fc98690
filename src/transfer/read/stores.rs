//! Reads the JSON that DynamoDB, etcd and Consul export.

use std::io;

use anyhow::ensure;

use super::json::stop_if_invalid;
use super::objects::Objects;
use super::records::Records;
use crate::transfer::input::Input;
use crate::transfer::mapping::Mapping;
use crate::transfer::options::InputOptions;
use crate::transfer::record::{LineError, Parsed, Place, Record, list};
use crate::transfer::syntax::Fields;
use crate::transfer::syntax::base64_pairs::{self, ETCD_RECORDS};
use crate::transfer::syntax::dynamodb::{self, Document};
use crate::transfer::warnings::Warnings;

/// The items of an export or a scan.
pub struct DynamoDb {
    objects: Objects,
    mapping: Mapping,
    names_key: bool,
    keeps_types: bool,
    /// Whether the last page says that another follows.
    has_more: bool,
}

impl DynamoDb {
    pub fn open(input: Input, options: &InputOptions) -> Self {
        let value_json = options.value_column.is_none();
        Self {
            objects: Objects::new(input, Some(dynamodb::ITEMS)),
            mapping: Mapping::for_typed_values(&InputOptions { value_json, ..options.clone() }),
            names_key: !options.key_column.is_empty() || options.names_items(),
            keeps_types: options.literal && value_json,
            has_more: false,
        }
    }

    /// Goes on with the next file of the same export.
    pub fn continue_with(&mut self, input: Input) {
        self.objects = Objects::new(input, Some(dynamodb::ITEMS));
    }

    /// `None` for an object that is no item.
    fn decode(&mut self, warnings: &mut Warnings) -> Result<Option<Record>, LineError> {
        let document = Document::parse(self.objects.text())?;
        let item = match document {
            Document::Item(item) | Document::Update(item) | Document::Deletion(item) => item,
            Document::PageEnd { has_more } => {
                self.has_more = has_more;
                return Ok(None);
            }
        };
        let row = dynamodb::attributes(item)?;
        if !self.names_key {
            return Err(LineError(format!(
                "DynamoDB's output does not name the table's key; name the partition key with \
                 --key-column, or with --group-column and the sort key with --sort-column (found: \
                 {})",
                list(row.iter().map(|column| column.name.as_bytes()))
            )));
        }
        if matches!(document, Document::Deletion(_)) {
            return self.mapping.deletion(row, warnings).map(Some);
        }
        let mut record = self.mapping.record(row, self.objects.place(), warnings)?;
        record.is_update = matches!(document, Document::Update(_));
        if self.keeps_types {
            record.value = dynamodb::typed_json(item)?;
        }
        Ok(Some(record))
    }
}

impl Records for DynamoDb {
    fn next(&mut self, warnings: &mut Warnings) -> io::Result<Option<Parsed>> {
        while self.objects.advance()? {
            match self.decode(warnings).transpose() {
                // Every other item would fail in the same way.
                Some(Err(error)) if !self.names_key => return Err(io::Error::other(error)),
                Some(parsed) => return stop_if_invalid(parsed, self.objects.text()).map(Some),
                None => {}
            }
        }
        Ok(None)
    }

    fn place(&self) -> Place {
        self.objects.place()
    }

    fn finish(&self, warnings: &mut Warnings) {
        self.mapping.finish(warnings);
        if self.has_more {
            warnings.add(
                "the input is incomplete: its last page says that the table has more items; scan \
                 again without --max-items, --limit and --no-paginate",
            );
        }
    }
}

/// The keys of `etcdctl get -w json`.
pub struct Etcd {
    objects: Objects,
    /// Whether the user did not name the format.
    is_detected: bool,
    /// Whether the last response says that the range has more keys.
    has_more: bool,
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
            has_more: false,
        })
    }
}

impl Records for Etcd {
    fn next(&mut self, warnings: &mut Warnings) -> io::Result<Option<Parsed>> {
        while self.objects.advance()? {
            let fields = Fields::parse(self.objects.text()).map_err(io::Error::other)?;
            let Some(has_more) = base64_pairs::etcd_page_end(&fields) else {
                let parsed = base64_pairs::etcd(&fields, self.is_detected, self.place(), warnings);
                return Ok(Some(parsed));
            };
            if base64_pairs::is_etcd_count(&fields) {
                return Err(io::Error::other(
                    "the response has a count but no keys; run `etcdctl get` again without \
                     --count-only",
                ));
            }
            self.has_more = has_more;
        }
        Ok(None)
    }

    fn place(&self) -> Place {
        self.objects.place()
    }

    fn finish(&self, warnings: &mut Warnings) {
        if self.has_more {
            warnings.add(
                "the input is incomplete: its last response says that etcd has more keys; run \
                 `etcdctl get` again without --limit",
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
    fn next(&mut self, warnings: &mut Warnings) -> io::Result<Option<Parsed>> {
        if !self.0.advance()? {
            return Ok(None);
        }
        let fields = Fields::parse(self.0.text()).map_err(io::Error::other)?;
        Ok(Some(base64_pairs::consul(&fields, self.place(), warnings)))
    }

    fn place(&self) -> Place {
        self.0.place()
    }
}
