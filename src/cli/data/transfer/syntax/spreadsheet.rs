//! Text that a spreadsheet does not keep when it opens a file.

use coterie_base::Decimal;

/// The second four are the full-width forms, which East Asian locales accept.
pub const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// The digits of a number that a spreadsheet keeps.
const DIGITS_MAX: usize = 15;
/// Longer text is no number and no date.
const CONVERTED_BYTES_MAX: usize = 400;
/// What may stand around an amount. Parentheses make it negative.
const AMOUNT_MARKS: [char; 8] = ['$', '€', '£', '¥', '%', '(', ')', ' '];
const DATE_SEPARATORS: [char; 4] = ['-', '/', ':', ' '];
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// The position of the character that would make a spreadsheet run this cell as a formula. A plain
/// negative number is no formula.
pub fn formula_start(cell: &[u8]) -> Option<usize> {
    let text = cell.utf8_chunks().next()?.valid();
    let is_space = |c: char| c.is_whitespace() || c == '\u{feff}';
    let is_formula =
        text.trim_start_matches(|c| is_space(c) || c == '"').starts_with(FORMULA_STARTS);
    let is_number = || Decimal::parse(cell).is_some() && !is_converted(cell);
    (is_formula && !is_number()).then(|| text.len() - text.trim_start_matches(is_space).len())
}

/// Whether a cell would become a number, a date or a truth value that may be saved as other text.
pub fn is_converted(cell: &[u8]) -> bool {
    if cell.len() > CONVERTED_BYTES_MAX {
        return false;
    }
    let Ok(text) = str::from_utf8(cell) else { return false };
    let text = text.trim_matches(' ');
    if let Some(number) = Decimal::parse(text.as_bytes()) {
        let digits = cell.iter().filter(|byte| byte.is_ascii_digit()).count();
        return digits > DIGITS_MAX || number.plain().as_bytes() != cell;
    }
    ["true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word))
        || is_amount(text)
        || is_date_in_digits(text)
        || is_date_with_word(text)
}

/// Such as `$5.10`, `50%` or `1,000`.
fn is_amount(text: &str) -> bool {
    let number = text.trim_matches(AMOUNT_MARKS);
    number.ends_with(|c: char| c.is_ascii_digit())
        && number.bytes().all(|byte| byte.is_ascii_digit() || b"-.,".contains(&byte))
        && Decimal::parse(number.replace(',', "").as_bytes()).is_some()
}

/// Such as `3/4` or `01.03.2026`, but not a version or an IP address.
fn is_date_in_digits(text: &str) -> bool {
    let day = text.split_once(' ').map_or(text, |(day, _)| day);
    let has_dots = day.split('.').count() == 3
        && day.rsplit('.').next().is_some_and(|year| matches!(year.len(), 2 | 4));
    text.split(|c| DATE_SEPARATORS.contains(&c) || (has_dots && c == '.')).all(is_field)
}

/// Such as `1-Mar`, `SEPT2` or `9:30 PM`.
fn is_date_with_word(text: &str) -> bool {
    let is_known = |word: &str| {
        let starts =
            |month: &&str| month.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
        ["am", "pm"].iter().any(|it| it.eq_ignore_ascii_case(word))
            || (word.len() >= 3 && MONTHS.iter().any(starts))
    };
    let is_letter = |c: char| c.is_ascii_alphabetic();
    let words = text.split(|c| !is_letter(c)).filter(|it| !it.is_empty());
    let fields = text.split(|c| is_letter(c) || c == ',' || DATE_SEPARATORS.contains(&c));
    is_some_and_all(words, is_known)
        && is_some_and_all(fields.filter(|it| !it.is_empty()), is_field)
}

fn is_some_and_all<'a>(
    mut parts: impl Iterator<Item = &'a str>,
    fits: impl Fn(&str) -> bool,
) -> bool {
    parts.next().is_some_and(&fits) && parts.all(fits)
}

fn is_field(part: &str) -> bool {
    (1..=4).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_lose_their_spelling_and_dates_are_converted() {
        for cell in
            ["007", "1.10", "12E3", "+4930123", "1234567890123456", "3/4", "2026-03-01 09:00"]
        {
            assert!(is_converted(cell.as_bytes()), "{cell}");
        }
        for cell in ["", "0", "-5", "1.25", "10.0.0.1", "7 apples", "user/007"] {
            assert!(!is_converted(cell.as_bytes()), "{cell}");
        }
    }

    #[test]
    fn truth_values_amounts_and_dates_with_words_are_converted() {
        let amounts = ["true", "50%", "$5.10", "(5)", "1,000", "1,50", " 007"];
        let dates = ["9:30 PM", "1-Mar", "SEPT2", "01.03.2026", "March 1, 2026"];
        for cell in amounts.into_iter().chain(dates) {
            assert!(is_converted(cell.as_bytes()), "{cell}");
        }
        for cell in ["truer", "$", "()", ",", "1.2.3", "May", "PM", "mark2", "k1", "a,1"] {
            assert!(!is_converted(cell.as_bytes()), "{cell}");
        }
    }
}
