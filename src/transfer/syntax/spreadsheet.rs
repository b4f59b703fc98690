//! Text that a spreadsheet does not keep when it opens a file.

use crate::transfer::number::Decimal;

/// The second four are the full-width forms, which East Asian locales accept.
pub const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// The digits of a number that a spreadsheet keeps.
const DIGITS_MAX: usize = 15;
/// Longer text is no number and no date.
const CONVERTED_BYTES_MAX: usize = 400;

/// Whether a cell of TSV could run as a formula, or start a quotation that swallows the next rows.
pub fn is_active(cell: &[u8]) -> bool {
    // Some locales split cells at semicolons.
    let mut parts = cell.split(|&byte| byte == b';');
    cell.starts_with(b"\"") || parts.any(is_formula)
}

fn is_formula(part: &[u8]) -> bool {
    let Some(start) = part.utf8_chunks().next() else { return false };
    let ignored = |c: char| c.is_whitespace() || matches!(c, '"' | '\u{feff}');
    start.valid().trim_start_matches(ignored).starts_with(FORMULA_STARTS)
        && Decimal::parse(part).is_none()
}

/// Whether a cell would become a number or a date that is saved as other text.
pub fn is_converted(cell: &[u8]) -> bool {
    let starts_number = |byte: &u8| byte.is_ascii_digit() || b"+-.".contains(byte);
    if cell.len() > CONVERTED_BYTES_MAX || !cell.first().is_some_and(starts_number) {
        return false;
    }
    if let Some(number) = Decimal::parse(cell) {
        let digits = cell.iter().filter(|byte| byte.is_ascii_digit()).count();
        return digits > DIGITS_MAX || number.plain().as_bytes() != cell;
    }
    let is_separator = |byte: &u8| b"-/: ".contains(byte);
    let is_field =
        |part: &[u8]| (1..=4).contains(&part.len()) && part.iter().all(u8::is_ascii_digit);
    cell.split(is_separator).all(is_field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_and_opening_quotes_are_active() {
        for cell in ["=1+1", " @SUM(A1)", "-1+2", "a;=1", "＝1", "\"open"] {
            assert!(is_active(cell.as_bytes()), "{cell}");
        }
        assert!(is_active(b"=1\xff"));
        for cell in ["", "a=1", "-5", "{\"a\":1}", "'=1"] {
            assert!(!is_active(cell.as_bytes()), "{cell}");
        }
    }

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
}
