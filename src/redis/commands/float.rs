//! The arithmetic of INCRBYFLOAT. Redis uses C's `long double`, which on x86-64 has a 64-bit mantissa.
//! With `f64`, 0.1 + 0.2 would not print as 0.3.

use bytes::Bytes;
use num_bigint::{BigInt, BigUint, Sign};

use crate::reply::Error;

pub(super) const NOT_A_FLOAT: Error = Error::fixed("value is not a valid float");
/// Redis's limit.
const TEXT_BYTES_MAX: usize = 5119;
/// Below the smallest subnormal number: one bit for the half, and one for any remainder.
const GUARD_BITS: u64 = 2;
/// The smallest subnormal `long double` is 2^-16445, and every finite one is below 2^16384.
const FRACTION_BITS: u64 = 16_445 + GUARD_BITS;
const INTEGER_BITS: u64 = 16_384;

pub(super) enum Float {
    /// In fixed point, with `FRACTION_BITS` after the point.
    Finite(BigInt),
    Infinite,
}

impl Float {
    /// Accepts what `strtold` does, except spaces, NaN, overflow and underflow to zero.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let text =
            str::from_utf8(text).ok().filter(|it| it.len() <= TEXT_BYTES_MAX)?.to_ascii_lowercase();
        let (sign, text) = split_sign(&text);
        if matches!(text, "inf" | "infinity") {
            return Some(Self::Infinite);
        }
        let (text, radix, marker, base, per_digit) = match text.strip_prefix("0x") {
            Some(text) => (text, 16, 'p', 2_u8, 4),
            None => (text, 10, 'e', 10, 1),
        };
        let (mantissa, exponent) = text.split_once(marker).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let (digits, (direction, exponent)) = ([whole, fraction].concat(), split_sign(exponent));
        let is_number =
            |text: &str, radix| !text.is_empty() && text.chars().all(|it| it.is_digit(radix));
        if !is_number(&digits, radix) || !is_number(exponent, 10) {
            return None;
        }
        // With this exponent, every mantissa but zero is already out of range.
        let exponent = exponent.parse().unwrap_or(u32::MAX).min(11_000 * per_digit);
        let (up, down) = if direction == Sign::Minus { (0, exponent) } else { (exponent, 0) };
        let (digits, base) = (BigUint::parse_bytes(digits.as_bytes(), radix)?, BigUint::from(base));
        let dividend = (digits * base.pow(up)) << FRACTION_BITS;
        let divisor = base.pow(down + u32::try_from(fraction.len()).ok()? * per_digit);
        let mut quotient = &dividend / &divisor;
        // The lowest guard bit records a remainder, so that a number just above a half is not rounded as a tie.
        if &quotient * divisor != dividend {
            quotient.set_bit(0, true);
        }
        let magnitude = nearest(&quotient).filter(|it| it.bits() > 0 || dividend.bits() == 0)?;
        Some(Self::Finite(BigInt::from_biguint(sign, magnitude)))
    }

    /// The sum as Redis prints it: with 17 decimals, less trailing zeros.
    pub(super) fn sum(self, other: Self) -> Result<Bytes, Error> {
        const NOT_FINITE: Error = Error::fixed("increment would produce NaN or Infinity");
        let (Self::Finite(a), Self::Finite(b)) = (self, other) else { return Err(NOT_FINITE) };
        let (sign, sum) = (a + b).into_parts();
        let scaled =
            shift_rounding(&(nearest(&sum).ok_or(NOT_FINITE)? * 10_u64.pow(17)), FRACTION_BITS);
        let sign = if sign == Sign::Minus && scaled.bits() > 0 { "-" } else { "" };
        let mut text = format!("{sign}{scaled:018}");
        text.insert(text.len() - 17, '.');
        Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned().into())
    }

    /// An absent value counts as zero.
    pub(super) fn stored(text: Option<&Bytes>) -> Option<Self> {
        text.map_or(Some(Self::Finite(BigInt::ZERO)), |text| Self::parse(text))
    }
}

fn split_sign(text: &str) -> (Sign, &str) {
    let sign = if text.starts_with('-') { Sign::Minus } else { Sign::Plus };
    (sign, text.trim_prefix(['+', '-']))
}

/// The nearest `long double`, unless that is infinite.
fn nearest(number: &BigUint) -> Option<BigUint> {
    let excess = number.bits().saturating_sub(64).max(GUARD_BITS);
    let rounded = shift_rounding(number, excess) << excess;
    (rounded.bits() <= INTEGER_BITS + FRACTION_BITS).then_some(rounded)
}

/// Shifts right, and rounds a half to even.
fn shift_rounding(number: &BigUint, bits: u64) -> BigUint {
    let is_tie = number.trailing_zeros() == Some(bits - 1);
    (number >> bits) + u32::from(number.bit(if is_tie { bits } else { bits - 1 }))
}
