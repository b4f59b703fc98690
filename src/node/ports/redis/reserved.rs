//! The places that a connection holds. [`PipelineWindow`] decides which to claim, and which commands use them.
//!
//! A request that ends early keeps its place, and the next round has only the rest of such requests.

use coterie_protocol::model::register::window::{
    Assignment, Candidates, Fate, PipelineWindow, Step, repeat_from,
};
use coterie_protocol::model::register::{Access, Place, RegisterKey, Reservation};
use coterie_redis::{Run, program};
use rustc_hash::FxHashMap;

use super::node::Cause;
use super::plan::Task;
use super::queue::{Queue, Queued};
use super::request::Request;
use super::width::{ROUND_BYTES, SCRIPTS_WIDTH_MAX};

/// The scripts that may share a place. It blocks its key until all have run, and each can take milliseconds.
const SCRIPTS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Reserved {
    window: PipelineWindow,
    /// The places that tasks have yet to fill.
    places: FxHashMap<RegisterKey, Place>,
    /// Those that the proposers may still hold, and that no task needs.
    spare: Vec<Place>,
    /// Whether a request of this round has not run because its proposer had dropped the place.
    has_lost: bool,
}

impl Reserved {
    /// The commands for which to claim places. There are none while earlier places are unfilled. With `has_runs`, there
    /// are also none if all commands are in one run, which `Order` lets share a round without places.
    pub(super) fn select(
        &mut self,
        queue: &Queue,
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
        queue: &mut Queue,
    ) -> Option<usize> {
        let Assignment { places, unused } = self.window.assign(candidates, answers, plain_end);
        self.spare.extend(unused);
        // The commands of the *prefix* run in places. The round can end with further ones that have none. The width
        // only sets each step's `keys_max`, which is not used here.
        let (mut prefix, mut end) = (0, None);
        for (step, place) in steps(queue, 0).zip(places) {
            end = Some(step.command + 1);
            if let Some(place) = place {
                prefix = step.command + 1;
                self.places.entry(step.key.clone()).or_insert(place);
            }
        }
        queue.iter_mut().take(prefix).for_each(Queued::reserve);
        end
    }

    pub(super) fn place(&self, key: &RegisterKey) -> Option<Place> {
        self.places.get(key).copied()
    }

    pub(super) fn has_spare_places(&self) -> bool {
        !self.spare.is_empty()
    }

    pub(super) fn take_spare_places(&mut self) -> Vec<Place> {
        std::mem::take(&mut self.spare)
    }

    /// The end of the next round, if places are left to fill.
    pub(super) fn end(&self, queue: &Queue) -> Option<usize> {
        if self.places.is_empty() {
            return None;
        }
        queue.iter().rposition(Queued::is_reserved).map(|last| last + 1)
    }

    /// Forgets the place of a request that has used it up.
    pub(super) fn on_result(&mut self, request: &Request, has_failed: bool, queue: &Queue) {
        let (Some(key), Some(_)) = (request.target.only_key(), &request.place) else { return };
        let mut tasks = request.tasks.iter().map(|id| id.of(queue));
        self.has_lost |= has_failed && tasks.clone().any(|it| fate(it) == Some(Fate::Lost));
        // If a script has published, the place stays, and blocks the key until this node has sent the messages.
        let is_over = |task: &Task| match &task.result {
            Some(Ok(Some(replies))) => program::messages(&task.block, replies).next().is_none(),
            result => result.is_some(),
        };
        if !has_failed && tasks.all(is_over) {
            self.places.remove(key);
        }
    }

    /// Makes lost tasks and all later ones run again, unless a later write may have taken effect.
    pub(super) fn repeat_lost(&mut self, queue: &mut Queue) {
        if !std::mem::take(&mut self.has_lost) {
            return;
        }
        let fates = queue.iter().enumerate().flat_map(|(at, it)| {
            it.plan.tasks.iter().filter_map(move |task| Some((at, fate(task)?)))
        });
        let Some(first) = repeat_from(fates) else { return };
        self.window.on_repeat();
        for (at, queued) in queue.iter_mut().enumerate().skip(first) {
            queued.repeat(|task| at > first || fate(task) == Some(Fate::Lost));
        }
    }

    /// Sets the places aside that no task needs any longer.
    pub(super) fn end_round(&mut self, queue: &Queue) {
        if self.places.is_empty() {
            return;
        }
        let mut spare = std::mem::take(&mut self.places);
        let tasks = queue.iter().filter(|it| it.is_reserved()).flat_map(Queued::open_tasks);
        let keys = tasks.filter_map(|(_, task)| task.target.only_key());
        self.places.extend(keys.filter_map(|key| spare.remove_entry(key)));
        self.spare.extend(spare.into_values());
    }
}

/// The tasks that have not run, up to the first PUBLISH, multi-read, or task that has not exactly one key.
fn steps(queue: &Queue, width: usize) -> impl Iterator<Item = Step<'_>> {
    let mut bytes = 0;
    let mut scripts = FxHashMap::<_, usize>::default();
    let fits = move |(_, queued): &(usize, &Queued)| {
        bytes += queued.bytes;
        let script = queued.plan.tasks.first().filter(|_| queued.plan.channels.is_some());
        let count = script.map_or(0, |it| {
            *scripts.entry(it.target.only_key().cloned()).and_modify(|it| *it += 1).or_insert(1)
        });
        bytes <= ROUND_BYTES
            && count <= SCRIPTS_MAX
            && !queued.plan.publishes
            && !queued.plan.is_multi_read()
            && queued.plan.tasks.iter().all(|it| it.target.only_key().is_some())
    };
    queue.iter().enumerate().take_while(fits).flat_map(move |(command, queued)| {
        queued.open_tasks().filter_map(move |(_, task)| {
            let access = match task.command.name {
                _ if !task.writes => Access::Read,
                "set" | "setex" | "psetex" | "mset" => Access::Replace,
                _ => Access::Write,
            };
            let is_script = matches!(task.command.run, Run::Script);
            let keys_max = if is_script { width.min(SCRIPTS_WIDTH_MAX) } else { width };
            let may_publish = queued.plan.commits_messages();
            Some(Step { command, key: task.target.only_key()?, access, may_publish, keys_max })
        })
    })
}

/// Whether a task has lost its place, or may have written and so must not be repeated. `None` if it did neither.
fn fate(task: &Task) -> Option<Fate> {
    match task.result.as_ref()? {
        Err(failure) if failure.cause == Cause::PlaceLost => Some(Fate::Lost),
        Err(failure) if failure.cause != Cause::Unknown => None,
        _ => task.writes.then_some(Fate::MayHaveWritten),
    }
}
