//! The large values that fill volumes.
//!
//! The history records a short label for each value. The bytes that follow the label are derived
//! from it, and every read verifies them.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::LazyLock;

use bytes::Bytes;
use rand::rngs::ChaCha8Rng;
use rand::{Rng as _, SeedableRng as _};

/// A few thousand such values fill a volume, which keeps the history small.
pub const VALUE_BYTES: usize = 128 << 10;
/// Ends the label. No other workload writes this byte.
const SEPARATOR: u8 = b'\n';
/// Values are slices of this much random data, which is far more than a compressor looks back.
const NOISE_BYTES: usize = 4 << 20;

static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; NOISE_BYTES + VALUE_BYTES];
    ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut noise);
    noise
});

/// The incompressible value for a label.
pub fn expand(label: &str) -> Bytes {
    let mut hasher = DefaultHasher::new();
    label.hash(&mut hasher);
    let start = usize::try_from(hasher.finish() % NOISE_BYTES as u64).unwrap_or(0);
    let noise = &NOISE[start..start + VALUE_BYTES];
    [label.as_bytes(), &[SEPARATOR], noise].concat().into()
}

/// A value as the history records it. A bulk value is shortened to its label, if it is intact.
pub fn shorten(value: &[u8]) -> String {
    let Some(end) = value.iter().position(|byte| *byte == SEPARATOR) else {
        return String::from_utf8_lossy(value).into_owned();
    };
    let label = String::from_utf8_lossy(&value[..end]).into_owned();
    if expand(&label) == value { label } else { format!("{label} (corrupt)") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_value_is_recorded_as_its_label() {
        let mut value = expand("bulk-7").to_vec();
        assert_eq!((shorten(&value), shorten(b"v1")), ("bulk-7".to_owned(), "v1".to_owned()));
        assert_eq!(shorten(&value[..VALUE_BYTES]), "bulk-7 (corrupt)");
        value[VALUE_BYTES] ^= 1;
        assert_eq!(shorten(&value), "bulk-7 (corrupt)");
    }
}
