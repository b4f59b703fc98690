//! Notices sort columns whose text does not sort as their values do.

use coterie_base::Decimal;

use super::record::excerpt;

/// What the values of each sort column without a type have had in common.
#[derive(Debug, Default)]
pub struct SortColumns(Vec<SortColumn>);

#[derive(Debug)]
struct SortColumn {
    name: String,
    shape: Shape,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// Numbers without a sign or an exponent, with this many whole digits. Their text is in order.
    Aligned(usize),
    Numbers,
    TimeUuids,
    Text,
}

impl Shape {
    fn of(text: &[u8]) -> Self {
        if Decimal::parse(text).is_none() {
            return if uuid_time(text).is_some() { Self::TimeUuids } else { Self::Text };
        }
        if text.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.') {
            return Self::Aligned(text.iter().take_while(|byte| byte.is_ascii_digit()).count());
        }
        Self::Numbers
    }

    fn merge(self, other: Self) -> Self {
        match (self, other) {
            _ if self == other => self,
            (Self::Aligned(_) | Self::Numbers, Self::Aligned(_) | Self::Numbers) => Self::Numbers,
            _ => Self::Text,
        }
    }
}

impl SortColumns {
    pub fn observe(&mut self, name: &str, text: &[u8]) {
        match self.0.iter_mut().find(|column| column.name == name) {
            _ if text.is_empty() => {}
            Some(column) if column.shape == Shape::Text => {}
            Some(column) => column.shape = column.shape.merge(Shape::of(text)),
            None => self.0.push(SortColumn { name: name.to_owned(), shape: Shape::of(text) }),
        }
    }

    pub fn into_sentences(self) -> impl Iterator<Item = String> {
        self.0.into_iter().filter_map(|SortColumn { name, shape }| {
            let (what, effect, kind) = match shape {
                Shape::Numbers => ("numbers", "10 sorts before 9", "number"),
                Shape::TimeUuids => ("time UUIDs", "they do not sort by time", "timeuuid"),
                Shape::Aligned(_) | Shape::Text => return None,
            };
            Some(format!(
                "the sort column {} has {what}, and as text, {effect}; use \
                 --column-type {name}={kind} to keep their order, or {name}=text to store the text",
                excerpt(name.as_bytes())
            ))
        })
    }
}

/// The 15 hexadecimal digits of the time in a version 1 UUID, most significant first.
pub fn uuid_time(text: &[u8]) -> Option<String> {
    let is_valid = |(at, byte): (usize, &u8)| match at {
        8 | 13 | 18 | 23 => *byte == b'-',
        14 => *byte == b'1',
        _ => byte.is_ascii_hexdigit(),
    };
    let is_uuid = text.len() == 36 && text.iter().enumerate().all(is_valid);
    let text = str::from_utf8(text).ok().filter(|_| is_uuid)?;
    Some([&text[15..18], &text[9..13], &text[..8]].concat().to_ascii_lowercase())
}
