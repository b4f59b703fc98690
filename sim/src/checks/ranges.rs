//! What a range delete leaves of a group, judged by the final reads.
//!
//! - **C1:** A write survives if it is outside the range, or started after the range delete returned.
//! - **C3:** A write in the range is gone if the range delete succeeded, and started after a majority of
//!   the replicas had stored that write.

use coterie_base::{Dot, Key, SmallMap};
use coterie_protocol::model::{Action, Put, ReadOutcome};

use crate::model::describe;
use crate::model::history::{End, OpRecord};
use crate::observer::violation::Check;
use crate::workload::ranges::{Ranges, Returned, Round};
use crate::world::state::World;

impl Ranges {
    pub(crate) fn judge(&self, world: &mut World, final_reads: &SmallMap<Key, usize>) {
        for round in &self.rounds {
            for &(item, write) in &round.writes {
                let write = &world.history.ops[write];
                let read = final_reads.get(write.key()).map(|&at| &world.history.ops[at].end);
                let Some(Some(End::Read(read))) = read else { continue };
                if let Some((check, what)) = fault(world, round, item, write, read) {
                    let what = format!("{} {what}", describe::op(&write.op));
                    world.observer.violate(check, world.time, what);
                }
            }
        }
    }
}

fn fault(
    world: &World,
    round: &Round,
    item: u8,
    write: &OpRecord,
    read: &ReadOutcome,
) -> Option<(Check, &'static str)> {
    let receipt = write.receipt()?;
    let is_shown = |dot| read.visible.iter().any(|it| it.dot == dot);
    let is_lost = !dots(world, write).any(is_shown) && !may_be_overwritten(world, round, write);
    if !round.range.contains(&item) {
        return is_lost.then_some((Check::C1, "is lost, but was outside the deleted range"));
    }
    let (ended, returned) = round.returned?;
    if write.invoked > ended {
        let what = "is lost, but started after the range delete had returned";
        return (is_lost && returned != Returned::Unanswered).then_some((Check::C1, what));
    }
    let had_to_see = write.ended <= round.invoked
        && world.observer.is_among(&receipt.homes, write.key(), |n| round.consistency.of(n))
        && !world.observer.may_scan_old_copy(&write.op, round.consistency, round.invoked?, ended)
        && !may_be_half_deleted(world, round, write.key());
    let has_survived = returned == Returned::Success && had_to_see && is_shown(receipt.dot);
    has_survived.then_some((Check::C3, "has survived a successful range delete"))
}

/// Whether an attempt of another write of the item has a later timestamp than one of `write`.
fn may_be_overwritten(world: &World, round: &Round, write: &OpRecord) -> bool {
    let first = dots(world, write).map(|dot| dot.stamp).min();
    let writes = round.writes.iter().map(|&(_, op)| &world.history.ops[op]);
    let others = writes.filter(|it| it.key() == write.key() && it.client != write.client);
    others.flat_map(|it| dots(world, it)).any(|dot| Some(dot.stamp) > first)
}

/// Whether a failed attempt left a tombstone on too few replicas. The next attempt can see it and skip
/// the item, which returns if that disk is lost before a repair.
fn may_be_half_deleted(world: &World, round: &Round, key: &Key) -> bool {
    let deletes = round.failed_deletes.iter().map(|&op| &world.history.ops[op]);
    let mut failed = deletes.filter(|it| it.key() == key && it.receipt().is_none());
    failed.any(|it| dots(world, it).next().is_some())
}

/// The dots of all attempts of a write.
fn dots<'a>(world: &'a World, write: &OpRecord) -> impl Iterator<Item = Dot> + use<'a> {
    let request = match write.op.action {
        Action::Put(Put { request, .. }) => request,
        Action::Get => None,
    };
    request.into_iter().flat_map(|it| world.observer.dots_of(it))
}
