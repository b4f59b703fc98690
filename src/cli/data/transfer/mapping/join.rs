//! Joins several columns into a key, a group or a sort key.

use crate::data::transfer::record::excerpt;

/// The columns of one name, and what their values have looked like so far.
pub struct Join {
    parts: Vec<Part>,
    separator: Vec<u8>,
    /// Whether the name is a sort key. Joined values sort column by column only if all their bytes sort after the
    /// separator. Other names only need values that do not contain it.
    is_ordered: bool,
}

struct Part {
    column: String,
    first_width: Option<usize>,
    /// Values of one width cannot be confused with the separator, whatever they hold.
    has_several_widths: bool,
    /// Whether a value has broken the rule that `is_ordered` selects.
    has_clash: bool,
}

impl Join {
    /// `default` is the column if the user has named none.
    pub fn new(columns: &[String], default: &str, separator: &str, is_ordered: bool) -> Self {
        let part = |column: &str| Part {
            column: column.to_owned(),
            first_width: None,
            has_several_widths: false,
            has_clash: false,
        };
        let mut parts: Vec<Part> = columns.iter().map(|column| part(column)).collect();
        if parts.is_empty() {
            parts.push(part(default));
        }
        Self { parts, separator: separator.into(), is_ordered }
    }

    pub fn columns(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().map(|part| &*part.column)
    }

    /// `values` has one for each column.
    pub fn join(&mut self, values: &[&[u8]]) -> Vec<u8> {
        let separator = &self.separator[..];
        // No separator follows the last value.
        for (part, value) in self.parts.iter_mut().zip(&values[..values.len() - 1]) {
            part.has_several_widths |= *part.first_width.get_or_insert(value.len()) != value.len();
            part.has_clash |= if self.is_ordered {
                value.iter().any(|byte| *byte <= separator[0])
            } else {
                value.windows(separator.len()).any(|window| window == separator)
            };
        }
        values.join(separator)
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let (cause, effect) = if self.is_ordered {
            ("characters that do not sort after the separator", "items may be out of order")
        } else {
            ("the separator in its values", "different rows may get the same name")
        };
        self.parts.iter().filter(|it| it.has_clash && it.has_several_widths).map(move |part| {
            let column = excerpt(part.column.as_bytes());
            format!("the column {column} has {cause}, so {effect}; choose another with --separator")
        })
    }
}
