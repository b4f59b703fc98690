//! A client that queries a group, or a range of a partition, while others write.
//!
//! It runs the product's [`Query`], and sends each page to a random node. Every step is checked (**S**):
//!
//! - the records that the query examines are in order, and lie in the part of the range that it passes;
//! - they know every write to that part that a scan's page would have to know;
//! - a response has at most its limit, and if it has fewer, the range has ended.

use bytes::Bytes;
use rand::RngExt;

use super::state::World;
use crate::item;
use crate::protocol::query::Query;
use crate::protocol::scan::Direction;
use crate::protocol::step::MergedPage;
use crate::sim::model::describe;
use crate::sim::model::history::{QueryRecord, ScanRecord};
use crate::sim::observer::violation::Check;
use crate::types::Key;

impl World {
    /// A query of the group of `key`, or of its partition if it is no item. It may start or end at the key.
    pub(super) fn draw_query(&mut self, key: &Key) -> QueryRecord {
        let mut keys = match item::decode(key.bytes()) {
            Some(name) => item::keys_with_prefix(&name.group, b""),
            None => Bytes::from_static(b"a")..Bytes::from_static(b"z"),
        };
        match self.rng.random_range(0..6) {
            0 => keys.start = key.bytes().clone(),
            1 => keys.end = [&key.bytes()[..], &[0]].concat().into(),
            _ => {}
        }
        let direction = if self.rng.random() { Direction::Forward } else { Direction::Backward };
        let limit = [1, 2, 3, 10, u32::MAX][self.rng.random_range(0..5)];
        QueryRecord { query: Query::new(keys, direction, limit), direction, limit, found: 0 }
    }

    /// Gives a page to its query. Returns the query, or the one for the next response, if pages remain.
    pub(super) fn advance_query(
        &mut self,
        scan: &ScanRecord,
        mut run: QueryRecord,
        page: MergedPage,
    ) -> Option<QueryRecord> {
        let (before, mut examined) = (run.query.rest()?, MergedPage::default());
        run.query.on_page(page, |key, record| {
            let is_live = record.siblings().iter().any(|it| it.value().is_some());
            run.found += u32::from(is_live);
            examined.entries.push((key, record));
            is_live
        });
        let (rest, is_complete) = (run.query.rest(), run.query.next_page().is_none());
        if run.direction == Direction::Backward {
            examined.entries.reverse();
        }
        let is_passed = |key: &Key| {
            before.contains(key.bytes())
                && !rest.as_ref().is_some_and(|rest| rest.contains(key.bytes()))
        };
        let mut faults = self.faults_within(scan, &examined, is_passed);
        if run.found > run.limit || is_complete && run.found < run.limit && rest.is_some() {
            let keys: Vec<_> = examined.entries.iter().map(|it| describe::key(&it.0)).collect();
            faults.push(format!(
                "it found {} of {} items, ending with {keys:?}",
                run.found, run.limit
            ));
        }
        for what in faults {
            self.observer.violate(
                Check::S,
                self.time,
                format!("in a {:?} query, {what}", run.direction),
            );
        }
        if is_complete {
            run =
                QueryRecord { query: Query::new(rest?, run.direction, run.limit), found: 0, ..run };
        }
        Some(run)
    }
}
