//! Commands for the bits of a string. Bit 0 is the highest bit of the first byte.

use bytes::Bytes;

use super::KeyEntry;
use super::strings::{is_reversed, string_range};
use crate::reply::{Error, Outcome, Reply, SYNTAX, integer, is};

/// `[first [last [BYTE | BIT]]]`
struct Span {
    first: i64,
    last: i64,
    unit_bits: usize,
}

pub(crate) fn get(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let (at, mask) = parse_offset(&args[2])?;
    Ok(Reply::count(entry.bytes()?.get(at).is_some_and(|byte| byte & mask != 0)))
}

pub(crate) fn set(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let (at, mask) = parse_offset(&args[2])?;
    let bit = match &args[3][..] {
        b"0" => 0,
        b"1" => mask,
        _ => return Err(Error::fixed("bit is not an integer or out of range")),
    };
    let old = entry.bytes()?.get(at).copied();
    let new = (old.unwrap_or(0) & !mask) | bit;
    if old != Some(new) {
        entry.overwrite(at, &[new])?;
    }
    Ok(Reply::count(old.unwrap_or(0) & mask != 0))
}

pub(crate) fn count(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let span = Span::parse(&args[2..])?;
    let ones = span.select(entry.bytes()?, 0).map(|(_, byte)| i64::from(byte.count_ones()));
    Ok(Reply::Integer(if is_reversed(span.first, span.last) { 0 } else { ones.sum() }))
}

pub(crate) fn position(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let bit @ (0 | 1) = integer(&args[2])? else {
        return Err(Error::fixed("The bit argument must be 1 or 0."));
    };
    let span = Span::parse(&args[3..])?;
    let Some(string) = entry.string()? else { return Ok(Reply::Integer(-bit)) };
    let mut bytes = span.select(string, if bit == 0 { u8::MAX } else { 0 }).peekable();
    // Without an explicit end, the string counts as followed by zeros.
    let is_padded = bit == 0 && args.len() < 5 && bytes.peek().is_some();
    Ok(match bytes.find(|(_, byte)| *byte != 0) {
        Some((at, byte)) => Reply::count(at * 8 + byte.leading_zeros() as usize),
        None if is_padded => Reply::count(string.len() * 8),
        None => Reply::Integer(-1),
    })
}

impl Span {
    fn parse(words: &[Bytes]) -> Result<Self, Error> {
        if words.len() > 3 {
            return Err(SYNTAX);
        }
        let first = words.first().map_or(Ok(0), |it| integer(it))?;
        let unit_bits = match words.get(2) {
            Some(unit) if is(unit, "bit") => 1,
            Some(unit) if !is(unit, "byte") => return Err(SYNTAX),
            _ => 8,
        };
        Ok(Self { first, last: words.get(1).map_or(Ok(-1), |it| integer(it))?, unit_bits })
    }

    /// Its bytes by offset, with the bits of `flip` inverted and those outside the span cleared.
    fn select(&self, string: &[u8], flip: u8) -> impl Iterator<Item = (usize, u8)> {
        let units = string_range(self.first, self.last, string.len() * 8 / self.unit_bits);
        let (start, end) = (units.start * self.unit_bits, units.end * self.unit_bits);
        (start / 8..end.div_ceil(8)).map(move |at| {
            let (before, after) = (start.saturating_sub(at * 8), (at * 8 + 8).saturating_sub(end));
            (at, (string[at] ^ flip) & (u8::MAX >> before) & (u8::MAX << after))
        })
    }
}

/// The offset of a bit's byte, and its mask.
fn parse_offset(text: &[u8]) -> Result<(usize, u8), Error> {
    let offset = integer(text).ok().and_then(|it| u32::try_from(it).ok());
    let offset = offset.ok_or(Error::fixed("bit offset is not an integer or out of range"))?;
    Ok((offset as usize / 8, 0x80 >> (offset % 8)))
}
