//! Runs the tasks that need none of a large record's values on its [`Outline`].

use super::Worker;
use crate::model::Outline;
use crate::worker::continuation::{RecordId, Task, Waiter};
use crate::worker::replica::merge;
use crate::worker::tombstone_gc;

impl Worker {
    /// Whether a task is known to need the values, before its record is read.
    pub(super) fn needs_values(&self, task: &Task) -> bool {
        match task {
            Task::Write(op, _) => !self.coordinator.takes_outline(*op),
            Task::Merge(..) | Task::Look { .. } | Task::Cut(_) | Task::Free | Task::Refile(_) => {
                false
            }
            Task::Consult(_)
            | Task::Offer(_)
            | Task::DropHint(_)
            | Task::Bury(_)
            | Task::Vote(_)
            | Task::Serve(_) => true,
        }
    }

    /// Runs a task, or reads the whole record for it.
    pub(super) fn run_on_outline(&mut self, id: &RecordId, outline: Outline, task: Task) {
        // Freeing expired values becomes a merge if the outline determines the result. Wherever it does not suffice,
        // `open_task` with `true` reads the whole record and runs the task on that.
        let task = match task {
            Task::Free => match tombstone_gc::freed(&outline, &self.cx.env) {
                Some(freed) => Task::Merge(freed.into(), Waiter::Freed),
                None => return self.open_task(id, Task::Free, true),
            },
            task => task,
        };
        // An outline has only fingerprints of the values, so it suffices only if the new record keeps none of them.
        let needs_values = match &task {
            Task::Merge(incoming, _) => !merge::replaces(id, &outline, incoming, &self.cx),
            Task::Cut(_) => !tombstone_gc::leaves_nothing(&outline.shape, &self.cx.env),
            task => self.needs_values(task),
        };
        if needs_values {
            return self.open_task(id, task, true);
        }
        if let Task::Write(op, _) = task {
            let digest = outline.digest();
            self.cx.store.load_outline(id, outline);
            if let Some((new, waiter)) = self.coordinator.overwrite(op, &digest, &mut self.cx) {
                self.write(id, new, waiter);
            }
        } else {
            self.cx.store.load_outline(id, outline);
            self.run_task(id, task);
        }
        self.cx.store.unload_if_durable(id);
    }
}
