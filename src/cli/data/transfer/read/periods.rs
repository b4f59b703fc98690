//! Puts a DynamoDB table's full and incremental exports in order, and finds the changes that none has.

use std::path::PathBuf;
use std::time::SystemTime;

use coterie_base::ColdSort as _;
use humantime::{format_rfc3339_millis, parse_rfc3339};

use crate::data::transfer::findings::Findings;

/// An export, and the time whose changes it holds. A full export has no start, and sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Period {
    start: Option<SystemTime>,
    end: SystemTime,
    export: PathBuf,
}

impl Period {
    /// `None` if it has no end, or a time is not valid.
    pub fn parse(export: PathBuf, start: Option<&str>, end: Option<&str>) -> Option<Self> {
        let start = start.map(parse_rfc3339).transpose().ok()?;
        Some(Self { start, end: parse_rfc3339(end?).ok()?, export })
    }

    pub fn is_full(&self) -> bool {
        self.start.is_none()
    }
}

/// The exports to apply. One that ends before those before it would bring old values back, and is left out.
///
/// Each must start where the one before it ends. An export has no line for an item that was created and
/// deleted within its period, so after an overlap, the earlier export's copy of that item would stay.
pub fn in_order(mut periods: Vec<Period>, findings: &mut Findings) -> Vec<PathBuf> {
    periods.cold_sort();
    let (mut exports, mut reached) = (Vec::new(), None);
    while !periods.is_empty() {
        // Of the exports that start where the last one ended, the longest sorts last. Without one, the earliest is
        // taken, and leaves a gap or an overlap.
        let adjoining = periods.iter().rposition(|it| it.start == reached);
        let Period { start, end, export } = periods.remove(adjoining.unwrap_or(0));
        if let Some((reached, start)) =
            reached.zip(start).filter(|(reached, start)| reached != start)
        {
            let [from, to, until] = [reached, start, end].map(format_rfc3339_millis);
            findings.add_gap(if reached < start {
                format!("no export has the changes from {from} to {to}; export that period")
            } else {
                format!(
                    "the export from {to} overlaps the one before it, so it may lack deletions; \
                     export the period from {from} to {until}"
                )
            });
        }
        reached = Some(end);
        periods.retain(|it| it.end > end);
        exports.push(export);
    }
    exports
}
