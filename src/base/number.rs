//! Decimal numbers of any precision, and text that sorts in their order.
//!
//! ```text
//! -1.5    -99999999999999999998.4~    `-`, each digit d as 9 - d, and `~`
//! 42      00000000000000000042        padded to 20 digits, which hold every 64-bit integer
//! 42.5    00000000000000000042.5
//! 1e20    :021100000000000000000000   `:` and the number of whole digits, if there are more
//! ```
//!
//! Applications build the same text for their queries, so it must never change.

const PADDED_DIGITS: usize = 20;
/// The length of a larger number is written with three digits.
const PLACES_MAX: u64 = 999;

/// A number without an exponent.
#[derive(Debug, PartialEq, Eq)]
pub struct Decimal {
    /// False for zero.
    is_negative: bool,
    /// Without leading zeros.
    whole: String,
    /// Without trailing zeros.
    fraction: String,
}

impl Decimal {
    /// Reads forms such as `-12`, `+.5` and `1.5E+30`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        let unsigned = text.trim_prefix(['-', '+']);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) || whole.len() + fraction.len() == 0 {
            return None;
        }
        let exponent = i64::from(exponent.parse::<i32>().ok()?);
        let digits = [whole, fraction].concat();
        let digits = digits.trim_start_matches('0');
        // The number is 0.DIGITS times ten to this power.
        let power =
            i64::try_from(digits.len()).ok()? - i64::try_from(fraction.len()).ok()? + exponent;
        let digits = digits.trim_end_matches('0');
        if digits.is_empty() {
            return Some(Self {
                is_negative: false,
                whole: String::new(),
                fraction: String::new(),
            });
        }
        if power.unsigned_abs() > PLACES_MAX {
            return None;
        }
        let places = usize::try_from(power.unsigned_abs()).ok()?;
        let is_negative = text.starts_with('-');
        if power < 0 {
            let fraction = "0".repeat(places) + digits;
            return Some(Self { is_negative, whole: String::new(), fraction });
        }
        let (whole, fraction) = digits.split_at(places.min(digits.len()));
        Some(Self { is_negative, whole: format!("{whole:0<places$}"), fraction: fraction.into() })
    }

    /// Text whose byte order is the order of the numbers, also with a tab and more text after it.
    pub fn sort_key(&self) -> String {
        let whole = &self.whole;
        let mut magnitude = if whole.len() > PADDED_DIGITS {
            format!(":{:03}{whole}", whole.len())
        } else {
            format!("{whole:0>PADDED_DIGITS$}")
        };
        self.push_fraction(&mut magnitude);
        if !self.is_negative {
            return magnitude;
        }
        // `:` follows `9`, so it becomes `/`, which precedes `0`.
        let mirror = |byte| char::from(if byte == b'.' { byte } else { b'0' + b'9' - byte });
        // `~` sorts after every digit and the point, so -1 follows -1.5, whose text begins with the same digits.
        format!("-{}~", magnitude.bytes().map(mirror).collect::<String>())
    }

    /// The shortest form without an exponent, which is valid JSON.
    pub fn plain(&self) -> String {
        let mut text = String::from(if self.is_negative { "-" } else { "" });
        text.push_str(if self.whole.is_empty() { "0" } else { &self.whole });
        self.push_fraction(&mut text);
        text
    }

    /// The number in thousandths, rounded down. `None` if it is negative or too large.
    pub fn thousandths(&self) -> Option<u64> {
        let digits = format!("{}{:0<3.3}", self.whole, self.fraction);
        digits.parse().ok().filter(|_| !self.is_negative)
    }

    fn push_fraction(&self, text: &mut String) {
        if !self.fraction.is_empty() {
            text.push('.');
            text.push_str(&self.fraction);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(text: &str) -> String {
        Decimal::parse(text.as_bytes()).unwrap().sort_key()
    }

    #[test]
    fn the_documented_sort_keys_do_not_change() {
        assert_eq!(key("-1.5"), "-99999999999999999998.4~");
        assert_eq!(key("42"), "00000000000000000042");
        assert_eq!(key("42.5"), "00000000000000000042.5");
        assert_eq!(key("1e20"), ":021100000000000000000000");
    }

    #[test]
    fn every_spelling_of_a_number_has_one_sort_key() {
        for text in ["+120", "120.00", "0120", "1.2E+2", "12000e-2", ".12e3", "120."] {
            assert_eq!(key(text), key("120"), "{text}");
        }
        assert_eq!(key("-0.0e5000"), key("0"));
    }

    #[test]
    fn sort_keys_keep_the_order_of_dynamodbs_whole_range() {
        let nines = "9".repeat(38);
        let ascending = format!(
            "1E-130 0.05 0.5 0.55 1 9 10 99999999999999999999 1e20 {0}8 {nines} 9.{0}E+125",
            &nines[1..]
        );
        let negative = ascending.rsplit(' ').map(|text| key(&format!("-{text}")));
        let keys: Vec<_> =
            negative.chain([key("0")]).chain(ascending.split(' ').map(key)).collect();
        assert!(keys.is_sorted_by(|a, b| a < b), "{keys:#?}");
    }

    #[test]
    fn other_text_and_absurd_exponents_are_refused() {
        for text in ["", ".", "-", "1e", "e1", "--1", "1,5", " 1", "NaN", "0x10", "1e999999999"] {
            assert_eq!(Decimal::parse(text.as_bytes()), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_first_column_sorts_like_its_number(a: f64, b: f64, near in -2000_i32..2000) {
            let near = f64::from(near);
            for (a, b) in [(a, b), (near / 100.0, (near / 10.0).round() / 10.0)] {
                let joined = |number: f64| key(&format!("{number:e}")) + "\tx";
                prop_assert_eq!(Some(joined(a).cmp(&joined(b))), a.partial_cmp(&b));
            }
        }
    }
}
