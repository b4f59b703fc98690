//! Turns a stream into text: removes gzip, decodes it, and refuses files that are not text.
//!
//! A TSV export holds keys as raw bytes, so it can start with any magic number or byte order mark.

use std::io::{self, Read};

use anyhow::bail;
use flate2::read::MultiGzDecoder;

use super::origin::Origin;
use crate::cli::transfer::encoding::{self, BOM, Encoding};
use crate::cli::transfer::input::Input;
use crate::cli::transfer::syntax::tsv::could_be_export;

const GZIP: &[u8] = b"\x1f\x8b\x08";
/// Files that import cannot read: the magic number, and what to do instead.
const UNSUPPORTED: &[(&[u8], &str)] = &[
    (b"PK\x03\x04", "a ZIP archive or a spreadsheet; unpack it, or save it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook; save it as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; pipe it through `zstd -dc`"),
    (b"\xfd7zXZ\0", "compressed with xz; pipe it through `xz -dc`"),
    (b"BZh91AY&SY", "compressed with bzip2; pipe it through `bzip2 -dc`"),
];

/// The text of a stream, and the encoding that it was read in, if any was named or marked.
///
/// # Errors
/// If the stream is a kind of file that import cannot read.
pub fn text(
    source: impl Read + Send + 'static,
    asked: Option<Encoding>,
) -> anyhow::Result<(Input, Option<Encoding>)> {
    let mut input = Input::new(source);
    // A download can compress a compressed file again.
    for _ in 0..2 {
        if has_magic(&mut input, GZIP) {
            input = Input::new(Gunzip(MultiGzDecoder::new(input)));
        }
    }
    if asked == Some(Encoding::Bytes) || (asked.is_none() && is_binary_export(&mut input)) {
        return Ok((input, None));
    }
    if let Some((_, what)) = UNSUPPORTED.iter().find(|(magic, _)| has_magic(&mut input, magic)) {
        bail!("the input is {what}");
    }
    let (mut input, encoding) = encoding::decode(input, asked);
    if input.head().bytes.contains(&0) {
        bail!(
            "the input is not text, because its first line has a NUL byte; unpack an archive, use \
             --encoding utf-16le or utf-16be for UTF-16 without a byte order mark, or use --encoding \
             bytes for binary keys and values"
        );
    }
    Ok((input, encoding))
}

fn has_magic(input: &mut Input, magic: &[u8]) -> bool {
    input.head().bytes.starts_with(magic) && !could_be_export(input.sample())
}

/// Whether the stream is a TSV export whose first line is not text, or starts like a byte order mark.
fn is_binary_export(input: &mut Input) -> bool {
    let head = input.head().bytes;
    // An editor adds UTF-8's mark without changing anything else.
    let needed = if head.starts_with(BOM) { Origin::Export } else { Origin::ShortExport };
    (head.contains(&0) || encoding::is_marked(head)) && Origin::of_tsv(input.sample()) >= needed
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
