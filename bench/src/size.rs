//! The size of a data set, as `--sizes` spells it.

use std::fmt;

use coterie_cli::support::term;
use coterie_node::config::units;
use serde::{Deserialize, Serialize};

/// The value size of a [`Size`] that names none.
const VALUE_BYTES: u64 = 128;

/// The size of a data set. Sizes sort by value size, then by records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Size {
    /// Bytes of each value.
    pub value_bytes: usize,
    /// Bytes of one value in each thousand instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub large_bytes: Option<usize>,
    /// The number of records.
    pub records: usize,
}

impl std::str::FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (text, large) = text.split_once('+').map_or((text, None), |it| (it.0, Some(it.1)));
        let (records, value_bytes) = match text.split_once(['x', 'X']) {
            Some((records, bytes)) => (units::size(records), units::size(bytes)),
            None => (units::size(text), Some(VALUE_BYTES)),
        };
        let within = |number: Option<u64>, least, most| {
            usize::try_from(number?).ok().filter(|number| (least..=most).contains(number))
        };
        let large_bytes = large.map(|bytes| within(units::size(bytes), 1, 1 << 20));
        match (within(records, 100, 1_000_000_000), within(value_bytes, 1, 1 << 20), large_bytes) {
            (Some(records), Some(value_bytes), None | Some(Some(_))) => {
                Ok(Self { value_bytes, large_bytes: large_bytes.flatten(), records })
            }
            _ => Err(
                "expected RECORDS or RECORDSxBYTES, such as 1M, 20kx64KiB or 300k+1MB, with 100 \
                      to 1G records and values of 1 B to 1 MiB"
                    .to_owned(),
            ),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |bytes: usize| match bytes {
            bytes if bytes % 1024 == 0 => format!("{} KiB", bytes / 1024),
            bytes if bytes % 1_000_000 == 0 => format!("{} MB", bytes / 1_000_000),
            bytes => format!("{bytes} B"),
        };
        write!(f, "{} × {}", term::grouped(self.records as u64), shown(self.value_bytes))?;
        self.large_bytes.map_or(Ok(()), |bytes| write!(f, " + {}", shown(bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_records_and_an_optional_value_size() {
        let shown = |text: &str| text.parse::<Size>().map(|size| size.to_string());
        assert_eq!(shown("10M").unwrap(), "10,000,000 × 128 B");
        assert_eq!(shown("20kx64KiB").unwrap(), "20,000 × 64 KiB");
        assert_eq!(shown("300k+1MB").unwrap(), "300,000 × 128 B + 1 MB");
        for wrong in ["", "1M+", "1M+2MiB", "many", "99", "1Mx", "x128", "1Mx0", "1Mx2MiB", "2G"] {
            assert!(shown(wrong).is_err(), "accepted {wrong}");
        }
    }
}
