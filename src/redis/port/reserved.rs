//! The places that a connection holds. [`Window`] decides which to claim, and which commands use them.
//!
//! A request that ends early keeps its place, and the next round has only the rest of such requests.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;

use super::node::Cause;
use super::plan::Task;
use super::queued::{Queued, ROUND_BYTES, Request, SCRIPTS_WIDTH_MAX};
use crate::protocol::register::window::{Assignment, Candidates, Fate, Step, Window, repeat_from};
use crate::protocol::register::{Access, Place, RegisterKey, Reservation};
use crate::redis::program;
use crate::redis::table::Run;

/// The scripts that may share a place. It blocks its key until all have run, and each can take milliseconds.
const SCRIPTS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Reserved {
    window: Window,
    /// The places that tasks have yet to fill.
    places: FxHashMap<RegisterKey, Place>,
    /// Those that the proposers may still hold, and that no task needs.
    pub(super) spare: Vec<Place>,
    has_lost: bool,
}

impl Reserved {
    /// With `has_runs`, commands that are all in one run claim nothing.
    pub(super) fn select(
        &mut self,
        queue: &VecDeque<Queued>,
        width: usize,
        has_runs: bool,
    ) -> Option<Candidates> {
        let is_run = || {
            let mut runs = steps(queue, width).take(width).map(|it| queue[it.command].position.run);
            runs.next().is_none_or(|first| runs.all(|it| it == first))
        };
        if !self.places.is_empty() || has_runs && is_run() {
            return None;
        }
        self.window.select(steps(queue, width))
    }

    /// Gives the commands their places, and returns the end of the round.
    pub(super) fn assign(
        &mut self,
        candidates: &Candidates,
        answers: &[Reservation],
        plain_end: usize,
        queue: &mut VecDeque<Queued>,
    ) -> Option<usize> {
        let Assignment { places, unused } = self.window.assign(candidates, answers, plain_end);
        self.spare.extend(unused);
        let (mut prefix, mut end) = (0, None);
        for (step, place) in steps(queue, 0).zip(places) {
            end = Some(step.command + 1);
            if let Some(place) = place {
                prefix = step.command + 1;
                self.places.entry(step.key.clone()).or_insert(place);
            }
        }
        queue.iter_mut().take(prefix).for_each(|it| it.has_places = true);
        end
    }

    pub(super) fn place(&self, key: &RegisterKey) -> Option<Box<Place>> {
        self.places.get(key).copied().map(Box::new)
    }

    /// The end of the next round, if places are left to fill.
    pub(super) fn end(&self, queue: &VecDeque<Queued>) -> Option<usize> {
        (!self.places.is_empty()).then(|| queue.iter().take_while(|it| it.has_places).count())
    }

    /// Forgets the place of a request that has used it up.
    pub(super) fn on_result(
        &mut self,
        request: &Request,
        has_failed: bool,
        queue: &VecDeque<Queued>,
    ) {
        let (Some(key), Some(_)) = (&request.key, &request.place) else { return };
        let mut tasks = request.tasks.iter().map(|&(plan, task)| &queue[plan].plan.tasks[task]);
        self.has_lost |= has_failed && tasks.clone().any(|it| fate(it) == Some(Fate::Lost));
        let is_over = |task: &Task| match &task.result {
            Some(Ok(Some(replies))) => program::messages(&task.block, replies).next().is_none(),
            result => result.is_some(),
        };
        if !has_failed && tasks.all(is_over) {
            self.places.remove(key);
        }
    }

    /// Makes lost tasks and all later ones run again, unless a later write may have taken effect.
    pub(super) fn repeat_lost(&mut self, queue: &mut VecDeque<Queued>) {
        if !std::mem::take(&mut self.has_lost) {
            return;
        }
        let fates = queue.iter().enumerate().flat_map(|(at, it)| {
            it.plan.tasks.iter().filter_map(move |task| Some((at, fate(task)?)))
        });
        let Some(first) = repeat_from(fates) else { return };
        self.window.on_repeat();
        for (at, queued) in queue.iter_mut().enumerate().skip(first) {
            (queued.finished, queued.reply_bytes, queued.has_places) = (0, 0, false);
            for task in &mut queued.plan.tasks {
                if at > first || fate(task) == Some(Fate::Lost) {
                    task.result = None;
                    queued.messages.clear();
                }
            }
        }
    }

    /// Sets the places aside that no task needs any longer.
    pub(super) fn end_round(&mut self, queue: &VecDeque<Queued>) {
        if self.places.is_empty() {
            return;
        }
        let mut spare = std::mem::take(&mut self.places);
        let tasks = queue.iter().filter(|it| it.has_places).flat_map(|it| &it.plan.tasks);
        let keys = tasks.filter(|it| it.result.is_none()).filter_map(|it| it.key.as_ref());
        self.places.extend(keys.filter_map(|key| spare.remove_entry(key)));
        self.spare.extend(spare.into_values());
    }
}

/// The tasks that have not run, up to the first PUBLISH or script without a key.
fn steps(queue: &VecDeque<Queued>, width: usize) -> impl Iterator<Item = Step<'_>> {
    let (mut bytes, mut scripts) = (0, FxHashMap::<_, usize>::default());
    let fits = move |(_, queued): &(usize, &Queued)| {
        bytes += queued.bytes;
        let script = queued.plan.tasks.first().filter(|_| queued.plan.channels.is_some());
        let count = script
            .map_or(0, |it| *scripts.entry(it.key.clone()).and_modify(|it| *it += 1).or_insert(1));
        bytes <= ROUND_BYTES
            && count <= SCRIPTS_MAX
            && !queued.plan.publishes
            && queued.plan.tasks.iter().all(|it| it.key.is_some())
    };
    queue.iter().enumerate().take_while(fits).flat_map(move |(command, Queued { plan, .. })| {
        plan.tasks.iter().filter(|it| it.result.is_none()).filter_map(move |task| {
            let access = match task.command.name {
                _ if !task.writes => Access::Read,
                "set" | "setex" | "psetex" | "mset" => Access::Replace,
                _ => Access::Write,
            };
            let is_script = matches!(task.command.run, Run::Script);
            let keys_max = if is_script { width.min(SCRIPTS_WIDTH_MAX) } else { width };
            let may_publish = plan.commits_messages();
            Some(Step { command, key: task.key.as_ref()?, access, may_publish, keys_max })
        })
    })
}

fn fate(task: &Task) -> Option<Fate> {
    match task.result.as_ref()? {
        Err(failure) if failure.cause == Cause::PlaceLost => Some(Fate::Lost),
        Err(failure) if failure.cause != Cause::Unknown => None,
        _ => task.writes.then_some(Fate::MayHaveWritten),
    }
}
