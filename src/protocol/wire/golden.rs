//! Compares encodings with those of a release. The tests of other crates use this too.

use std::fmt::Debug;

use bytes::Bytes;

/// Checks each sample against its line of `fixture`, which is hexadecimal, in both directions.
pub fn assert_same_bytes<T: Debug + PartialEq>(
    fixture: &str,
    samples: &[T],
    encode: impl Fn(&T) -> Bytes,
    decode: impl Fn(Bytes) -> T,
) {
    let hex = |sample| format!("{:x}", encode(sample));
    let all = || samples.iter().map(hex).collect::<Vec<_>>().join("\n");
    assert_eq!(fixture.lines().count(), samples.len(), "one line per sample:\n{}\n", all());
    for (line, sample) in fixture.lines().zip(samples) {
        let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
        let released: Bytes = (0..line.len()).step_by(2).map(byte).collect();
        assert_eq!(encode(sample), released, "the encoding of {sample:?}");
        let decoded = decode(released.clone());
        assert_eq!(&decoded, sample);
        assert_eq!(encode(&decoded), released, "the re-encoding of {sample:?}");
    }
}
