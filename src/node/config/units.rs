//! Durations and sizes, for settings and flags alike.
//!
//! `humantime` and `parse-size` know the units and do the arithmetic. The functions here also accept
//! the few spellings of the first release that the libraries refuse, and refuse what the libraries
//! would probably misread.

use std::time::Duration;

/// The digits of `u64::MAX`. `parse-size` can overflow while it rounds a longer number.
const SIZE_DIGITS_MAX: usize = 20;

/// A duration such as `250ms`, `1.5s`, `1h30m` or `2 days`. Only `0` needs no unit.
pub fn duration(text: &str) -> Option<Duration> {
    let (mut rest, mut total) = (text.trim(), Duration::ZERO);
    if rest == "0" {
        return Some(total);
    }
    // One term at a time, because humantime reads `1 30m` as 130 minutes and panics on some sums.
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        total = total.checked_add(term(number.trim(), &tail[..tail.len() - rest.len()])?)?;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

/// A number of bytes such as `4096`, `512M` (powers of 1000) or `1.5GiB` (powers of 1024).
pub fn size(text: &str) -> Option<u64> {
    let text: String = text.split_whitespace().collect();
    let text = text.trim_prefix('+');
    let digits = text.chars().filter(char::is_ascii_digit).skip_while(|digit| *digit == '0');
    // `1.5` lacks its unit; it does not mean two bytes.
    let bytes = text.trim_end_matches(['b', 'B']).parse::<f64>();
    if digits.count() > SIZE_DIGITS_MAX || bytes.is_ok_and(|bytes| bytes.fract() > 0.0) {
        return None;
    }
    parse_size::parse_size(text).ok()
}

fn term(number: &str, unit: &str) -> Option<Duration> {
    // `M` means months to humantime, and minutes to most people.
    if unit == "M" || !number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return None;
    }
    let unit = unit.to_ascii_lowercase();
    let exact = |number: &str| humantime::parse_duration(&format!("{number}{unit}")).ok();
    // humantime refuses `.5s`, `5.s`, and fractions that it would have to round, such as `0.333h`.
    exact(number).or_else(|| {
        Duration::try_from_secs_f64(number.parse::<f64>().ok()? * exact("1")?.as_secs_f64()).ok()
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_are_read_as_people_write_them() {
        for (text, millis) in [
            ("0", 0),
            ("10m", 600_000),
            ("1d", 86_400_000),
            ("1h30m", 5_400_000),
            (" 1 Hour 30 min ", 5_400_000),
            ("1.5H", 5_400_000),
            ("250MS", 250),
            ("2 weeks", 1_209_600_000),
            ("1s2000µs", 1_002),
        ] {
            assert_eq!(duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn ambiguous_or_overflowing_durations_are_refused() {
        let overflow = "18446744073709551615s 1000ms";
        for text in ["", "10", "5M", "1h30", "1 30m", "1,5s", "1h-5m", ".s", "infs", overflow] {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("+4096", 4096),
            ("1Gi", 1 << 30),
            ("512M", 512_000_000),
            ("512mb", 512_000_000),
            ("1.5GiB", 3 << 29),
            ("64\u{a0}KiB", 64 << 10),
            ("1_000_000", 1_000_000),
        ] {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5", "1.5B", "1,5GiB", "16EiB", "184467440737095516159"] {
            assert_eq!(size(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn durations_of_the_first_release_keep_their_value(
            number in r"[0-9]{1,4}\.?|[0-9]{0,4}\.[0-9]{1,24}",
            gap in "[ \t]?",
            (unit, seconds) in prop::sample::select(vec![
                ("us", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("min", 60.0), ("h", 3_600.0),
                ("d", 86_400.0),
            ]),
        ) {
            let released = Duration::from_secs_f64(number.parse::<f64>().unwrap() * seconds);
            let read = duration(&format!("{number}{gap}{unit}")).unwrap();
            // The first release computed in floating point.
            prop_assert!(read.abs_diff(released) < Duration::from_micros(1));
        }

        #[test]
        fn sizes_of_the_first_release_keep_their_value(
            number in "0{0,24}[0-9]{1,7}",
            gap in "[ \t]?",
            (unit, bytes) in prop::sample::select(vec![
                ("", 1_u64), ("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30),
                ("TiB", 1 << 40), ("kB", 1_000), ("MB", 1_000_000), ("GB", 1_000_000_000),
                ("TB", 1_000_000_000_000),
            ]),
        ) {
            let released = number.parse::<u64>().unwrap() * bytes;
            prop_assert_eq!(size(&format!("{number}{gap}{unit}")), Some(released));
        }
    }
}
