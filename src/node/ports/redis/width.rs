//! How many requests a round may have.

/// The width follows the size of the replies and of oversized values, so that a round moves about this much.
pub(super) const ROUND_BYTES: usize = 2 << 20;
/// Scripts run only among this many keys of a round, because each can take milliseconds.
pub(super) const SCRIPTS_WIDTH_MAX: usize = 32;
/// It starts narrow, because the sizes of the values are not known.
pub(super) const WIDTH_FIRST: usize = 4;
pub(super) const WIDTH_MAX: usize = 256;

pub(super) struct Width {
    current: usize,
    /// What the node admits at a time.
    limit: usize,
}

impl Width {
    pub(super) fn new(limit: usize) -> Self {
        Self { current: WIDTH_FIRST, limit }
    }

    pub(super) fn get(&self) -> usize {
        self.current.min(self.limit)
    }

    /// A round of so many requests has ended, and the largest of them has moved so many bytes.
    pub(super) fn on_round(&mut self, requests: usize, largest_bytes: usize) {
        let widest = self.current.max(2 * requests).min(WIDTH_MAX);
        self.current = (ROUND_BYTES / largest_bytes.max(1)).clamp(1, widest);
    }

    /// Each script that runs out of time occupies a script thread for all of it.
    pub(super) fn on_stopped_script(&mut self) {
        self.current = 1;
    }
}
