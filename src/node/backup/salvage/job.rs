//! The two passes over the partitions, and the report.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use coterie_base::text::count;
use coterie_base::{NodeName, Partition, RoundNumber, SmallSet, Stamp, Wall};
use coterie_protocol::control::StoredCluster;
use coterie_protocol::model::register::{Ballot, Journal};
use coterie_protocol::model::rounds::RoundVerdict;
use coterie_store::OfflineStore;
use serde::Serialize;

use super::coverage::{Coverage, Facts, Use, judge};
use super::journal::{Replay, half_restored};
use super::membership::{self, Membership};
use super::merge::Merge;
use super::source::{Kind, PartitionState, Source};
use crate::backup::entry::BackupEntry;
use crate::backup::manifest::{self, Incomplete, Method, ranges};
use crate::backup::writer::Writer;

/// The surviving directories of one cluster.
pub struct Salvage {
    sources: Vec<Source>,
    membership: Membership,
    warnings: Vec<String>,
    /// A quarantined engine was left out as a whole.
    has_dropped_quarantined: bool,
    /// One for each source.
    tallies: Vec<Tally>,
    /// One for each partition that has been surveyed.
    plans: Vec<Plan>,
    /// The same for their register partitions.
    register_plans: Vec<Plan>,
}

/// What one directory, or one quarantined engine, contributes.
#[derive(Debug, Serialize)]
pub struct DirectoryReport {
    pub path: String,
    pub node: Option<String>,
    /// Intact records, including tombstones, registers and the entries of journals.
    pub records: u64,
    pub hints: u64,
    /// The partitions for which it counts toward a majority.
    pub complete_partitions: u64,
}

/// What the survey found in one source. All but the first three fields count partitions.
#[derive(Clone, Default)]
struct Tally {
    records: u64,
    hints: u64,
    corrupt: u64,
    complete: u64,
    damaged: u64,
    rebuilding: u64,
    late: u64,
    doubtful: u64,
    skipped: u64,
    /// The highest promise, also of copies that are not merged.
    promise: Ballot,
}

struct Plan {
    partition: Partition,
    coverage: Coverage,
    /// The copies to merge.
    copies: Vec<Part>,
    /// Whether one of them may hold ghosts.
    needs_cuts: bool,
    /// The stamp of the newest journal. Older ones are void, even if the newest is empty.
    journal: Stamp,
}

/// One stream of one source, within a partition.
struct Part {
    source: usize,
    stream: usize,
    records: u64,
    is_damaged: bool,
    /// The stamp of its journal, or zero.
    journal: Stamp,
}

impl Salvage {
    /// Opens the directories, read-only, and checks that they belong to one cluster.
    pub fn open(paths: &[PathBuf]) -> anyhow::Result<Self> {
        let (mut sources, mut warnings, mut seen) = (Vec::new(), Vec::new(), SmallSet::new());
        for path in paths {
            if std::fs::metadata(path).is_ok_and(|it| !seen.insert((it.dev(), it.ino()))) {
                warnings.push(format!("{} was given twice, and is read once", path.display()));
                continue;
            }
            sources.extend(OfflineStore::open_all(path)?.into_iter().map(Source::new));
        }
        let dropped = membership::select(&mut sources)?;
        warnings.extend(dropped.warnings);
        let membership = Membership::new(&sources);
        let tallies = vec![Tally::default(); sources.len()];
        Ok(Self {
            sources,
            membership,
            warnings,
            has_dropped_quarantined: dropped.has_quarantined,
            tallies,
            plans: Vec::new(),
            register_plans: Vec::new(),
        })
    }

    pub fn partitions(&self) -> u16 {
        self.membership.partitions
    }

    /// The origin of the backup, for its manifest.
    pub fn origin(&self) -> manifest::Source {
        origin(self.membership.cluster.as_ref(), self.partitions())
    }

    /// The first pass: verifies every record. `progress` gets the number of finished partitions.
    pub fn survey(&mut self, mut progress: impl FnMut(u16)) {
        for partition in (0..self.partitions()).map(Partition) {
            let (plan, mut found) = self.survey_partition(partition);
            self.plans.push(plan);
            let (plan, of_registers) = self.survey_partition(partition.registers());
            self.register_plans.push(plan);
            found.iter_mut().zip(&of_registers).for_each(|(it, other)| it.add_registers(other));
            self.tallies.iter_mut().zip(&found).for_each(|(tally, found)| tally.add(found));
            progress(partition.0 + 1);
        }
    }

    /// The second pass: writes the keys, and then the registers, that a read at `now` would find. A
    /// disk that fails between the passes can add to [`Self::incomplete`].
    pub fn write(
        &mut self,
        writer: &mut Writer,
        now: Wall,
        mut progress: impl FnMut(u16),
    ) -> anyhow::Result<()> {
        let (sources, partitions) = (&self.sources, self.membership.partitions);
        self.tallies.iter().for_each(|tally| writer.note_ballot(tally.promise.0));
        for plan in self.plans.iter_mut().chain(&mut self.register_plans) {
            let partition = plan.partition;
            let copies = plan.copies.iter().map(|part| {
                let source = &sources[part.source];
                source.records(&source.streams[part.stream], partition, partitions)
            });
            let with_cuts = if plan.needs_cuts { &sources[..] } else { &[] };
            let cuts = with_cuts.iter().flat_map(|source| source.cuts(partition).0);
            let mut merge = Merge::new(partition, copies, cuts);
            let journal = plan.read_journal(sources, partitions);
            writer.note_groups(half_restored(&journal));
            for (key, record) in Replay::new(merge.by_ref(), journal) {
                let entry = if partition.holds_registers() {
                    writer.note_ballot(Ballot::of(record.seen().highest()).0);
                    BackupEntry::of_register_record(&key, &record, now)?
                } else {
                    BackupEntry::of_record(key, &record, now)
                };
                if let Some(entry) = entry {
                    writer.add(&entry)?;
                }
            }
            for (part, is_damaged) in plan.copies.iter().zip(merge.damage()) {
                // This copy was intact in the survey, so the majority may have relied on it.
                if is_damaged && !part.is_damaged {
                    self.tallies[part.source].damaged += 1;
                    if plan.coverage == Coverage::Majority {
                        plan.coverage = Coverage::Minority;
                    }
                }
            }
            // This only starts a new data file when one is due. A salvage is never resumed, so it has no position.
            writer.advance(&[])?;
            progress(partition.ordinary().0 + 1);
        }
        Ok(())
    }

    /// The surveyed partitions that lack a majority of complete copies, of their keys or their registers.
    pub fn incomplete(&self) -> Incomplete {
        Incomplete {
            minority: self.partitions_with(|keys, registers| {
                keys == Coverage::Minority
                    || (keys == Coverage::Majority && registers != Coverage::Majority)
            }),
            missing: self.partitions_with(|keys, _| keys == Coverage::Missing),
        }
    }

    /// Selects partitions by the coverage of their ordinary keys and of their registers.
    fn partitions_with(&self, select: impl Fn(Coverage, Coverage) -> bool) -> Vec<u16> {
        let plans = self.plans.iter().zip(&self.register_plans);
        let selected = plans.filter(|(keys, registers)| select(keys.coverage, registers.coverage));
        selected.map(|(keys, _)| keys.partition.0).collect()
    }

    /// Names the partitions whose registers are less complete than their ordinary keys.
    fn register_warnings(&self) -> impl Iterator<Item = String> {
        let minority = self.partitions_with(|keys, registers| {
            keys == Coverage::Majority && registers == Coverage::Minority
        });
        let missing = self.partitions_with(|keys, registers| {
            keys != Coverage::Missing && registers == Coverage::Missing
        });
        let kinds = [(minority, "lack a majority of complete copies"), (missing, "have no copy")];
        kinds.into_iter().filter(|(numbers, _)| !numbers.is_empty()).map(|(numbers, problem)| {
            let (partitions, list) =
                (count(numbers.len() as u64, "partition"), ranges(&numbers, None));
            format!("the registers of {partitions} {problem}, unlike their ordinary keys: {list}")
        })
    }

    /// Whether a quarantined engine was skipped, in some partitions or in all.
    pub fn has_skipped_quarantined(&self) -> bool {
        let mut tallies = self.sources.iter().zip(&self.tallies);
        self.has_dropped_quarantined
            || tallies.any(|(source, tally)| source.store.is_quarantined && tally.skipped > 0)
    }

    /// The members that no directory stands for.
    pub fn absent_members(&self) -> Vec<String> {
        let Membership { cluster, standings, .. } = &self.membership;
        let members = cluster.iter().flat_map(|cluster| cluster.ids.keys());
        let absent = members.filter(|name| !standings.iter().flatten().any(|it| it == *name));
        absent.map(ToString::to_string).collect()
    }

    pub fn directories(&self) -> Vec<DirectoryReport> {
        let report = |(source, tally): (&Source, &Tally)| DirectoryReport {
            path: source.store.path.display().to_string(),
            node: source.store.node.as_ref().map(|(_, name)| name.to_string()),
            records: tally.records,
            hints: tally.hints,
            complete_partitions: tally.complete,
        };
        self.sources.iter().zip(&self.tallies).map(report).collect()
    }

    /// Everything that is wrong with the directories, as sentences.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.warnings.clone();
        let standings = &self.membership.standings;
        for (at, (source, tally)) in self.sources.iter().zip(&self.tallies).enumerate() {
            let mut problems = source.store.problems.clone();
            if source.has_damaged_hints && problems.is_empty() {
                problems.push("some hints are unreadable".to_owned());
            }
            problems.extend(tally.problems());
            match &standings[at] {
                Err(why) => problems.push(format!("it does not count as a replica: {why}")),
                Ok(name) if standings[..at].contains(&standings[at]) => {
                    problems.push(format!("it is another copy of {name}, which counts once"));
                }
                Ok(_) => {}
            }
            let path = source.store.path.display();
            warnings.extend(problems.iter().map(|problem| format!("{path}: {problem}")));
        }
        warnings.extend(self.register_warnings());
        warnings
    }

    /// Whether records of a quarantined engine are left out. The replicas may never have had them.
    fn omits_quarantined(&self, parts: &[Part], uses: &[Use]) -> bool {
        let is_omitted = |(part, usage): (&Part, &Use)| {
            *usage == Use::Skipped
                && part.records > 0
                && self.sources[part.source].store.is_quarantined
        };
        self.has_dropped_quarantined || parts.iter().zip(uses).any(is_omitted)
    }

    /// Also returns what it found in each source.
    fn survey_partition(&self, partition: Partition) -> (Plan, Vec<Tally>) {
        let mut tallies = vec![Tally::default(); self.sources.len()];
        let states: Vec<_> = self.sources.iter().map(|source| source.state(partition)).collect();
        // The last GC round that any source has closed. A source is *late* if it did not take part in that round.
        let closed = states.iter().map(|state| state.rounds.closed).max().unwrap_or_default();
        let replicas = self.membership.replicas(partition);
        let (mut parts, mut facts) = (Vec::new(), Vec::new());
        for (at, (source, state)) in self.sources.iter().zip(&states).enumerate() {
            let tally = &mut tallies[at];
            let is_late = state.rounds.judge_news(closed) == Some(RoundVerdict::Late);
            for (index, stream) in source.streams.iter().enumerate() {
                // Counting exhausts `found`, and only then does it know its journal, its promise and its damage.
                let mut found = source.records(stream, partition, self.membership.partitions);
                let records = (found.by_ref().count() + found.journal.journal.entries.len()) as u64;
                let is_damaged = found.is_damaged() || state.is_damaged;
                let is_replica = stream.kind == Kind::Replica;
                tally.corrupt += found.corrupt;
                tally.promise = tally.promise.max(found.promise);
                *if stream.kind == Kind::Hints { &mut tally.hints } else { &mut tally.records } +=
                    records;
                if is_replica {
                    tally.damaged += u64::from(is_damaged);
                    tally.rebuilding += u64::from(state.is_rebuilding || state.lacks_records);
                    tally.late += u64::from(is_late);
                }
                let member = self.membership.standings[at].as_ref().ok();
                let journal = found.journal.stamp;
                parts.push(Part { source: at, stream: index, records, is_damaged, journal });
                // Quarantined records count as having missed every GC round.
                facts.push(Facts {
                    member: member.filter(|_| is_replica && !state.is_rebuilding),
                    has_records: records > 0 && stream.kind != Kind::Hints
                        || is_replica && was_replica(source, &replicas),
                    lacks_records: state.lacks_records,
                    is_damaged,
                    missed_after: match stream.kind {
                        Kind::Quarantined => Some(RoundNumber(0)),
                        Kind::Replica | Kind::Hints => is_late.then_some(state.rounds.closed),
                    },
                });
            }
        }
        // Only a damaged or late copy can hold ghosts. Without one, the cuts need not be read.
        let is_suspect = |(facts, part): (&Facts, &Part)| {
            part.records > 0 && (facts.is_damaged || facts.missed_after.is_some())
        };
        let needs_cuts = facts.iter().zip(&parts).any(is_suspect);
        let with_cuts = if needs_cuts { &self.sources[..] } else { &[] };
        let known = with_cuts.iter().zip(&states);
        let known =
            known.filter_map(|(source, it)| ghosts_known_after(source, it, partition, closed));
        // The merge uses the cuts of all sources, so the source that reaches back furthest decides.
        let known_after = known.min().unwrap_or(closed);
        let (mut coverage, uses) = judge(&facts, &replicas, known_after);
        // A majority proves nothing about writes that only the skipped engine had.
        if coverage == Coverage::Majority && self.omits_quarantined(&parts, &uses) {
            coverage = Coverage::Minority;
        }
        for (at, tally) in tallies.iter_mut().enumerate() {
            let has = |wanted: Use| {
                // An empty copy counts only if it is complete, because skipping or merging it changes nothing.
                let mut own = parts.iter().zip(&uses).filter(|(part, _)| part.source == at);
                own.any(|(part, it)| *it == wanted && (part.records > 0 || *it == Use::Complete))
            };
            tally.complete += u64::from(has(Use::Complete));
            tally.doubtful += u64::from(has(Use::Doubtful));
            tally.skipped += u64::from(has(Use::Skipped));
        }
        let merged = parts.into_iter().zip(uses).filter(|(_, it)| *it != Use::Skipped);
        let mut copies: Vec<_> = merged.map(|(part, _)| part).collect();
        // Before the empty copies are dropped, because an empty journal still voids the older ones.
        let journal = copies.iter().map(|part| part.journal).max().unwrap_or_default();
        copies.retain(|part| part.records > 0);
        copies.shrink_to_fit();
        (Plan { partition, coverage, copies, needs_cuts, journal }, tallies)
    }
}

impl Plan {
    /// The newest journal. If that has entries, its copy is among those to merge.
    fn read_journal(&self, sources: &[Source], partitions: u16) -> Journal {
        let is_newest = |part: &&Part| part.journal == self.journal && part.journal != Stamp(0);
        let Some(part) = self.copies.iter().find(is_newest) else { return Journal::default() };
        let source = &sources[part.source];
        source.journal(&source.streams[part.stream], self.partition, partitions)
    }
}

impl Tally {
    fn add(&mut self, other: &Self) {
        self.combine(other, |own, other| own + other);
        self.complete += other.complete;
    }

    /// Adds a register partition to the tally of its ordinary one. Together they count once.
    fn add_registers(&mut self, other: &Self) {
        self.combine(other, u64::max);
        self.complete = self.complete.min(other.complete);
    }

    fn combine(&mut self, other: &Self, partitions: fn(u64, u64) -> u64) {
        self.records += other.records;
        self.hints += other.hints;
        self.corrupt += other.corrupt;
        self.promise = self.promise.max(other.promise);
        self.damaged = partitions(self.damaged, other.damaged);
        self.rebuilding = partitions(self.rebuilding, other.rebuilding);
        self.late = partitions(self.late, other.late);
        self.doubtful = partitions(self.doubtful, other.doubtful);
        self.skipped = partitions(self.skipped, other.skipped);
    }

    fn problems(&self) -> impl Iterator<Item = String> {
        let findings = [
            (self.corrupt, "record", "failed the checksum"),
            (self.damaged, "partition", "may lack records because of damage"),
            (self.rebuilding, "partition", "had not been rebuilt yet"),
            (self.late, "partition", "had missed tombstone GC rounds"),
            (self.skipped, "partition", "could revive deleted keys, so other copies were used"),
            (self.doubtful, "partition", "may revive deleted keys, but had no better copy"),
        ];
        let found = findings.into_iter().filter(|(number, ..)| *number > 0);
        found.map(|(number, noun, finding)| format!("{} {finding}", count(number, noun)))
    }
}

/// The origin of a backup that is made from data directories of this cluster.
pub(in crate::backup) fn origin(
    cluster: Option<&StoredCluster>,
    partitions: u16,
) -> manifest::Source {
    let ids = cluster.into_iter().flat_map(|cluster| cluster.ids.values());
    manifest::Source {
        method: Method::Salvage,
        cluster_name: cluster.map_or_default(|cluster| cluster.name.clone()),
        cluster_id: cluster.map_or_default(|cluster| cluster.id.to_string()),
        partitions,
        node_ids: ids.map(ToString::to_string).collect(),
        cluster_fingerprint: cluster.map(|cluster| manifest::hex(cluster.fingerprint)),
        all_node_ids: cluster
            .map(|it| it.ids.values().chain(&it.fenced).map(ToString::to_string).collect()),
    }
}

/// Whether a source is the quarantined engine of one of a partition's replicas. It is then a copy of
/// the partition, even if that is empty.
fn was_replica(source: &Source, replicas: &[Vec<&NodeName>]) -> bool {
    let former = source.store.former_node.as_ref();
    former.is_some_and(|name| replicas.iter().any(|names| names.contains(&name)))
}

/// The round after which a source knows the ghosts of every round up to `closed`.
fn ghosts_known_after(
    source: &Source,
    state: &PartitionState,
    partition: Partition,
    closed: RoundNumber,
) -> Option<RoundNumber> {
    // A source that has drained the round `closed` without closing it counts as if it had closed it. A late one lacks
    // the cuts of the rounds that it missed.
    let since = match state.rounds.judge_news(closed) {
        None => state.rounds.past.since,
        Some(RoundVerdict::CloseFirst) => state.rounds.after_closing().past.since,
        Some(RoundVerdict::Go | RoundVerdict::Done | RoundVerdict::Behind | RoundVerdict::Late) => {
            return None;
        }
    };
    // The source counts only if all of its cuts are readable.
    (!state.is_damaged && source.cuts(partition).1).then_some(since.min(closed))
}
