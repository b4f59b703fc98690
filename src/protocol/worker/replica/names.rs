//! The replica's side of listings: reads the name index, and reports the partitions for which it is complete.

use coterie_base::Partition;

use super::is_retired;
use super::scan::can_answer;
use crate::model::{Listing, PartitionSet, RangeScan};
use crate::step::{Page, ReadFailed};
use crate::wire::ListAnswer;
use crate::worker::continuation::{NameAsker, NameRead, Reading};
use crate::worker::services::{Context, Sender, name_index};

/// Starts reading a range of the key space of `lane`. The name index has all keys of the partitions `indexed`.
pub fn on_list(
    (sender, asker): (Sender, NameAsker),
    lane: Partition,
    scan: &RangeScan,
    indexed: &PartitionSet,
    cx: &mut Context,
) {
    let covered = answerable(sender, lane, indexed.clone(), cx);
    let reading = Reading::Names(Box::new(NameRead { sender, asker, lane, covered }));
    cx.store.scan_names(lane.holds_registers(), scan, reading, &mut cx.env);
}

/// The answer, for the partitions that were complete before and after the read.
pub fn answer(
    read: &NameRead,
    result: Result<Page, ReadFailed>,
    indexed: &PartitionSet,
    cx: &Context,
) -> ListAnswer {
    let listing = result.ok().and_then(name_index::parse).map_or_default(|mut page| {
        let mut covered = answerable(read.sender, read.lane, indexed.clone(), cx);
        covered.keep_only(&read.covered);
        page.names.retain(|name| covered.contains(name.partition));
        Listing { page, covered }
    });
    ListAnswer { listing, workers: u8::try_from(cx.env.config.workers).unwrap_or(u8::MAX) }
}

/// The partitions of `set` for which this replica [can answer](can_answer). Unless the ring is changing, only those
/// that are being rebuilt need the test.
fn answerable(
    sender: Sender,
    lane: Partition,
    mut set: PartitionSet,
    cx: &Context,
) -> PartitionSet {
    let is_at_rest = cx.env.view().is_some_and(|view| !view.is_changing());
    let doubtful: Vec<Partition> = if is_at_rest && !is_retired(sender.placement, &cx.env) {
        cx.rebuilding().filter(|it| it.holds_registers() == lane.holds_registers()).collect()
    } else {
        set.iter().map(|it| if lane.holds_registers() { it.registers() } else { it }).collect()
    };
    doubtful.into_iter().filter(|it| !can_answer(sender, *it, cx)).for_each(|it| set.remove(it));
    set
}
