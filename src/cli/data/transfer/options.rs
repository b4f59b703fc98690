//! The flags that describe an import's input.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};

use super::clock::Clock;
use super::encoding::Encoding;

/// How the records of an input file are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InputFormat {
    /// One JSON object per line, or a JSON array of objects.
    #[value(alias = "json", alias = "jsonl")]
    Ndjson,
    /// Separated by tabs, without quotes.
    Tsv,
    /// Tab-separated, with quotes as spreadsheets write them, and without escapes.
    TsvQuoted,
    /// Separated by commas, semicolons or tabs, with quotes.
    Csv,
    /// The CSV of cqlsh's `COPY TO`, with backslash escapes.
    #[value(alias = "cassandra")]
    Cqlsh,
    /// DynamoDB's JSON export, or the output of `aws dynamodb scan`.
    Dynamodb,
    /// The output of `etcdctl get -w json`.
    Etcd,
    /// The output of `consul kv export`.
    Consul,
}

impl InputFormat {
    /// Its name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ndjson => "JSON",
            Self::Tsv => "TSV",
            Self::TsvQuoted => "quoted TSV",
            Self::Csv => "CSV",
            Self::Cqlsh => "cqlsh's CSV",
            Self::Dynamodb => "DynamoDB's JSON",
            Self::Etcd => "etcd's JSON",
            Self::Consul => "Consul's JSON",
        }
    }

    /// Whether `--delimiter` applies.
    pub fn has_delimiter(self) -> bool {
        matches!(self, Self::Csv | Self::Cqlsh)
    }
}

/// What the text of a column stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ColumnType {
    Text,
    Number,
    Counter,
    Boolean,
    Json,
    Blob,
    Timeuuid,
}

impl ColumnType {
    /// What its values look like, for a message.
    pub fn form(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Number => "a number such as -12.5, with an exponent below 999",
            Self::Counter => "a whole number of up to 64 bits, without an exponent or separators",
            Self::Boolean => "true or false",
            Self::Json => "valid JSON",
            Self::Blob => "hexadecimal bytes such as 0x00ff",
            Self::Timeuuid => "a version 1 UUID",
        }
    }
}

/// How many backslashes cqlsh wrote for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Backslashes {
    #[value(name = "2")]
    Two,
    #[value(name = "4")]
    Four,
}

/// What an import may leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Loss {
    /// Lifetimes that the input lacks, or has in a column that --expires-column does not name.
    Expiry,
    /// Columns and fields other than the key and the value, such as Consul's flags.
    Columns,
    /// Concurrent values that the input counts but does not hold.
    Siblings,
}

/// What the user says about the input. The reader detects the rest.
#[derive(Args, Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "command-line switches")]
pub struct InputOptions {
    /// File format; by default, detected from the file's name and content
    #[arg(long, value_enum)]
    pub format: Option<InputFormat>,
    /// The encoding of the text, such as windows-1252, or `bytes` to store any bytes unchanged
    ///
    /// By default, the text is UTF-8, or UTF-16 if it starts with that byte order mark.
    #[arg(long, value_name = "NAME", value_parser = Encoding::parse)]
    pub encoding: Option<Encoding>,
    /// Store the backslashes, apostrophes, quotes and spaces in CSV and TSV cells as they are
    ///
    /// With DynamoDB, store each item with its type names, as in {"id":{"N":"7"}}.
    #[arg(long)]
    pub literal: bool,
    /// Decode backslash escapes in TSV and protective apostrophes in CSV, as export writes them
    ///
    /// An export says in its header that it has them, unless release 0.2.0 or earlier wrote it. Such TSV
    /// can hold binary data, so this flag also accepts TSV that is not UTF-8.
    #[arg(long, conflicts_with = "literal")]
    pub escaped: bool,
    /// The CSV or TSV file has a header row; skip it
    #[arg(long)]
    pub header: bool,
    /// The CSV or TSV file has no header row; import every row
    #[arg(long, conflicts_with = "header")]
    pub no_header: bool,
    /// The names of all columns of a CSV or TSV file that has no header row
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = column_name)]
    pub columns: Vec<String>,
    /// Take keys from the column or JSON field with this name, instead of `key`; repeat to join
    #[arg(long, value_name = "NAME")]
    pub key_column: Vec<String>,
    /// Import items: take groups from this column or JSON field, instead of `group`; repeat to join
    #[arg(long, value_name = "NAME", conflicts_with = "key_column")]
    pub group_column: Vec<String>,
    /// Import items: take sort keys from this column or JSON field, instead of `sort`; repeat to join
    #[arg(long, value_name = "NAME", conflicts_with = "key_column")]
    pub sort_column: Vec<String>,
    /// The text between joined columns; by default, a tab
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub separator: Option<String>,
    /// Take values from the column or JSON field with this name, instead of `value`
    #[arg(long, value_name = "NAME")]
    pub value_column: Option<String>,
    /// Store each whole row as a JSON object
    #[arg(long, conflicts_with = "value_column")]
    pub value_json: bool,
    /// The type of a column: text, number, counter, timeuuid, blob, boolean or json
    ///
    /// A number or a timeuuid keeps its order in a sort key. A blob such as 0x00ff is stored as bytes.
    /// With --value-json, a number, a boolean or json is written without quotes. With --registers, a
    /// counter moves from its row to a register of its own, such as KEY/COLUMN, unless it is the value.
    #[arg(long, value_name = "NAME=TYPE,...", value_delimiter = ',', value_parser = column_type)]
    pub column_type: Vec<(String, ColumnType)>,
    /// Take the time of expiry, in Unix seconds, from this column or JSON field
    #[arg(long, value_name = "NAME")]
    pub expires_column: Option<String>,
    /// The character between CSV fields, or `tab`; by default, detected
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    pub delimiter: Option<u8>,
    /// Remove spaces around CSV and TSV fields, except inside quotes
    #[arg(long)]
    pub trim: bool,
    /// The backslashes that cqlsh wrote for one: 4 under Python 3.10 or later; by default, detected
    #[arg(long, value_enum, value_name = "COUNT")]
    pub cqlsh_backslashes: Option<Backslashes>,
    /// Import etcd's keys even if the first ones all have empty values
    #[arg(long)]
    pub allow_empty_values: bool,
    /// Put this text before every key and every group's name, such as `users/`
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub prefix: Option<String>,
    /// Write registers and register groups, which have conditions, in place of keys and groups
    #[arg(long)]
    pub registers: bool,
    /// Accept an input that is empty, or may lack some of its source's records or deletions
    #[arg(long)]
    pub allow_incomplete: bool,
    /// Accept that distinct rows get one key; the last one wins
    #[arg(long)]
    pub allow_repeated_keys: bool,
    /// Accept that this part of the source's data is not imported
    #[arg(long, value_enum, value_name = "WHAT,...", value_delimiter = ',')]
    pub allow_loss: Vec<Loss>,
    #[arg(skip)]
    pub clock: Clock,
}

impl InputOptions {
    /// Empty without the flag.
    pub fn prefix(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default().as_bytes()
    }

    /// Whether the user named a column.
    pub fn names_columns(&self) -> bool {
        !self.key_column.is_empty() || self.value_column.is_some() || self.names_items()
    }

    /// Whether the user named the group column or the sort column.
    pub fn names_items(&self) -> bool {
        !self.group_column.is_empty() || !self.sort_column.is_empty()
    }

    /// Whether a record is more than a choice of single columns, each stored as it is.
    pub fn needs_mapping(&self) -> bool {
        let may_lack_sort = self.registers && self.names_items() && self.sort_column.is_empty();
        let describes = self.described_columns().next().is_some();
        self.joins_columns() || self.value_json || describes || may_lack_sort
    }

    fn joins_columns(&self) -> bool {
        [&self.key_column, &self.group_column, &self.sort_column].iter().any(|it| it.len() > 1)
    }

    /// The columns that have a type or hold the expiry.
    pub fn described_columns(&self) -> impl Iterator<Item = &str> {
        let typed = self.column_type.iter().map(|(name, _)| name.as_str());
        typed.chain(self.expires_column.as_deref())
    }

    /// The columns that become registers of their own.
    pub fn counters(&self) -> impl Iterator<Item = &str> {
        let value = (!self.value_json).then(|| self.column_names()[1]);
        let is_value = move |name: &str| value.is_some_and(|it| it.eq_ignore_ascii_case(name));
        let counters = self.column_type.iter().filter(|it| it.1 == ColumnType::Counter);
        counters.map(|(name, _)| name.as_str()).filter(move |name| !is_value(name))
    }

    pub fn has_type(&self, column: &str) -> bool {
        self.column_type.iter().any(|(name, _)| name.eq_ignore_ascii_case(column))
    }

    /// The headers of the group column and the sort column.
    pub fn item_column_names(&self) -> [&str; 2] {
        [first_or(&self.group_column, "group"), first_or(&self.sort_column, "sort")]
    }

    /// Whether the user said that there is a header row.
    pub fn has_header(&self) -> bool {
        self.header || self.names_columns()
    }

    /// The flags that were given but have no effect on `format`.
    pub fn unused_flags(&self, format: InputFormat) -> impl Iterator<Item = &'static str> {
        use InputFormat::{Consul, Cqlsh, Csv, Dynamodb, Etcd, Ndjson, Tsv, TsvQuoted};
        let is_json = matches!(format, Ndjson | Dynamodb | Etcd | Consul);
        let has_no_columns = matches!(format, Etcd | Consul);
        let flags = [
            ("--literal", self.literal && !matches!(format, Csv | Tsv | TsvQuoted | Dynamodb)),
            ("--escaped", self.escaped && !matches!(format, Csv | Tsv)),
            ("--header", self.header && is_json),
            ("--no-header", self.no_header && is_json),
            ("--columns", !self.columns.is_empty() && is_json),
            ("--delimiter", self.delimiter.is_some() && !format.has_delimiter()),
            ("--trim", self.trim && is_json),
            ("--key-column", !self.key_column.is_empty() && has_no_columns),
            ("--group-column", !self.group_column.is_empty() && has_no_columns),
            ("--sort-column", !self.sort_column.is_empty() && has_no_columns),
            ("--separator", self.separator.is_some() && has_no_columns),
            ("--value-column", self.value_column.is_some() && has_no_columns),
            ("--value-json", self.value_json && has_no_columns),
            ("--column-type", !self.column_type.is_empty() && has_no_columns),
            ("--expires-column", self.expires_column.is_some() && has_no_columns),
            ("--cqlsh-backslashes", self.cqlsh_backslashes.is_some() && format != Cqlsh),
            ("--allow-empty-values", self.allow_empty_values && format != Etcd),
        ];
        flags.into_iter().filter_map(|(flag, is_unused)| is_unused.then_some(flag))
    }

    /// The headers of the key column and the value column.
    pub fn column_names(&self) -> [&str; 2] {
        [first_or(&self.key_column, "key"), self.value_column.as_deref().unwrap_or("value")]
    }

    /// The flags that contradict each other in a way that the parser cannot express.
    pub fn conflict(&self) -> Option<&'static str> {
        if self.delimiter.is_some() && self.format.is_some_and(|it| !it.has_delimiter()) {
            return Some("--delimiter applies only to --format csv and --format cqlsh");
        }
        if self.no_header && self.names_columns() && self.columns.is_empty() {
            return Some("with --no-header, columns have no names; list them with --columns");
        }
        if let Some(conflict) = self.conflict_of_counters() {
            return Some(conflict);
        }
        (self.separator.is_some() && !self.joins_columns())
            .then_some("--separator needs --key-column, --group-column or --sort-column twice")
    }

    fn conflict_of_counters(&self) -> Option<&'static str> {
        let typed = self.column_type.iter().map(|it| &it.0);
        let used = self.key_column.iter().chain(&self.group_column).chain(&self.sort_column);
        let used: Vec<_> = used.chain(&self.expires_column).chain(typed).collect();
        let uses = |name: &str| used.iter().filter(|it| it.eq_ignore_ascii_case(name)).count();
        if !self.registers && self.column_type.iter().any(|it| it.1 == ColumnType::Counter) {
            Some("only a register can be a counter; add --registers")
        } else {
            (self.counters().any(|name| uses(name) > 1))
                .then_some("a counter's column cannot have another type, or hold the key or expiry")
        }
    }
}

fn first_or<'a>(names: &'a [String], default: &'a str) -> &'a str {
    names.first().map_or(default, String::as_str)
}

/// cqlsh lists columns with a space after each comma.
fn column_name(text: &str) -> Result<String, &'static str> {
    Some(text.trim().to_owned()).filter(|name| !name.is_empty()).ok_or("a name is empty")
}

fn column_type(text: &str) -> Result<(String, ColumnType), &'static str> {
    let form =
        "expected NAME=TYPE, with the type text, number, counter, timeuuid, blob, boolean or json";
    let (name, kind) = text.rsplit_once('=').ok_or(form)?;
    Ok((column_name(name)?, ColumnType::from_str(kind.trim(), true).map_err(|_| form)?))
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.to_ascii_lowercase().as_bytes() {
        b"tab" | b"\\t" | b"\t" => Ok(b'\t'),
        &[byte] if byte.is_ascii_punctuation() && byte != b'"' => Ok(byte),
        _ => Err("expected `tab`, or one punctuation character other than a quote".to_owned()),
    }
}
