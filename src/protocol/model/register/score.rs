//! The score of a sorted set's member, as it is stored and as Valkey reads and prints it.

use std::cmp::Ordering;
use std::fmt;
use std::sync::LazyLock;

use bytes::Bytes;

/// Integers up to 2^62 are printed with all their digits.
const EXACT_MAX: f64 = 4_611_686_018_427_387_904.0;

/// Any `f64` but NaN. The two zeros are equal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Score(f64);

impl Score {
    pub const BYTES: usize = 8;
    pub const ZERO: Self = Self(0.0);

    /// Refuses a number that would round to infinity or to zero.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
        let is_nonzero = mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
        Self::nearest(text).filter(|it| !is_nonzero || it.0.is_normal() || it.0.is_subnormal())
    }

    /// Accepts a number of any magnitude.
    pub fn nearest(text: &[u8]) -> Option<Self> {
        Self::new(str::from_utf8(text).ok()?.parse().ok()?)
    }

    pub fn decode(stored: &[u8]) -> Option<Self> {
        Self::new(f64::from_be_bytes(stored.try_into().ok()?))
    }

    /// Zero is stored without its sign.
    pub fn encode(self) -> Bytes {
        Bytes::copy_from_slice(&(self.0 + 0.0).to_be_bytes())
    }

    /// `None` for opposite infinities.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        Self::new(self.0 + other.0)
    }

    pub fn new(number: f64) -> Option<Self> {
        (!number.is_nan()).then_some(Self(number))
    }
}

impl Eq for Score {}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.partial_cmp(&other.0).expect("a score is not NaN")
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_infinite() || (self.0.fract() == 0.0 && self.0.abs() <= EXACT_MAX) {
            return write!(f, "{:.0}", self.0);
        }
        let (digits, exponent) = grisu2(self.0.abs());
        let magnitude = exponent + digits.ilog10().cast_signed();
        let places = exponent.unsigned_abs() as usize;
        let sign = if self.0 < 0.0 { "-" } else { "" };
        // These thresholds between plain and scientific notation reproduce Valkey's output.
        if (0..8).contains(&exponent) {
            write!(f, "{sign}{digits}{}", "0".repeat(places))
        } else if exponent < 0 && (places < 7 || magnitude.abs() < 4) {
            let unit = 10_u128.pow(exponent.unsigned_abs());
            write!(f, "{sign}{}.{:0places$}", digits / unit, digits % unit)
        } else {
            let digits = digits.to_string();
            let point = if digits.len() > 1 { "." } else { "" };
            write!(f, "{sign}{}{point}{}e{magnitude:+}", &digits[..1], &digits[1..])
        }
    }
}

/// A positive, finite number as digits and a decimal exponent, by the Grisu2 algorithm. The standard
/// library's digits differ from these, and so from Valkey's, for about one fraction in a thousand.
fn grisu2(number: f64) -> (u128, i32) {
    const HIDDEN_BIT: u64 = 1 << 52;
    static POWERS: LazyLock<Vec<Power>> =
        LazyLock::new(|| (-348..=340).step_by(8).map(Power::of_ten).collect());

    let biased = i32::try_from(number.to_bits() >> 52).expect("it has 11 bits");
    let mantissa = number.to_bits() % HIDDEN_BIT + if biased == 0 { 0 } else { HIDDEN_BIT };
    let shift = mantissa.leading_zeros();
    let binary = biased.max(1) - 1075 - shift.cast_signed() + 64;
    let power = &POWERS[POWERS.partition_point(|it| binary + it.binary < -60)];
    let one = 1_u128 << -(binary + power.binary);
    // Takes quarters of the last place, and returns a fixed-point product.
    let scale = |it: u64| (u128::from(it << (shift - 2)) * power.mantissa + (1 << 63)) >> 64;

    // Every number from `upper - width` to `upper` reads back as `number`.
    let mut upper = scale(4 * mantissa + 2) - 1;
    let mut width = upper - scale(4 * mantissa - 2 + u64::from(mantissa == HIDDEN_BIT)) - 1;
    let mut excess = upper - scale(4 * mantissa);
    let (mut unit, mut exponent) = (one * 10_u128.pow(9), 9 - power.decimal);
    while upper % unit > width {
        exponent -= 1;
        if unit > one {
            unit /= 10;
        } else {
            (upper, width, excess) = (upper * 10, width * 10, excess * 10);
        }
    }
    let mut rest = upper % unit;
    while rest + unit <= width && (rest + unit).abs_diff(excess) < rest.abs_diff(excess) {
        rest += unit;
    }
    ((upper - rest) / unit, exponent)
}

/// `10^decimal` as `mantissa * 2^binary`, rounded to 64 bits.
struct Power {
    decimal: i32,
    mantissa: u128,
    binary: i32,
}

impl Power {
    fn of_ten(decimal: i32) -> Self {
        let (mut wide, mut binary) = (1_u128 << 123, -123_i32);
        for _ in 0..decimal.abs() {
            (wide, binary) =
                if decimal > 0 { (wide * 10, binary) } else { (wide * 16 / 10, binary - 4) };
            let carry = 4 - wide.leading_zeros();
            (wide, binary) = (wide >> carry, binary + carry.cast_signed());
        }
        Self { decimal, mantissa: (wide + (1 << 59)) >> 60, binary: binary + 60 }
    }
}

#[cfg(test)]
mod tests {
    use super::Score;

    #[test]
    fn scores_are_read_and_printed_as_by_valkey() {
        let printed = "0 -1.5 -inf 5e-324 0.000001 1e-7 1.234e-4 0.001234567 1.23451234567e+4 5e+18
            1700000000.123456 4611686018427387904 99999999999999990000000 0.23978637060259889";
        for text in printed.split_whitespace() {
            assert_eq!(Score::parse(text.as_bytes()).unwrap().to_string(), text);
        }
        for text in ["", " 1", "nan", "0x10", "1e", "1e400", "1e-400"] {
            assert_eq!(Score::parse(text.as_bytes()), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_printed_score_reads_back(stored: [u8; 8]) {
            let score = Score::decode(&stored);
            assert_eq!(score.and_then(|it| Score::parse(it.to_string().as_bytes())), score);
        }
    }
}
