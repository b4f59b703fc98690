//! Durations and keywords in scenario files. They are spelled as in the store's settings.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::{DeserializeOwned, Error, IntoDeserializer as _};
use serde::{Deserialize as _, Deserializer};

/// A duration such as `250ms`, `1.5s` or `1h30m`.
pub fn parse_span(text: &str) -> Result<Duration, String> {
    // humantime would read `5M` as five months, and `1 30m` as 130 minutes.
    let is_ambiguous = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M")
        || text.split(char::is_alphabetic).any(|number| number.trim().contains(' '));
    let lower = text.trim().to_ascii_lowercase();
    // The first release took any floating-point number, such as `.5s` or `1e3ms`.
    let scaled = || {
        let number = lower.trim_end_matches(char::is_alphabetic);
        let unit = humantime::parse_duration(&format!("1{}", &lower[number.len()..])).ok()?;
        Duration::try_from_secs_f64(number.trim().parse::<f64>().ok()? * unit.as_secs_f64()).ok()
    };
    let read = humantime::parse_duration(&lower).ok().or_else(scaled).filter(|_| !is_ambiguous);
    read.ok_or_else(|| format!("`{text}` is not a duration (such as 250ms, 10s, 5m, 1h30m)"))
}

/// For fields that are durations.
pub fn span<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    parse_span(&String::deserialize(from)?).map_err(Error::custom)
}

/// For fields that are enums.
pub fn keyword<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    variant(&String::deserialize(from)?)
}

/// For optional fields that are enums.
pub fn some_keyword<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<Option<T>, D::Error> {
    keyword(from).map(Some)
}

/// For tables of weights whose keys are enums.
pub fn weights<'de, D: Deserializer<'de>, T: DeserializeOwned + Ord>(
    from: D,
) -> Result<BTreeMap<T, u32>, D::Error> {
    let mut weights = BTreeMap::new();
    for (name, weight) in BTreeMap::<String, u32>::deserialize(from)? {
        if weights.insert(variant::<T, D::Error>(&name)?, weight).is_some() {
            return Err(Error::custom(format!("`{name}` is listed twice")));
        }
    }
    Ok(weights)
}

fn variant<T: DeserializeOwned, E: Error>(name: &str) -> Result<T, E> {
    T::deserialize(name.to_ascii_lowercase().into_deserializer())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        for (text, millis) in [
            ("1.5s", 1500),
            ("2min", 120_000),
            (".5s", 500),
            ("1e3ms", 1000),
            (" +5 s", 5000),
            ("1H 30m", 5_400_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(parse_span(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "5", "s", "-1s", "5M", "1 30m"] {
            assert!(parse_span(text).is_err(), "accepted {text}");
        }
    }
}
