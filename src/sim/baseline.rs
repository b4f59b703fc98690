//! Fixed seeds whose trace hashes show that a restructuring did not change the core's behaviour.
//!
//! Record new hashes only in a commit that changes behaviour on purpose: see docs/testing.md.

use super::run;
use super::{RunOptions, Story};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/trace-hashes.txt");
const RUNS: [(Option<Story>, u64); 3] =
    [(None, 24), (Some(Story::RingChanges), 6), (Some(Story::Riak1754), 1)];

#[test]
fn trace_hashes_match_the_baseline() {
    let mut lines = Vec::new();
    for (story, seeds) in RUNS {
        for seed in 1..=seeds {
            let hash = run(seed, &RunOptions { story, ..RunOptions::default() }).trace_hash;
            lines.push(format!("{story:?} {seed} {hash:016x}\n"));
        }
    }
    if std::env::var_os("RECORD_TRACE_HASHES").is_some() {
        std::fs::write(RECORDED, lines.concat()).unwrap();
    }
    let recorded = std::fs::read_to_string(RECORDED).unwrap();
    lines.retain(|line| !recorded.contains(line));
    assert!(lines.is_empty(), "these runs differ from the baseline:\n{}", lines.concat());
}
