//! Removes compression, UTF-16 and byte order marks.
//!
//! A TSV export holds keys as raw bytes, so it can start with any magic number. Magic numbers
//! therefore count only if the data does not also have the exact shape of an export. A UTF-8 byte
//! order mark is the exception, because an editor adds it without changing that shape.

use std::fs::File;
use std::io::{self, BufRead as _, Read, Seek as _};

use anyhow::bail;
use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;

use super::input::{Input, Sample};
use super::syntax::tsv::{GROUPED_HEADER, could_be_export};
use super::warnings::Warnings;

pub const BOM: &[u8] = b"\xef\xbb\xbf";
const GZIP: &[u8] = b"\x1f\x8b\x08";
/// Where a tar header has `ustar`.
const TAR_MAGIC_OFFSET: usize = 257;

/// Files that import cannot read: the magic number, and what to do instead.
const UNSUPPORTED: &[(&[u8], &str)] = &[
    (b"PK\x03\x04", "a ZIP archive or a spreadsheet; unpack it, or save it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook; save it as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; pipe it through `zstd -dc`"),
    (b"\xfd7zXZ\0", "compressed with xz; pipe it through `xz -dc`"),
    (b"BZh91AY&SY", "compressed with bzip2; pipe it through `bzip2 -dc`"),
    (b"\xff\xfe\0\0", "UTF-32; pipe it through `iconv -f UTF-32 -t UTF-8`"),
    (b"\0\0\xfe\xff", "UTF-32; pipe it through `iconv -f UTF-32 -t UTF-8`"),
];

/// The value of `--encoding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// No conversion, and no byte order mark.
    Bytes,
    /// Converted to UTF-8.
    Text(&'static encoding_rs::Encoding),
}

impl Encoding {
    /// Parses `bytes` or the label of an encoding.
    ///
    /// # Errors
    /// If the label is unknown.
    pub fn parse(label: &str) -> Result<Self, String> {
        if label.eq_ignore_ascii_case("bytes") {
            return Ok(Self::Bytes);
        }
        let known = encoding_rs::Encoding::for_label_no_replacement(label.as_bytes());
        known.map(Self::Text).ok_or_else(|| {
            "unknown encoding; use bytes, or a name such as utf-8, utf-16le or windows-1252".into()
        })
    }
}

/// The text of a stream: decompressed, converted to UTF-8 if it is known to be something else, and
/// without a byte order mark.
///
/// # Errors
/// If the stream is a kind of file that import cannot read.
pub fn decode(
    mut input: Input,
    asked: Option<Encoding>,
    warnings: &mut Warnings,
) -> anyhow::Result<Input> {
    // A download can compress a compressed file again.
    for _ in 0..2 {
        if has_magic(&mut input, GZIP) {
            input = Input::new(Gunzip(MultiGzDecoder::new(input)));
        }
    }
    // The values below this header can be anything, also UTF-16.
    let is_export =
        asked.is_none() && input.head().bytes.starts_with(GROUPED_HEADER.trim_ascii_end());
    if asked == Some(Encoding::Bytes) || is_export {
        return Ok(input);
    }
    if let Some((_, what)) = UNSUPPORTED.iter().find(|(magic, _)| has_magic(&mut input, magic)) {
        bail!("the input is {what}");
    }
    if is_tar(&mut input) {
        bail!("the input is a tar archive; unpack it, and import the files one by one");
    }
    if let Some(Encoding::Text(encoding)) = asked {
        // The label `utf-16` stands for both byte orders.
        let is_utf16 = |encoding| [UTF_16LE, UTF_16BE].contains(&encoding);
        if let Some((marked, _)) = encoding_rs::Encoding::for_bom(input.head().bytes)
            && marked != encoding
            && !(is_utf16(marked) && is_utf16(encoding))
        {
            let marked = marked.name();
            warnings.add(format!("ignored --encoding, because a byte order mark says {marked}"));
        }
        if ![UTF_8, UTF_16LE, UTF_16BE].contains(&encoding) && is_unmarked_utf8(input.sample()) {
            warnings.add(format!(
                "the input looks like UTF-8, but was read as {}; if characters are garbled, import \
                 it again without --encoding",
                encoding.name()
            ));
        }
        return Ok(Transcoder::input(input, encoding));
    }
    let head = input.head();
    if head.bytes.starts_with(BOM) {
        if could_be_export(head) {
            warnings.add(
                "skipped a byte order mark at the start; if it is part of the first key, as in a \
                 file from `coterie export`, use --encoding bytes",
            );
        }
        input.consume(BOM.len());
    } else if (head.bytes.contains(&0) || encoding_rs::Encoding::for_bom(head.bytes).is_some())
        && let Some(encoding) = utf16(input.sample())
    {
        if could_be_export(input.sample()) {
            warnings.add("read the input as UTF-16; if it is binary data, use --encoding bytes");
        }
        return Ok(Transcoder::input(input, encoding));
    }
    Ok(input)
}

/// Whether [`decode`] would change a TSV export that starts with this line.
pub fn would_be_decoded(line: &[u8]) -> bool {
    line.starts_with(BOM) || utf16(Sample { bytes: line, whole: true }).is_some()
}

/// Checks a regular file that is compressed, and rewinds it. The gzip checksum is at the end, so
/// while streaming, damage shows only after damaged records were written.
///
/// # Errors
/// If the file is damaged or cannot be read.
pub fn verify_gzip(file: &mut File) -> io::Result<()> {
    let mut input = Input::new(file.try_clone()?);
    if has_magic(&mut input, GZIP) {
        io::copy(&mut Gunzip(MultiGzDecoder::new(input)), &mut io::sink())?;
    }
    file.rewind()
}

fn has_magic(input: &mut Input, magic: &[u8]) -> bool {
    input.head().bytes.starts_with(magic) && !could_be_export(input.sample())
}

/// A tar archive of a TSV file can have the shape of an export, but its header has no tab.
fn is_tar(input: &mut Input) -> bool {
    // The header pads its fields with NUL, so text does not wait for a sample.
    input.head().bytes.contains(&0)
        && input
            .sample()
            .bytes
            .split_at_checked(TAR_MAGIC_OFFSET)
            .is_some_and(|(fields, rest)| rest.starts_with(b"ustar") && !fields.contains(&b'\t'))
}

/// Whether the sample is UTF-8 beyond ASCII, without a byte order mark to override `--encoding`.
fn is_unmarked_utf8(sample: Sample) -> bool {
    let text = match str::from_utf8(sample.bytes) {
        Ok(_) => sample.bytes,
        // The end of the sample may have cut a character short.
        Err(error) if !sample.whole && error.error_len().is_none() => {
            &sample.bytes[..error.valid_up_to()]
        }
        Err(_) => return false,
    };
    !text.is_ascii() && !text.starts_with(BOM)
}

/// The byte order, if the sample is UTF-16.
fn utf16(sample: Sample) -> Option<&'static encoding_rs::Encoding> {
    let marked = encoding_rs::Encoding::for_bom(sample.bytes).map(|(encoding, _)| encoding);
    let export = could_be_export(sample);
    [UTF_16LE, UTF_16BE].into_iter().find(|&encoding| {
        let unit = if encoding == UTF_16LE { u16::from_le_bytes } else { u16::from_be_bytes };
        let units = || sample.bytes.as_chunks::<2>().0.iter().map(|&pair| unit(pair));
        let ascii = || units().filter_map(|unit| u8::try_from(unit).ok()).filter(u8::is_ascii);
        let separates = |byte: &u8| b"\t\n".contains(byte);
        if export && ascii().filter(separates).ne(sample.bytes.iter().copied().filter(separates)) {
            return false;
        }
        if let Some(marked) = marked {
            return marked == encoding;
        }
        ascii().count() >= (units().count() / 8).max(3)
            && ascii().any(|byte| b"\t,;{".contains(&byte))
            && !ascii().any(|byte| byte < b'\t')
    })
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

/// Converts to UTF-8. Invalid input is an error, never a replacement character.
struct Transcoder {
    input: Input,
    decoder: Decoder,
    state: DecoderResult,
    ended: bool,
}

impl Transcoder {
    fn input(input: Input, encoding: &'static encoding_rs::Encoding) -> Input {
        // A byte order mark overrides the encoding, and is removed.
        let decoder = encoding.new_decoder();
        Input::new(Self { input, decoder, state: DecoderResult::InputEmpty, ended: false })
    }
}

impl Read for Transcoder {
    /// `out` must have room for a character, as the buffer of an [`Input`] always has.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            if let DecoderResult::Malformed(..) = self.state {
                let encoding = self.decoder.encoding();
                let cause = if encoding == UTF_8 { "" } else { "is truncated, or " };
                return Err(io::Error::other(format!(
                    "the input {cause}is not valid {}; see --encoding",
                    encoding.name()
                )));
            }
            if self.ended {
                return Ok(0);
            }
            let bytes = self.input.fill_buf()?;
            self.ended = bytes.is_empty();
            let (state, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, out, self.ended);
            self.state = state;
            self.input.consume(read);
            if written > 0 {
                return Ok(written);
            }
        }
    }
}
