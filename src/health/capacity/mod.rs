//! Disk space and healing, as operators see them. Nothing here changes the verdict.
//!
//! ```text
//!   reports + live placements ──▶ Capacity ──▶ status, console
//!                  + a change ──▶ Outlook  ──▶ plan, apply, decommission, remove
//! ```
//!
//! Only a node knows the placement version that is read, so it does the arithmetic for the CLI.

mod losses;
mod outlook;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::collections::BTreeMap;

use indicatif::HumanBytes;
use serde::{Deserialize, Serialize};

use self::losses::Exposure;
pub(crate) use self::losses::needed_after_loss;
pub(crate) use self::outlook::{Proposal, reason};
use super::advice::{self, Act, Advice, Known, Problem};
use super::vitals::{Returned, Vitals};
use crate::collections::SmallMap;
use crate::proto::ClusterView;
use crate::protocol::capacity::DiskUse;
use crate::protocol::control::{HealingStatus, Removal};
use crate::protocol::placement::{LIVE_MAX, View};
use crate::text::{coarse, count, some_of};

/// Each forecast of a removal costs a placement, so only this many dead members get one.
const REMOVALS_MAX: usize = 4;

/// The disks of a cluster, and what follows from them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Capacity {
    /// By node ID. Documents show each disk with its node.
    #[serde(skip)]
    disks: SmallMap<String, DiskUse>,
    /// Why the other nodes could not absorb the loss of some member.
    #[serde(skip_serializing_if = "Option::is_none")]
    headroom_warning: Option<String>,
    /// Why healing would not replace some member, whatever the disks hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    healing_note: Option<String>,
    /// The nodes that are to receive data in the current ring change, but are low on space.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    receivers_low_on_space: Vec<String>,
    /// How many more changes may start before a stalled one ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    further_changes: Option<usize>,
    /// The nodes that a proposal sends data to, but that have not reported their disks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unchecked: Vec<String>,
    /// Why `coterie remove` would refuse, by the name of the dead member.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    refused_removals: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    healing: Option<HealingStatus>,
    /// Whether a member is down, and healing is expected to replace it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_healing: bool,
    /// What nodes keep from before their removal, by name.
    #[serde(skip_serializing_if = "SmallMap::is_empty")]
    returned: SmallMap<String, Returned>,
    /// What an operator can do, most urgent first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    advice: Vec<Advice>,
}

/// A node's disk, for programs.
#[derive(Clone, Copy, Debug, Serialize)]
#[expect(clippy::struct_field_names, reason = "JSON fields carry their unit")]
pub(crate) struct DiskDocument {
    pub(crate) data_bytes: u64,
    pub(crate) used_bytes: u64,
    pub(crate) free_bytes: u64,
    min_free_bytes: u64,
}

impl Capacity {
    /// `ring` is that of the collecting node. `vitals` is by node ID.
    pub(crate) fn new(
        view: &ClusterView,
        ring: Option<&View>,
        vitals: &BTreeMap<String, Vitals>,
    ) -> Self {
        let known = ring.map(|ring| Known::new(view, ring, vitals));
        let mut this = Self::of_reports(view, known.as_ref(), vitals);
        match &known {
            Some(known) => this.advise(known),
            None => this.advice.extend(advice::without_ring(view, vitals)),
        }
        this
    }

    /// The part that costs no placement.
    fn of_reports(
        view: &ClusterView,
        known: Option<&Known<'_>>,
        vitals: &BTreeMap<String, Vitals>,
    ) -> Self {
        let mut this = Self::default();
        for (node, own) in view.with_vitals(vitals) {
            let member = node.member();
            this.disks.extend(own.disk.map(|disk| (member.node_id.clone(), disk.usage())));
            this.returned.extend(own.returned.clone().map(|it| (member.name.clone(), it)));
        }
        // Only the membership coordinator reports an activity and the joins that wait.
        let healing = view.with_vitals(vitals).filter_map(|(_, own)| own.healing.as_ref());
        this.healing =
            healing.max_by_key(|it| (it.activity.is_some(), it.waiting_joins.len())).cloned();
        if let Some(Known { situation, .. }) = known {
            this.receivers_low_on_space =
                situation.low_receivers().map(ToString::to_string).collect();
            let spare = LIVE_MAX.saturating_sub(situation.live.len());
            this.further_changes = this.is_stalled().then_some(spare);
        }
        this
    }

    fn advise(&mut self, known: &Known<'_>) {
        let situation = &known.situation;
        for name in situation.down.iter().take(REMOVALS_MAX) {
            let outlook = situation.removal_outlook(std::slice::from_ref(name));
            let refusal = outlook.iter().find(|it| it.is_refused);
            self.refused_removals.extend(refusal.map(|it| (name.to_string(), reason(it))));
        }
        self.advice = advice::advise(known);
        let mut ways = self.advice_on(Problem::Down).into_iter().flat_map(|it| &it.ways_out);
        let is_dead = |name: &String| situation.down.iter().any(|it| it.as_str() == name);
        let is_healing = ways.any(|it| it.act == Act::Wait && it.nodes.iter().any(is_dead));
        self.is_healing = is_healing;
        if situation.is_changing() {
            return;
        }
        let of_disks = Exposure::of_disks(situation);
        let of_ring = situation.down.is_empty().then(|| Exposure::of_ring(known)).flatten();
        self.headroom_warning = of_disks.as_ref().map(Exposure::text);
        self.healing_note = of_ring.as_ref().map(Exposure::text);
        if self.advice.iter().all(|it| it.problem.can_wait()) && situation.down.is_empty() {
            let exposure = of_disks.or(of_ring);
            self.advice
                .extend(exposure.and_then(|it| advice::for_exposure(known, &it.lost, &it.guard)));
        }
    }

    pub(crate) fn advice(&self) -> &[Advice] {
        &self.advice
    }

    pub(crate) fn advice_on(&self, problem: Problem) -> Option<&Advice> {
        self.advice.iter().find(|it| it.problem == problem)
    }

    pub(crate) fn disk(&self, node_id: &str) -> Option<DiskDocument> {
        self.disks.get(node_id).copied().map(DiskDocument::from)
    }

    /// Whether the current ring change has a receiver that is low on space.
    pub(crate) fn is_stalled(&self) -> bool {
        !self.receivers_low_on_space.is_empty()
    }

    /// Whether the current ring change is stalled, and another may start before it ends.
    pub(crate) fn allows_further_change(&self) -> bool {
        self.further_changes.is_some_and(|count| count > 0)
    }

    pub(crate) fn unchecked(&self) -> &[String] {
        &self.unchecked
    }

    /// What to do instead of `coterie remove --force` for the dead member `name`, if anything.
    pub(crate) fn instead_of_removal(&self, name: &str) -> Option<&'static str> {
        if self.refused_removals.contains_key(name) {
            let adds = |it: &Advice| it.ways_out.iter().any(|way| way.act == Act::AddNodes);
            return Some(if self.advice_on(Problem::Down).is_some_and(|it| !adds(it)) {
                "free space or enlarge the volumes first, because its removal would fill a disk"
            } else {
                "add a node first, because its removal would fill a disk"
            });
        }
        self.is_healing.then_some("the cluster replaces it automatically")
    }

    fn advice_on_absence(&self) -> Option<&Advice> {
        self.advice_on(Problem::Down).or(self.advice_on(Problem::CutOff))
    }

    /// Whether [`Self::remedy`] repeats a piece of advice.
    pub(super) fn is_remedy_advised(&self, is_reachable: bool) -> bool {
        if is_reachable { self.advice_on(Problem::DiskSpace) } else { self.advice_on_absence() }
            .is_some()
    }

    /// Replaces the remedy for a member that a ring change waits for, which ignores disks and healing.
    pub(super) fn remedy(&self, name: &str, stage: &str, is_reachable: bool) -> Option<String> {
        if !is_reachable {
            // A node of an earlier release gives no advice.
            let earlier = |instead| format!("start {name}; if it is permanently down, {instead}");
            return self
                .advice_on_absence()
                .map(Advice::in_line)
                .or_else(|| self.instead_of_removal(name).map(earlier));
        }
        self.stall().filter(|_| stage == "sync")
    }

    /// Why the current ring change is slow or stalled, if disk space is the cause.
    pub(crate) fn stall(&self) -> Option<String> {
        self.is_stalled().then(|| {
            let low = some_of(&self.receivers_low_on_space, ", ");
            let ways = self.advice_on(Problem::DiskSpace).map(|it| format!(": {}", it.in_line()));
            format!("the change needs disk space on {low}{}", ways.unwrap_or_default())
        })
    }

    /// Everything that an operator should know, a paragraph each. The advice says what to do about it.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.is_stalled() {
            let low = some_of(&self.receivers_low_on_space, ", ");
            notes.push(format!(
                "Warning: the ring change sends data to nodes that are low on disk space: {low}."
            ));
        }
        notes.extend(self.refused_removals.iter().map(|(name, why)| {
            format!("Warning: a removal of {name} would be refused, because {why}.")
        }));
        if self.refused_removals.is_empty() {
            notes.extend(self.headroom_warning.iter().map(|it| format!("Warning: {it}.")));
        }
        notes.extend(self.healing_note.iter().map(|it| format!("Note: {it}.")));
        notes.extend(self.healing.iter().flat_map(healing_notes));
        notes.extend(self.returned.iter().flat_map(|(name, it)| returned_notes(name, it)));
        notes
    }
}

impl From<DiskUse> for DiskDocument {
    fn from(DiskUse { data, used, free, min_free, .. }: DiskUse) -> Self {
        Self { data_bytes: data, used_bytes: used, free_bytes: free, min_free_bytes: min_free }
    }
}

impl DiskDocument {
    /// How full the disk would be with `used` bytes, rounded up as by `df`.
    pub(crate) fn percent(self, used: u64) -> String {
        let size = (u128::from(self.used_bytes) + u128::from(self.free_bytes)).max(1);
        format!("{}%", (u128::from(used) * 100).div_ceil(size))
    }
}

fn healing_notes(healing: &HealingStatus) -> Vec<String> {
    let sentence = |text: &str| format!("{}.", text.trim_end_matches('.'));
    let activity = healing.activity.iter().map(|it| format!("Healing: {}", sentence(&it.text)));
    let hold = (healing.hold_ms > 0)
        .then(|| format!("Healing is on hold for another {}.", coarse(healing.hold_ms)));
    let joins = healing.waiting_joins.iter().map(|it| sentence(it));
    let removals = healing.removed.iter().map(|it| removal_note(it, healing.gc_pause_ms));
    removals.chain(activity).chain(hold).chain(joins).collect()
}

fn removal_note(Removal { name, ago_ms }: &Removal, gc_pause_ms: u64) -> String {
    let pause = match gc_pause_ms {
        0 => String::new(),
        left => format!(" Tombstone GC waits for it for another {}.", coarse(left)),
    };
    format!("Healing: {name} was removed {} ago, because it was down.{pause}", coarse(*ago_ms))
}

fn returned_notes(name: &str, returned: &Returned) -> Vec<String> {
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
        let sized = |(path, bytes): &(String, u64)| format!("{path} ({})", HumanBytes(*bytes));
        let engines = returned.quarantined.iter();
        let engines = engines.filter(|(path, _)| returned.deletable.contains(path) == is_deletable);
        let listed: Vec<String> = engines.map(sized).collect();
        if !listed.is_empty() {
            let listed = some_of(&listed, ", ");
            notes.push(format!("{name} has quarantined data in {listed}. {advice}"));
        }
    }
    notes
}
