//! Deletes quarantined records and hints once they cannot be a last copy.
//!
//! ```text
//!   Reading ──▶ Probing ── evidence ──────────────────▶ Committing ──▶ Reading …
//!                  └────── none ──▶ reading the local ──────▲
//!                                   records of the keys
//! ```
//!
//! It works in passes over all quarantined keys, and stores nothing, so a restart only repeats one.
//! Evidence does not depend on the local rebuild, which may be waiting for this space.

use std::mem;

use bytes::Bytes;
use coterie_base::Mono;

use super::evidence::{Evidence, Probe, Witnesses};
use super::job::{Outcome, pause};
use super::keys::{self, QUARANTINE_PREFIX};
use crate::step::{Change, Page, Space};
use crate::worker::continuation::{QuarantineJob, Reading, Timer, Waiter};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{Context, Env, RETRY_MS, RecordId};

const JOB: QuarantineJob = QuarantineJob::Release;
/// Bytes of local records that are read at a time.
const PAGE_BYTES: u32 = 256 << 10;
/// The pause after a pass that frees nothing doubles up to this, because a replica can stay down for days.
const REST_MS_MAX: u64 = 600_000;

#[derive(Debug, Default)]
pub struct Release {
    stage: ReleaseStage,
    pass: Pass,
    rest_ms: u64,
    /// The bytes that the last pass has kept.
    kept: u64,
}

#[derive(Debug, Default)]
enum ReleaseStage {
    /// Nothing is quarantined.
    #[default]
    Idle,
    /// Waiting for the next pass. A timer that fires earlier is stale.
    Resting(Mono),
    /// Waiting for the rate limit, or to repeat a page.
    Paused(Mono),
    Reading,
    Probing(Vec<QuarantinedEntry>, Probe),
    Comparing(Vec<QuarantinedEntry>),
    Committing(Step),
}

#[derive(Debug, Default)]
struct Pass {
    /// The last key that is done.
    cursor: Bytes,
    freed: u64,
    kept: u64,
    /// Whether keys have been added since its start.
    has_new_keys: bool,
    /// Whether there may be more evidence than at its start.
    is_hurried: bool,
}

#[derive(Debug)]
struct QuarantinedEntry {
    key: Bytes,
    id: RecordId,
    stored: Bytes,
}

/// What one page adds to the pass.
#[derive(Debug, Default)]
struct Step {
    cursor: Bytes,
    freed: usize,
    kept: usize,
}

impl Release {
    pub fn start_pass(&mut self, cx: &mut Context) {
        self.pass = Pass::default();
        self.read(cx);
    }

    /// More data has been quarantined.
    pub fn on_quarantined(&mut self, env: &mut Env) {
        self.pass.has_new_keys = true;
        if matches!(self.stage, ReleaseStage::Idle) {
            self.rest(RETRY_MS, env);
        }
        self.hurry(env);
    }

    /// Starts the next pass soon, if anything is quarantined.
    pub fn hurry(&mut self, env: &mut Env) {
        self.pass.is_hurried = true;
        if matches!(self.stage, ReleaseStage::Resting(due) if due > env.now.mono.after_millis(RETRY_MS))
        {
            self.rest(RETRY_MS, env);
        }
    }

    pub fn resume(&mut self, outcome: Outcome, witnesses: &Witnesses, cx: &mut Context) {
        let now = cx.env.now.mono;
        match (mem::take(&mut self.stage), outcome) {
            (ReleaseStage::Resting(due), Outcome::Timer) if due <= now => self.start_pass(cx),
            (ReleaseStage::Paused(due), Outcome::Timer) if due <= now => self.read(cx),
            (stage, Outcome::Timer) => self.stage = stage,
            (ReleaseStage::Reading, Outcome::Read(Ok(page))) => self.on_page(page, witnesses, cx),
            (ReleaseStage::Probing(entries, mut probe), outcome) => {
                match probe.on_call_ended(&outcome, cx) {
                    Evidence::Pending => self.stage = ReleaseStage::Probing(entries, probe),
                    Evidence::Found => self.delete(entries.into_iter().map(|it| (it, true)), cx),
                    Evidence::Lacking => self.read_local_records(entries, cx),
                }
            }
            (ReleaseStage::Comparing(entries), Outcome::Read(Ok(local))) => {
                let judge = |(entry, (_, local)): (QuarantinedEntry, _)| {
                    let is_contained = entry.is_contained_in(local);
                    (entry, is_contained)
                };
                self.delete(entries.into_iter().zip(local.entries).map(judge), cx);
            }
            (ReleaseStage::Committing(step), Outcome::Committed { is_durable: true }) => {
                self.advance(step, &mut cx.env);
            }
            _ => self.pause_until(now.after_millis(RETRY_MS), &mut cx.env),
        }
    }

    fn read(&mut self, cx: &mut Context) {
        self.stage = ReleaseStage::Reading;
        let after = self.pass.cursor.clone();
        cx.store.scan_meta(QUARANTINE_PREFIX, after, Reading::Quarantine(JOB), &mut cx.env);
    }

    /// Takes the entries of the first partition in a page that belongs to this worker.
    fn on_page(&mut self, page: Page, witnesses: &Witnesses, cx: &mut Context) {
        let Some((last, _)) = page.entries.last().cloned() else {
            return self.end_pass(&mut cx.env);
        };
        let parse = |(key, stored)| {
            let (missed, id) = keys::parse(&key).filter(|(_, id)| cx.env.owns(id.partition))?;
            Some((missed, QuarantinedEntry { key, id, stored }))
        };
        let owned: Vec<_> = page.entries.into_iter().filter_map(parse).collect();
        let Some((missed, id)) = owned.first().map(|(missed, it)| (*missed, it.id.clone())) else {
            self.pass.cursor = keys::end_of_partition(&last).unwrap_or(last);
            return self.read(cx);
        };
        // A probe gives evidence for one partition and one missed round, so it must not cover other entries.
        let is_alike = |(round, entry): &(_, QuarantinedEntry)| {
            *round == missed && entry.id.partition == id.partition
        };
        let entries = owned.into_iter().take_while(is_alike).map(|(_, entry)| entry).collect();
        match Probe::start(JOB, &id, missed, witnesses, cx) {
            Some(probe) => self.stage = ReleaseStage::Probing(entries, probe),
            None => self.read_local_records(entries, cx),
        }
    }

    fn read_local_records(&mut self, entries: Vec<QuarantinedEntry>, cx: &mut Context) {
        let keys: Vec<_> = entries.iter().map(|entry| entry.id.key.clone()).collect();
        let partition = entries[0].id.partition;
        cx.store.read_keys(
            (Space::Records, partition),
            &keys,
            PAGE_BYTES,
            Reading::Quarantine(JOB),
            &mut cx.env,
        );
        self.stage = ReleaseStage::Comparing(entries);
    }

    /// Deletes the entries that are paired with `true`, and counts the others as kept.
    fn delete(
        &mut self,
        entries: impl Iterator<Item = (QuarantinedEntry, bool)>,
        cx: &mut Context,
    ) {
        let mut step = Step::default();
        let mut changes = Vec::new();
        for (QuarantinedEntry { key, stored, .. }, may_delete) in entries {
            let bytes = if may_delete { &mut step.freed } else { &mut step.kept };
            *bytes += key.len() + stored.len();
            step.cursor = key.clone();
            changes.extend(may_delete.then_some(Change { space: Space::Meta, key, value: None }));
        }
        if changes.is_empty() {
            return self.advance(step, &mut cx.env);
        }
        cx.store.commit(changes, Waiter::Quarantine(JOB), &mut cx.env);
        self.stage = ReleaseStage::Committing(step);
    }

    fn advance(&mut self, step: Step, env: &mut Env) {
        self.pass.cursor = step.cursor;
        self.pass.freed += step.freed as u64;
        self.pass.kept += step.kept as u64;
        self.pause_until(env.now.mono.after_micros(pause(step.freed + step.kept, env)), env);
    }

    fn end_pass(&mut self, env: &mut Env) {
        let Pass { freed, kept, has_new_keys, is_hurried, .. } = self.pass;
        if mem::replace(&mut self.kept, kept) != kept || freed > 0 {
            env.event(WorkerEvent::QuarantineChecked { freed, kept });
        }
        // Another pass follows soon if this one may have missed keys or evidence, or has made progress. If nothing was
        // kept or added, the release stays idle.
        if has_new_keys || (kept > 0 && (is_hurried || freed > 0)) {
            self.rest(RETRY_MS, env);
        } else if kept > 0 {
            self.rest((2 * self.rest_ms).clamp(RETRY_MS, REST_MS_MAX), env);
        }
    }

    fn rest(&mut self, millis: u64, env: &mut Env) {
        let due = env.now.mono.after_millis(millis);
        self.rest_ms = millis;
        self.stage = ReleaseStage::Resting(due);
        env.arm(due, Timer::Quarantine(JOB));
    }

    fn pause_until(&mut self, due: Mono, env: &mut Env) {
        self.stage = ReleaseStage::Paused(due);
        env.arm(due, Timer::Quarantine(JOB));
    }
}

impl QuarantinedEntry {
    /// Whether the stored local record has everything that this entry has, or has superseded it.
    fn is_contained_in(&self, local: Bytes) -> bool {
        let records = self.id.open(local).ok().zip(self.id.open(self.stored.clone()).ok());
        records.is_some_and(|(local, quarantined)| local.contains(&quarantined))
    }
}
