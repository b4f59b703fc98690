//! The part of [`Scenario`] that uses released messages.

use super::script::Scenario;
use crate::protocol::message::DataMessage;
use crate::sim::world::state::Tap;

impl Scenario {
    /// Decides about every [`DataMessage`] between nodes from now on: from, to, what.
    pub fn tap(&mut self, tap: impl FnMut(usize, usize, &DataMessage) -> Tap + 'static) {
        let mut tap = tap;
        self.intercept(move |from, to, message| {
            DataMessage::of(message.clone()).map_or(Tap::Pass, |it| tap(from, to, &it))
        });
    }
}
