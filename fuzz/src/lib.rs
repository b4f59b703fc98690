//! Connects the targets in `coterie_node::fuzz` to libFuzzer, and checks how much heap they use.

use std::alloc::{GlobalAlloc, Layout, System};
use std::fs;
use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use coterie_node::fuzz::Target;

/// Heap bytes in use, and their maximum since the current input began.
static USED: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

/// An RSS limit misses memory that is reserved but never touched, so allocations are counted.
#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

// SAFETY: every call is passed unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        PEAK.fetch_max(USED.fetch_add(layout.size(), Relaxed) + layout.size(), Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        USED.fetch_sub(layout.size(), Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Defines libFuzzer's entry points for the target with this name.
#[macro_export]
macro_rules! target {
    ($name:literal) => {
        libfuzzer_sys::fuzz_target!(init: $crate::write_seeds($name), |input: &[u8]| {
            $crate::run($name, input);
        });
    };
}

/// Adds a target's seeds to its corpus, before libFuzzer reads it.
pub fn write_seeds(name: &str) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(name);
    fs::create_dir_all(&corpus).expect("cannot create the corpus directory");
    for (number, seed) in Target::named(name).seeds().iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed).expect("cannot write a seed");
    }
}

/// Runs a target on one input. Panics if a property fails or the heap limit is exceeded.
pub fn run(name: &str, input: &[u8]) {
    let (target, before) = (Target::named(name), USED.load(Relaxed));
    PEAK.store(before, Relaxed);
    target.run(input);
    let (peak, limit) = (PEAK.load(Relaxed) - before, target.heap_bytes_max(input.len()));
    assert!(peak <= limit, "{} bytes of input used {peak} bytes of heap", input.len());
}
