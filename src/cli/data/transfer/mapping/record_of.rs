//! Chooses the key, the value and the expiry among the columns of a row.

use coterie_base::item::item_of;

use super::expiry;
use super::join::Join;
use super::value::{Column, Value, json_object};
use crate::data::transfer::doubt::{Doubt, is_expiry};
use crate::data::transfer::findings::Findings;
use crate::data::transfer::options::InputOptions;
use crate::data::transfer::record::{
    Counter, LineError, Parsed, Record, SourcePosition, check_item, check_value_size, excerpt,
    item_key, list,
};

/// It sorts before all printable text, and every output format shows it as `\t`.
const SEPARATOR: &str = "\t";

pub struct Mapping {
    options: InputOptions,
    key: Join,
    group: Join,
    sort: Join,
    /// The columns that flags describe, but that no row has had. `None` before the first row.
    unseen: Option<Vec<String>>,
    /// A column that the caller takes the expiry from.
    own_expiry: Option<&'static str>,
    /// The time, if the source is DynamoDB. It has its own rules for expiry, and declares each value's
    /// type, so its strings of digits already sorted as text.
    dynamodb_now_ms: Option<u64>,
}

impl Mapping {
    pub fn new(options: &InputOptions) -> Self {
        // Only the sort key is joined with `is_ordered`, because only its order matters.
        let separator = options.separator.as_deref().unwrap_or(SEPARATOR);
        Self {
            key: Join::new(&options.key_column, "key", separator, false),
            group: Join::new(&options.group_column, "group", separator, false),
            sort: Join::new(&options.sort_column, "sort", separator, true),
            unseen: None,
            own_expiry: None,
            dynamodb_now_ms: None,
            options: options.clone(),
        }
    }

    /// For plain JSON, whose `expires_ms` applies without a flag.
    pub fn for_json(options: &InputOptions) -> Self {
        Self { own_expiry: Some("expires_ms"), ..Self::new(options) }
    }

    pub fn for_dynamodb(options: &InputOptions) -> Self {
        Self { dynamodb_now_ms: Some(options.clock.now_ms()), ..Self::new(options) }
    }

    /// Notes if the flags leave out one of the columns that the source names as its key.
    pub fn check_key(&self, key: &[Column], findings: &mut Findings) {
        let used = self.naming(names(key));
        if let Some(name) = names(key).find(|name| position(used.iter().copied(), name).is_none()) {
            findings.lose_rows(&|| {
                format!(
                    "the table's key includes {}, so distinct items can get one name; add it with \
                     --sort-column or --key-column",
                    excerpt(name.as_bytes())
                )
            });
        }
    }

    /// The columns that name the record of a row.
    pub fn naming<'a>(&self, names: impl Iterator<Item = &'a str> + Clone) -> Vec<&str> {
        if !self.is_item(names.clone()) {
            return self.key.columns().collect();
        }
        let sort = self.sort.columns().filter(|_| self.has_sort_key(names.clone()));
        self.group.columns().chain(sort).collect()
    }

    /// Those columns, and that of the value.
    pub fn required<'a>(&self, names: impl Iterator<Item = &'a str> + Clone) -> Vec<&str> {
        let mut required = self.naming(names);
        required.extend(self.value_column());
        required
    }

    /// The record that a row sets.
    ///
    /// # Errors
    /// If a column is missing, null, or not of its type.
    pub fn record(
        &mut self,
        mut row: Vec<Column>,
        place: SourcePosition,
        findings: &mut Findings,
    ) -> Parsed {
        // A described column that no row has is probably a typo, which `finish` reports.
        let described = || self.options.described_columns().map(str::to_owned).collect();
        let mut unseen: Vec<String> = self.unseen.take().unwrap_or_else(described);
        unseen.retain(|name| self.described(&row, name).is_none());
        self.unseen = Some(unseen);
        self.convert(&mut row)?;
        // The types are applied first, because they decide how a sort key is encoded. The counters leave the row before
        // the value is built from it.
        let key = self.key(&row, findings)?;
        let counters = self.take_counters(&mut row);
        let value = match self.value_column() {
            Some(name) => {
                let value = bytes(name, find(&row, name, "--value-column, or use --value-json")?)?;
                check_value_size(value.len())?;
                value.into()
            }
            None => {
                check_value_size(
                    row.iter().filter_map(|it| it.value.bytes()).map(<[_]>::len).sum(),
                )?;
                json_object(&row).map_err(|name| {
                    LineError(format!(
                        "{} is not UTF-8; use --encoding, such as --encoding windows-1252",
                        excerpt(name.as_bytes())
                    ))
                })?
            }
        };
        self.count_others(&row, &key, place, findings);
        let expires_ms = self.expiry(&row, place, findings)?;
        Ok(Record { expires_ms, counters, ..Record::new(key, value) })
    }

    /// The record that deletes a row, of which only the key is known.
    ///
    /// # Errors
    /// As for [`Self::record`].
    pub fn deletion(&mut self, mut row: Vec<Column>, findings: &mut Findings) -> Parsed {
        self.convert(&mut row)?;
        let counters = self.take_counters(&mut row);
        Ok(Record { is_deletion: true, counters, ..Record::new(self.key(&row, findings)?, "") })
    }

    /// The input may lack a column that a flag describes, as the changes of a quiet period do.
    pub fn allow_unseen(&mut self) {
        self.unseen = Some(Vec::new());
    }

    pub fn finish(&self, findings: &mut Findings) {
        for warning in [&self.key, &self.group, &self.sort].into_iter().flat_map(Join::warnings) {
            findings.warn(warning);
        }
        if let Some(unseen) = self.unseen.as_ref().filter(|unseen| !unseen.is_empty()) {
            let names = list(unseen.iter().map(String::as_bytes));
            findings
                .fail(format!("no record has {names}; check --column-type and --expires-column"));
        }
    }

    pub fn value_column(&self) -> Option<&str> {
        (!self.options.value_json).then(|| self.options.column_names()[1])
    }

    /// Without flags, `group` and `sort` name a record only if it has no key.
    fn is_item<'a>(&self, names: impl Iterator<Item = &'a str> + Clone) -> bool {
        let has = |name| position(names.clone(), name).is_some();
        self.options.names_items()
            || (self.options.key_column.is_empty() && !has("key") && has("group"))
    }

    fn has_own_item_columns(&self) -> bool {
        self.group.columns().eq(["group"]) && self.sort.columns().eq(["sort"])
    }

    /// Counts the columns that would be lost, and those whose expiry would not apply.
    fn count_others(
        &self,
        row: &[Column],
        key: &[u8],
        place: SourcePosition,
        findings: &mut Findings,
    ) {
        let mut used = self.required(names(row));
        used.extend(self.options.expires_column.as_deref().into_iter().chain(self.own_expiry));
        // An export names each item twice.
        if !self.is_item(names(row)) {
            used.extend(item_of(key).into_iter().flat_map(|_| ["group", "sort"]));
        } else if self.has_own_item_columns() {
            used.push("key");
        }
        let is_used = |at| used.iter().any(|name| position(names(row), name) == Some(at));
        for (at, Column { name, value }) in row.iter().enumerate() {
            let text = value.bytes().unwrap_or_default();
            if text.is_empty() || is_used(at) {
                continue;
            }
            // DynamoDB's export does not name the TTL attribute, which can have any name.
            let is_upcoming = self.dynamodb_now_ms.is_some_and(|it| expiry::is_upcoming(value, it));
            // If the user has not chosen the value, every other column is a possible loss. Otherwise only a column that
            // looks like an expiry is, and 0 there means that the row does not expire.
            if self.options.value_column.is_none() && !self.options.value_json {
                findings.count_ignored(name, text, place);
            } else if is_upcoming || (text != b"0" && is_expiry(name, text)) {
                findings.count_column(Doubt::Expiry, name, place);
            }
        }
    }

    /// Whether items get a sort key. With `--registers`, a table may lack one: each row then becomes a register group,
    /// so that it shares transactions with its counters.
    fn has_sort_key<'a>(&self, names: impl Iterator<Item = &'a str> + Clone) -> bool {
        !self.options.registers
            || !self.options.sort_column.is_empty()
            || position(names, "sort").is_some()
    }

    fn convert(&self, row: &mut [Column]) -> Result<(), LineError> {
        for (name, kind) in &self.options.column_type {
            let Some(at) = position(names(row), name) else { continue };
            let value = &mut row[at].value;
            *value = value.convert(*kind).ok_or_else(|| {
                let text = excerpt(value.bytes().unwrap_or_default());
                LineError(format!("`{name}` is {text}, but --column-type expects {}", kind.form()))
            })?;
        }
        Ok(())
    }

    /// Removes their columns from the row, so that no stale copy of a counter is stored.
    fn take_counters(&self, row: &mut Vec<Column>) -> Vec<Counter> {
        let take = |name: &str| {
            let taken = position(names(row), name).map(|at| row.remove(at).value);
            let value = taken.and_then(|it| it.bytes().map(<[u8]>::to_vec));
            Counter { column: name.to_owned(), value }
        };
        self.options.counters().map(take).collect()
    }

    fn key(&mut self, row: &[Column], findings: &mut Findings) -> Result<Vec<u8>, LineError> {
        let cell = |name| position(names(row), name).and_then(|at| row[at].value.bytes());
        let item = ["group", "sort"].map(cell);
        let has_item = item.iter().flatten().any(|it| !it.is_empty());
        // An export has ordinary keys among its items.
        let is_plain = self.has_own_item_columns() && !has_item && cell("key").is_some();
        if is_plain || !self.is_item(names(row)) {
            let key =
                join(&mut self.key, row, "--key-column, or --group-column and --sort-column")?;
            if has_item && let Some(name) = item_of(&key) {
                check_item(&name, &item.map(|it| it.map(<[u8]>::to_vec)))?;
            } else if has_item && key.is_empty() && !item.contains(&None) {
                return Err(LineError::new(
                    "the key is empty; to go by `group` and `sort`, use --group-column group",
                ));
            }
            return Ok(key);
        }
        let group = join(&mut self.group, row, "--group-column")?;
        if !self.has_sort_key(names(row)) {
            return item_key(&group, b"");
        }
        let mut parts = Vec::new();
        for name in self.sort.columns() {
            let value = find(row, name, "--sort-column, or use --key-column if there is none")?;
            parts.push(match value {
                Value::Ordered { sort_key, text, is_number } => {
                    if *is_number {
                        findings.observe_encoded_number(text, sort_key);
                    }
                    sort_key.as_bytes()
                }
                _ => scalar(name, value)?,
            });
            let is_typed = self.dynamodb_now_ms.is_some() || self.options.has_type(name);
            if matches!(value, Value::Text(_) | Value::Json(_)) && !is_typed {
                findings.sort_columns.observe(name, scalar(name, value)?);
            }
        }
        item_key(&group, &self.sort.join(&parts))
    }

    /// The column that a flag describes. DynamoDB expires only the attribute with the exact name.
    fn described<'a>(&self, row: &'a [Column<'a>], name: &str) -> Option<&'a Column<'a>> {
        let is_ttl =
            self.dynamodb_now_ms.is_some() && self.options.expires_column.as_deref() == Some(name);
        position(names(row), name).map(|at| &row[at]).filter(|it| !is_ttl || it.name == name)
    }

    fn expiry(
        &self,
        row: &[Column],
        place: SourcePosition,
        findings: &mut Findings,
    ) -> Result<Option<u64>, LineError> {
        let Some(name) = &self.options.expires_column else { return Ok(None) };
        let Some(column) = self.described(row, name) else { return Ok(None) };
        let Some(now_ms) = self.dynamodb_now_ms else { return expiry::of_file(column) };
        let expires_ms = expiry::of_dynamodb(&column.value, now_ms);
        Ok(expires_ms.inspect_err(|doubt| findings.count(*doubt, place)).unwrap_or(None))
    }
}

/// Where a name is, or else the same name in another case.
pub fn position<'a>(mut names: impl Iterator<Item = &'a str> + Clone, name: &str) -> Option<usize> {
    let exact = names.clone().position(|it| it == name);
    exact.or_else(|| names.position(|it| it.eq_ignore_ascii_case(name)))
}

fn names<'a>(row: &'a [Column]) -> impl Iterator<Item = &'a str> + Clone {
    row.iter().map(|column| &*column.name)
}

fn find<'a>(row: &'a [Column], name: &str, flags: &str) -> Result<&'a Value, LineError> {
    let Some(at) = position(names(row), name) else {
        let found = list(names(row).map(str::as_bytes));
        let several = if name.contains(',') { "; repeat a flag for several columns" } else { "" };
        return Err(LineError(format!(
            "the record has no `{name}` (found: {found}); choose with {flags}{several}"
        )));
    };
    if names(&row[at + 1..]).any(|other| other == row[at].name) {
        return Err(LineError(format!("several columns are named `{name}`")));
    }
    Ok(&row[at].value)
}

fn join(join: &mut Join, row: &[Column], flags: &str) -> Result<Vec<u8>, LineError> {
    let parts = join.columns().map(|name| scalar(name, find(row, name, flags)?));
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    Ok(join.join(&parts))
}

fn bytes<'a>(name: &str, value: &'a Value) -> Result<&'a [u8], LineError> {
    value.bytes().ok_or_else(|| LineError(format!("`{name}` is null, which cannot be stored")))
}

fn scalar<'a>(name: &str, value: &'a Value) -> Result<&'a [u8], LineError> {
    if matches!(value, Value::Json(json) if matches!(json[..], [b'{' | b'[', ..])) {
        return Err(LineError(format!(
            "`{name}` must be a string or a number; for DynamoDB's typed attributes, use --format \
             dynamodb"
        )));
    }
    bytes(name, value)
}
