//! The size of a data set, as `--sizes` spells it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::config::units;
use crate::term;

/// The value size of a [`Size`] that names none.
const VALUE_BYTES: u64 = 128;

/// The size of a data set. Sizes sort by value size, then by records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Size {
    /// Bytes of each value.
    pub value_bytes: usize,
    /// The number of records.
    pub records: usize,
}

impl std::str::FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (records, value_bytes) = match text.split_once(['x', 'X']) {
            Some((records, bytes)) => (units::size(records), units::size(bytes)),
            None => (units::size(text), Some(VALUE_BYTES)),
        };
        let within = |number: Option<u64>, least, most| {
            usize::try_from(number?).ok().filter(|number| (least..=most).contains(number))
        };
        match (within(records, 100, 1_000_000_000), within(value_bytes, 1, 1 << 20)) {
            (Some(records), Some(value_bytes)) => Ok(Self { value_bytes, records }),
            _ => Err("expected RECORDS or RECORDSxBYTES, such as 1M or 20kx64KiB, with 100 to 1G \
                      records and values of 1 B to 1 MiB"
                .to_owned()),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = term::grouped(self.records as u64);
        match self.value_bytes {
            bytes if bytes % 1024 == 0 => write!(f, "{records} × {} KiB", bytes / 1024),
            bytes => write!(f, "{records} × {bytes} B"),
        }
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
        for wrong in ["", "many", "99", "1Mx", "x128", "1Mx0", "1Mx2MiB", "2G"] {
            assert!(shown(wrong).is_err(), "accepted {wrong}");
        }
    }
}
