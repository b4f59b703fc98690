//! The time of expiry in the column that `--expires-column` names.

use coterie_base::Decimal;

use super::value::{Column, Value};
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::record::{LineError, excerpt};

/// The years 2001 to 5138. A number outside is a duration, or is in another unit.
const EXPIRES_MS: std::ops::Range<u64> = 1_000_000_000_000..100_000_000_000_000;
/// DynamoDB does not delete an item whose TTL is further in the past: five years.
const DYNAMODB_AGE_MS_MAX: u64 = 1_826 * 86_400_000;
/// An ordinary number that lies further ahead, such as a telephone number, is not taken for a time.
const SOON_MS: u64 = 10 * 365 * 86_400_000;

/// The rule for files whose source is not known: Unix seconds, and 0 or nothing for no expiry. A
/// column named `expires_ms` has milliseconds, as in NDJSON.
///
/// # Errors
/// For any other value, because it could be meant as an expiry.
pub fn of_file(column: &Column) -> Result<Option<u64>, LineError> {
    let text = column.value.bytes().map(<[u8]>::trim_ascii);
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };
    let is_in_ms = column.name.eq_ignore_ascii_case("expires_ms");
    match millis(text).map(|it| if is_in_ms { it / 1000 } else { it }) {
        Some(0) => Ok(None),
        Some(expires_ms) if EXPIRES_MS.contains(&expires_ms) => Ok(Some(expires_ms)),
        _ => Err(LineError(format!(
            "`{}` is {}, but --expires-column expects Unix seconds from the years 2001 to 5138, or \
             0 for no expiry",
            column.name,
            excerpt(text)
        ))),
    }
}

/// DynamoDB's rule: it keeps an item unless the attribute is a number of Unix seconds, at most five years ago.
///
/// # Errors
/// Why the item is kept, if the attribute looks as if it should expire.
pub fn of_dynamodb(value: &Value, now_ms: u64) -> Result<Option<u64>, Doubt> {
    let expires_ms = match value {
        Value::Null => return Ok(None),
        Value::Ordered { text, is_number: true, .. } => millis(text),
        Value::Ordered { .. } | Value::Text(_) | Value::Binary(_) | Value::Json(_) => {
            return Err(Doubt::TtlType);
        }
    };
    let effective = now_ms.saturating_sub(DYNAMODB_AGE_MS_MAX)..EXPIRES_MS.end;
    match expires_ms {
        Some(0) => Ok(None),
        Some(expires_ms) if effective.contains(&expires_ms) => Ok(Some(expires_ms)),
        Some(_) | None => Err(Doubt::TtlRange),
    }
}

/// Whether DynamoDB would delete an item within some years, if this were its TTL attribute.
pub fn is_upcoming(value: &Value, now_ms: u64) -> bool {
    matches!(of_dynamodb(value, now_ms), Ok(Some(at)) if (now_ms..now_ms + SOON_MS).contains(&at))
}

fn millis(seconds: &[u8]) -> Option<u64> {
    Decimal::parse(seconds)?.thousandths()
}
