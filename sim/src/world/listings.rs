//! A client that lists names in key order, page by page, while others write.
//!
//! Each page is judged when it leaves its node (**S**). Its names are in order and within the range. In the partitions
//! that it covers, it has every key that a scan would have to show, unless a delete or a TTL may have removed it.

use coterie_base::Key;
use coterie_protocol::model::{Action, Direction, Listing, Put, RangeScan};
use coterie_protocol::step::{MergedPage, Ticket};
use rand::RngExt;

use super::state::World;
use crate::model::history::{OpRecord, ScanRecord};
use crate::observer::violation::Check;

impl World {
    /// Keys with the scan's prefix, in either direction, and with pages of one name or several.
    pub(super) fn draw_listing(&mut self, scan: &ScanRecord) -> RangeScan {
        let prefix = &scan.filter.prefix;
        RangeScan {
            keys: prefix.clone()..[&prefix[..], &[0xff; 4]].concat().into(),
            direction: if self.rng.random() { Direction::Forward } else { Direction::Backward },
            count_max: [1, 3, 1000][self.rng.random_range(0..3)],
            bytes_max: scan.bytes_max,
        }
    }

    /// A worker has answered: the page is judged, and the listing goes on behind it.
    pub(crate) fn listing_leaves(&mut self, node: usize, ticket: Ticket, listing: &Listing) {
        let Some(scan) = self.mark_answered(node, ticket) else { return };
        let Some(mut range) = scan.listing.clone() else { return };
        self.trace.say(self.time, Some(node), || format!("→ scanner: {listing:?}"));
        for what in self.faults_of_listing(&scan, &range, listing) {
            self.observer.violate(Check::S, self.time, format!("in a listing, {what}"));
        }
        if let Some(end) = &listing.page.end {
            range.skip_through(end);
            if !range.keys.is_empty() {
                self.ask_page(ScanRecord { listing: Some(range), ..scan });
            }
        }
    }

    fn faults_of_listing(
        &self,
        scan: &ScanRecord,
        range: &RangeScan,
        Listing { page, covered }: &Listing,
    ) -> Vec<String> {
        let order = |a: &Key, b: &Key| range.direction.order(a, b);
        let is_inside = |key: &Key| {
            range.keys.contains(key.bytes())
                && page.end.as_ref().is_none_or(|end| order(key, end).is_le())
        };
        let partition = |key: &Key| key.partition(self.config.partitions);
        let is_sound = page.names.is_sorted_by(|a, b| order(&a.key, &b.key).is_lt())
            && page.names.iter().all(|it| is_inside(&it.key) && it.partition == partition(&it.key));
        let mut found = Vec::from_iter((!is_sound).then(|| format!("{range:?} has {page:?}")));
        for op in &self.history.ops {
            let key = op.key();
            if is_inside(key)
                && covered.contains(partition(key))
                && !page.names.iter().any(|name| name.key == *key)
                && self.is_certainly_live(op)
            {
                found.extend(self.missed(scan, &MergedPage::default(), op));
            }
        }
        found
    }

    /// Whether `write` has left a value that nothing can have deleted or made expire since.
    fn is_certainly_live(&self, write: &OpRecord) -> bool {
        let lasts = |op: &OpRecord| {
            matches!(op.op.action, Action::Put(Put { value: Some(_), ttl_ms: None, .. }))
        };
        let is_over = |op: &OpRecord| {
            op.receipt().is_some() && !op.maybe && op.ended.is_some_and(|it| it < write.invoked)
        };
        let mut others = self.history.ops.iter().filter(|op| op.key() == write.key());
        lasts(write) && others.all(|op| op.op.action == Action::Get || lasts(op) || is_over(op))
    }
}
