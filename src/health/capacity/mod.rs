//! Disk space and healing, as operators see them. Nothing here changes the verdict.
//!
//! ```text
//!   reports + live placements ──▶ Capacity ──▶ status, console
//!                  + a change ──▶ Outlook  ──▶ plan, apply, decommission, remove
//! ```
//!
//! Only a node knows the placement version that is read, so it does the arithmetic for the CLI.
//!
//! An *exposure* is a member that healing could not remove if it failed, with the *guard* that would forbid it.

mod losses;
mod outlook;
#[cfg(test)]
mod tests;

use coterie_base::text::{coarse, count, some_of};
use coterie_proto::{
    Act, Advice, Capacity, ClusterHealth, ClusterView, DiskUsage, HealingProgress, Problem,
    QuarantinedDirectory, RefusedRemoval, RemovedMember, ReturnedData,
};
use coterie_protocol::ring::{LIVE_MAX, View};
use indicatif::HumanBytes;
use serde::Serialize;

use self::losses::Exposure;
pub use self::losses::needed_after_loss;
pub use self::outlook::outlook;
use super::advice::{self, Known};
use super::from_core::narrow;
use super::gc_pauses;

/// Each forecast of a removal costs a placement, so only this many dead members get one.
const REMOVALS_MAX: usize = 4;

/// A node's disk, for programs.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct DiskDocument {
    pub data_bytes: u64,
    pub used_bytes: u64,
    pub(crate) free_bytes: u64,
    min_free_bytes: u64,
}

/// Disk space, healing and advice. `ring` is that of the collecting node. It may compute placements,
/// which takes milliseconds.
#[must_use]
pub fn assess(view: &ClusterView, ring: Option<&View>) -> Capacity {
    // Only the membership coordinator reports an activity and the joins that wait.
    let healing = view.reports().filter_map(|(_, own)| own.healing.as_ref());
    let healing = healing.max_by_key(|it| (it.activity.is_some(), it.waiting_joins.len())).cloned();
    let mut capacity = Capacity { healing, ..Capacity::default() };
    match ring {
        Some(ring) => advise(&mut capacity, &Known::new(view, ring)),
        None => capacity.advice.extend(advice::without_ring(view)),
    }
    capacity
}

fn advise(capacity: &mut Capacity, known: &Known<'_>) {
    let situation = &known.situation;
    capacity.receivers_low_on_space = situation.low_receivers().map(ToString::to_string).collect();
    // Each change adds a live version, and their number is limited. That matters only while one is stalled.
    let spare = narrow(LIVE_MAX.saturating_sub(situation.live.len()));
    capacity.further_changes = capacity.is_stalled().then_some(spare);
    for name in situation.down.iter().take(REMOVALS_MAX) {
        let outlooks = situation.removal_outlook(std::slice::from_ref(name));
        let refusal = |reason| RefusedRemoval { name: name.to_string(), reason };
        capacity.refused_removals.extend(outlooks.iter().find_map(outlook::refusal).map(refusal));
    }
    capacity.advice = advice::advise(known);
    let mut ways = capacity.advice_on(Problem::Down).into_iter().flat_map(|it| &it.ways_out);
    let is_dead = |name: &String| situation.down.iter().any(|it| it.as_str() == name);
    // The advice says to wait for a dead member only if healing will remove it.
    let is_healing = ways.any(|it| it.act() == Act::Wait && it.nodes.iter().any(is_dead));
    capacity.is_healing = is_healing;
    // An exposure is defined only for a stable ring.
    if situation.is_changing() {
        return;
    }
    let of_disks = Exposure::of_disks(situation);
    let of_ring = situation.down.is_empty().then(|| Exposure::of_ring(known)).flatten();
    capacity.headroom_warning = of_disks.as_ref().map(Exposure::text);
    capacity.healing_note = of_ring.as_ref().map(Exposure::text);
    // Advice on a failure that has not happened yet is given only if nothing urgent is wrong.
    if capacity.advice.iter().all(|it| it.problem().can_wait()) && situation.down.is_empty() {
        let exposure = of_disks.or(of_ring);
        capacity
            .advice
            .extend(exposure.and_then(|it| advice::for_exposure(known, &it.lost, &it.guard)));
    }
}

/// What to do instead of `coterie remove --force` for the dead member `name`, if anything.
pub(crate) fn instead_of_removal(capacity: &Capacity, name: &str) -> Option<&'static str> {
    if capacity.refused_removals.iter().any(|it| it.name == name) {
        let adds = |it: &Advice| it.ways_out.iter().any(|way| way.act() == Act::AddNodes);
        return Some(if capacity.advice_on(Problem::Down).is_some_and(|it| !adds(it)) {
            "free space or enlarge the volumes first, because its removal would fill a disk"
        } else {
            "add a node first, because its removal would fill a disk"
        });
    }
    capacity.is_healing.then_some("the cluster removes it automatically")
}

/// Whether [`remedy`] repeats a piece of advice.
pub(super) fn is_remedy_advised(capacity: &Capacity, is_reachable: bool) -> bool {
    if is_reachable { capacity.advice_on(Problem::DiskSpace) } else { capacity.advice_on_absence() }
        .is_some()
}

/// Replaces the remedy for a member that a ring change waits for, which ignores disks and healing.
pub(super) fn remedy(capacity: &Capacity, stage: &str, is_reachable: bool) -> Option<String> {
    if !is_reachable {
        return capacity.advice_on_absence().map(Advice::in_line);
    }
    // Disk space can hold up only the stage `sync`, in which the data is transferred.
    stall(capacity).filter(|_| stage == "sync")
}

/// Why the current ring change is slow or stalled, if disk space is the cause.
pub fn stall(capacity: &Capacity) -> Option<String> {
    capacity.is_stalled().then(|| {
        let low = some_of(&capacity.receivers_low_on_space, ", ");
        let ways = capacity.advice_on(Problem::DiskSpace).map(|it| format!(": {}", it.in_line()));
        format!("the change needs disk space on {low}{}", ways.unwrap_or_default())
    })
}

fn disk_and_healing_notes(capacity: &Capacity) -> Vec<String> {
    let mut notes = Vec::new();
    if capacity.is_stalled() {
        let low = some_of(&capacity.receivers_low_on_space, ", ");
        notes.push(format!(
            "Warning: the ring change sends data to nodes that are low on disk space: {low}."
        ));
    }
    notes.extend(capacity.refused_removals.iter().map(|RefusedRemoval { name, reason }| {
        format!("Warning: a removal of {name} would be refused, because {reason}.")
    }));
    if capacity.refused_removals.is_empty() {
        notes.extend(capacity.headroom_warning.iter().map(|it| format!("Warning: {it}.")));
    }
    notes.extend(capacity.healing_note.iter().map(|it| format!("Note: {it}.")));
    notes.extend(capacity.healing.iter().flat_map(healing_notes));
    notes
}

/// What an operator should know about disk space, healing and tombstone GC, a paragraph each. The advice
/// says what to do about it.
pub fn notes(health: &ClusterHealth) -> Vec<String> {
    let mut notes = disk_and_healing_notes(health.capacity());
    notes.extend(gc_pauses::notes(health));
    notes.extend(health.returned().flat_map(|(name, it)| returned_notes(name, it)));
    notes
}

impl From<DiskUsage> for DiskDocument {
    fn from(DiskUsage { data, used, free, min_free, .. }: DiskUsage) -> Self {
        Self { data_bytes: data, used_bytes: used, free_bytes: free, min_free_bytes: min_free }
    }
}

impl DiskDocument {
    /// How full the disk would be with `used` bytes, rounded up as by `df`.
    pub fn percent(self, used: u64) -> String {
        let size = (u128::from(self.used_bytes) + u128::from(self.free_bytes)).max(1);
        format!("{}%", (u128::from(used) * 100).div_ceil(size))
    }
}

fn healing_notes(healing: &HealingProgress) -> Vec<String> {
    let sentence = |text: &str| format!("{}.", text.trim_end_matches('.'));
    let activity = healing.activity.iter().map(|it| format!("Healing: {}", sentence(&it.text)));
    let hold = (healing.hold_ms > 0)
        .then(|| format!("Healing is on hold for another {}.", coarse(healing.hold_ms)));
    let joins = healing.waiting_joins.iter().map(|it| sentence(it));
    let removals = healing.removed.iter().map(removal_note);
    removals.chain(activity).chain(hold).chain(joins).collect()
}

fn removal_note(RemovedMember { name, ago_ms }: &RemovedMember) -> String {
    format!("Healing: {name} was removed {} ago, because it was down.", coarse(*ago_ms))
}

fn returned_notes(name: &str, returned: &ReturnedData) -> Vec<String> {
    let mut notes = Vec::new();
    if returned.is_delivering {
        let then = if returned.holds_join { ", and joins afterwards" } else { "" };
        notes.push(format!(
            "{name} is delivering the writes that only it has ({} so far){then}.",
            returned.delivered
        ));
    }
    if let Some(path) = &returned.refused_path {
        let writes = match returned.refused {
            0 => "some writes".to_owned(),
            refused => count(refused, "write"),
        };
        notes.push(format!(
            "Warning: {name} could not deliver {writes} from before its removal, and keeps a \
             backup in {path}. To apply it, run `coterie restore {path} --missing-only`, which can \
             bring back a key that was deleted just after it was written. Then, or instead, delete \
             the backup."
        ));
    }
    let keep = if returned.is_delivering {
        "Keep it until the delivery ends."
    } else {
        "Keep it until you have checked the cluster's data; `coterie salvage DIRECTORY --to BACKUP \
         --accept-loss` turns it into a backup."
    };
    let wait = "The node deletes it once the members are in sync, unless it may have a last copy.";
    for (is_deletable, advice) in [(false, keep), (true, wait)] {
        let sized = |it: &QuarantinedDirectory| format!("{} ({})", it.path, HumanBytes(it.bytes));
        let engines = returned.quarantined.iter();
        let engines = engines.filter(|it| it.is_deletable == is_deletable);
        let listed: Vec<String> = engines.map(sized).collect();
        if !listed.is_empty() {
            let listed = some_of(&listed, ", ");
            notes.push(format!("{name} has quarantined data in {listed}. {advice}"));
        }
    }
    notes
}
