//! Sort keys that keep the order of numbers.

use std::fmt::Display;

use coterie_base::Decimal;

use super::error::Error;

/// The sort key of a number: text whose byte order is the order of the numbers. `coterie import`, the flag
/// `--numeric` and the Python client use the same encoding.
///
/// It takes integers, floating-point numbers, and decimal text of any precision, such as `"1.5E+30"`.
///
/// ```
/// use coterie::client::numeric_sort_key;
///
/// assert_eq!(numeric_sort_key(42)?, "00000000000000000042");
/// assert!(numeric_sort_key(-1.5)? < numeric_sort_key(9)?);
/// assert!(numeric_sort_key(f64::NAN).is_err());
/// # Ok::<(), coterie::client::Error>(())
/// ```
///
/// # Errors
/// If it is not a finite number, or its exponent exceeds 999.
pub fn numeric_sort_key(number: impl Display) -> Result<String, Error> {
    let text = number.to_string();
    let key = Decimal::parse(text.as_bytes()).map(|number| number.sort_key());
    key.ok_or_else(|| Error::invalid(format!("{text:?} is not a number such as 42 or -1.5")))
}
