//! The memory that the process keeps for scripts between runs, for the metric.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

static TOTAL: AtomicUsize = AtomicUsize::new(0);

/// The bytes of one cache or virtual machine. They count until it is dropped.
#[derive(Default)]
pub struct Held(usize);

/// The bytes of all caches of sources and all virtual machines.
pub fn script_bytes_held() -> usize {
    TOTAL.load(Relaxed)
}

impl Held {
    pub fn bytes(&self) -> usize {
        self.0
    }

    pub fn set(&mut self, bytes: usize) {
        TOTAL.fetch_add(bytes.wrapping_sub(self.0), Relaxed);
        self.0 = bytes;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}
