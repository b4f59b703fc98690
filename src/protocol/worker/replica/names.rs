//! The replica's side of listings: reads the name index, and says for which partitions it is complete.

use super::scan::can_answer;
use crate::base::types::Partition;
use crate::protocol::model::names::{Listing, PartitionSet};
use crate::protocol::model::scan::RangeScan;
use crate::protocol::step::{Page, ReadFailed};
use crate::protocol::wire::message::ListAnswer;
use crate::protocol::worker::continuation::{NameAsker, NameRead, Reading};
use crate::protocol::worker::services::{Context, Sender, name_index};

/// Starts reading a range of the key space of `lane`. The name index has all keys of the partitions `indexed`.
pub fn on_list(
    (sender, asker): (Sender, NameAsker),
    lane: Partition,
    scan: &RangeScan,
    indexed: impl Iterator<Item = Partition>,
    cx: &mut Context,
) {
    let covered = indexed.filter(|&it| can_answer(sender, it, cx)).collect();
    let reading = Reading::Names(Box::new(NameRead { sender, asker, lane, covered }));
    cx.store.scan_names(lane.holds_registers(), scan, reading, &mut cx.env);
}

/// The answer, for the partitions that were complete before and after the read.
pub fn answer(
    read: &NameRead,
    result: Result<Page, ReadFailed>,
    indexed: impl Iterator<Item = Partition>,
    cx: &Context,
) -> ListAnswer {
    let listing = result.ok().and_then(name_index::parse).map_or_default(|mut page| {
        let is_covered = |it: &_| read.covered.contains(*it) && can_answer(read.sender, *it, cx);
        let covered: PartitionSet = indexed.filter(is_covered).collect();
        page.names.retain(|name| covered.contains(name.partition));
        Listing { page, covered }
    });
    ListAnswer { listing, workers: u8::try_from(cx.env.config.workers).unwrap_or(u8::MAX) }
}
