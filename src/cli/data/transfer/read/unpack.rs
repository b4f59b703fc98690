//! Turns a stream into text: removes gzip, decodes it, and refuses files that are not text.

use std::io::{self, Read};
use std::path::Path;

use anyhow::bail;
use flate2::read::MultiGzDecoder;

use crate::data::transfer::encoding;
use crate::data::transfer::encoding::Encoding;
use crate::data::transfer::input::Input;
use crate::data::transfer::options::InputOptions;

const GZIP: &[u8] = b"\x1f\x8b\x08";
/// Files that import cannot read: the magic number, and what to do instead.
const UNSUPPORTED: &[(&[u8], &str)] = &[
    (b"PK\x03\x04", "a ZIP archive or a spreadsheet; unpack it, or save it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook; save it as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; pipe it through `zstd -dc`"),
    (b"\xfd7zXZ\0", "compressed with xz; pipe it through `xz -dc`"),
    (b"BZh91AY&SY", "compressed with bzip2; pipe it through `bzip2 -dc`"),
];

/// The text of a stream. Binary data in a file named `*.tsv` can start like gzip.
///
/// # Errors
/// If the stream is a kind of file that import cannot read.
pub fn text(
    source: impl Read + Send + 'static,
    name: &Path,
    options: &InputOptions,
) -> anyhow::Result<Input> {
    let is_named_plain =
        options.encoding == Some(Encoding::Bytes) && name.extension().is_some_and(|it| it == "tsv");
    let mut input = Input::new(source);
    // A download can compress a compressed file again.
    for _ in 0..2 {
        if input.head().bytes.starts_with(GZIP) && !is_named_plain {
            input = Input::new(Gunzip(MultiGzDecoder::new(input)));
        }
    }
    let mut input = encoding::decode(input, options.encoding);
    // The TSV exports of releases up to 0.2.0 can start with any bytes.
    if options.escaped || options.encoding == Some(Encoding::Bytes) {
        return Ok(input);
    }
    let head = input.head().bytes;
    if let Some((_, what)) = UNSUPPORTED.iter().find(|(magic, _)| head.starts_with(magic)) {
        bail!("the input is {what}");
    }
    if head.contains(&0) {
        bail!(
            "the input is not text, because its first line has a NUL byte; use --escaped for the \
             TSV of `coterie export`, --encoding utf-16le or utf-16be for UTF-16 without a byte \
             order mark, or --encoding bytes for other binary keys and values"
        );
    }
    Ok(input)
}

/// Names gzip in the decoder's errors.
struct Gunzip(MultiGzDecoder<Input>);

impl Read for Gunzip {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out).map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None => io::Error::other(format!("the gzip data is truncated or damaged ({error})")),
        })
    }
}
