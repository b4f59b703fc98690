//! The ways in which a record can have more than one reading, and the flags that choose one.

use super::encoding::Encoding;
use super::options::{InputFormat, InputOptions, Loss};

/// A reason to doubt that a record would be stored as its author meant it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    Header,
    Escapes,
    Quotes,
    Apostrophe,
    Spaces,
    NotUtf8,
    Bom,
    Siblings,
    OtherFields,
    Expiry,
    CqlshEscapes,
    Backslashes,
    Blob,
    NullOrEmpty,
    EtcdBase64,
    ConsulBase64,
    Lease,
    Flags,
    Register,
    TtlType,
    TtlRange,
    TtlBeyondLimit,
}

impl Doubt {
    /// The doubt about a column or a field that is not imported.
    pub fn of_ignored(name: &str, value: &[u8]) -> Self {
        if is_expiry(name, value) { Self::Expiry } else { Self::OtherFields }
    }

    /// Whether the record is stored as its source had it, so that a note is enough.
    pub fn is_harmless(self) -> bool {
        matches!(self, Self::TtlType | Self::TtlRange | Self::TtlBeyondLimit)
    }

    /// Whether a flag has chosen the reading that raises this doubt. The flags for other readings
    /// keep it from being raised.
    pub fn is_settled(self, options: &InputOptions) -> bool {
        let allows = |loss| options.allow_loss.contains(&loss);
        match self {
            Self::Header => options.no_header,
            Self::Escapes | Self::Quotes | Self::Apostrophe | Self::Spaces | Self::CqlshEscapes => {
                options.escaped || options.literal
            }
            Self::NotUtf8 | Self::Bom => options.encoding == Some(Encoding::Bytes),
            Self::Siblings => allows(Loss::Siblings),
            Self::OtherFields => allows(Loss::Columns) || options.value_column.is_some(),
            Self::Flags => allows(Loss::Columns),
            Self::Expiry => allows(Loss::Expiry) || options.expires_column.is_some(),
            Self::Lease => allows(Loss::Expiry),
            Self::EtcdBase64 | Self::ConsulBase64 => options.format == Some(InputFormat::Ndjson),
            Self::Backslashes
            | Self::Blob
            | Self::NullOrEmpty
            | Self::Register
            | Self::TtlType
            | Self::TtlRange
            | Self::TtlBeyondLimit => false,
        }
    }

    /// What the records have, and what the user can do about it.
    #[expect(clippy::too_many_lines, reason = "a table of messages")]
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Header => (
                "with column names",
                "import concatenated files one by one, or use --no-header to import every row",
            ),
            Self::Escapes => (
                "with backslashes",
                "use --literal to keep backslashes, or --escaped to decode \\t, \\n, \\r and \\\\",
            ),
            Self::Quotes => (
                "with a quoted field",
                "use --format tsv-quoted for TSV from a spreadsheet, --format csv if commas or \
                 semicolons separate the fields, --escaped for the output of `coterie export`, or \
                 --literal to store the quotes",
            ),
            Self::Apostrophe => (
                "with an apostrophe that may protect a formula",
                "use --escaped to remove it, or --literal to store it",
            ),
            Self::Spaces => (
                "with spaces around the key",
                "use --trim to remove them, --escaped for the output of `coterie export`, or --literal \
                 to store them",
            ),
            Self::NotUtf8 => (
                "with bytes that are not UTF-8",
                "name the encoding, as in --encoding windows-1252, or store them unchanged with \
                 --encoding bytes, or with --escaped for the TSV of `coterie export`",
            ),
            Self::Bom => (
                "with a byte order mark in the key",
                "import concatenated files one by one, or store the mark with --encoding bytes, or \
                 with --escaped for the output of `coterie export`",
            ),
            Self::Siblings => (
                "with concurrent values that would be lost",
                "import the output of `coterie export` without column flags, or use --allow-loss \
                 siblings to keep only the latest value",
            ),
            Self::OtherFields => (
                "with other columns",
                "use --value-json to store whole rows, choose the value with --value-column, or \
                 use --allow-loss columns",
            ),
            Self::Expiry => (
                "with a column that may be an expiry",
                "name it with --expires-column if it holds Unix seconds, or use --allow-loss expiry \
                 to store the records without expiry",
            ),
            Self::CqlshEscapes => (
                "with backslashes that look like cqlsh's escapes",
                "use --format cqlsh if cqlsh wrote the file, or --literal to store the backslashes",
            ),
            Self::Backslashes => (
                "with backslashes that depend on cqlsh's version of Python",
                "use --cqlsh-backslashes 4 for Python 3.10 or later, where \\\\n is a line feed, or \
                 2 if \\\\ is one backslash",
            ),
            Self::Blob => (
                "with hexadecimal text that may be a blob",
                "use --column-type NAME=blob to store its bytes, or NAME=text to store the text",
            ),
            Self::NullOrEmpty => (
                "with an empty field, which cqlsh also writes for null",
                "use --column-type NAME=text to store empty text",
            ),
            Self::EtcdBase64 => (
                "with etcd's fields",
                "use --format etcd to decode the base64, or --format ndjson to store it",
            ),
            Self::ConsulBase64 => (
                "with Consul's fields",
                "use --format consul to decode the base64, or --format ndjson to store it",
            ),
            Self::Lease => (
                "with a lease or a session",
                "the input does not say when it ends; leave such keys out, or use --allow-loss \
                 expiry to store them without expiry",
            ),
            Self::Flags => (
                "with Consul flags other than 0",
                "use --allow-loss columns to store only the values",
            ),
            Self::Register => (
                "with a register",
                "--column-type, --expires-column and joined columns do not apply to registers; \
                 import them without those flags",
            ),
            Self::TtlType => (
                "with a TTL attribute that is not a number",
                "DynamoDB does not expire such items, and neither will Coterie",
            ),
            Self::TtlRange => (
                "with a TTL that is over five years in the past, or not in Unix seconds",
                "DynamoDB does not expire such items, and neither will Coterie",
            ),
            Self::TtlBeyondLimit => {
                ("with an expiry that is over 100 years away", "such keys do not expire")
            }
        }
    }
}

/// Whether another program may keep an expiry in this column. Ignoring it makes the value permanent.
/// A time or a duration has a digit, and a flag such as `is_expired` is neither.
pub fn is_expiry(name: &str, value: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    let is_flag = name.ends_with("expired")
        || ["is_", "has_", "isexpir", "hasexpir"].iter().any(|it| name.starts_with(it));
    let is_ttl = name.starts_with("ttl") || name.ends_with("ttl");
    (is_ttl || name.contains("expir") || ["exp", "timetolive", "time_to_live"].contains(&&*name))
        && !is_flag
        && value.iter().any(u8::is_ascii_digit)
}
