//! Fixed seeds whose trace hashes show that a restructuring did not change the core's behaviour.
//!
//! Record new hashes only in a commit that changes behaviour on purpose: see docs/internals/testing.md.

use super::presets::run;
use super::{Preset, RunConfig, Story};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/trace-hashes.txt");
const RUNS: [(Preset, Option<Story>, u64); 8] = [
    (Preset::Keys, None, 4),
    (Preset::Mixed, None, 20),
    (Preset::Mixed, Some(Story::RingChanges), 6),
    (Preset::Mixed, Some(Story::Riak1754), 1),
    (Preset::Registers, None, 6),
    (Preset::Offers, None, 4),
    (Preset::Sick, None, 5),
    (Preset::Verdict, None, 4),
];

#[test]
fn trace_hashes_match_the_baseline() {
    let mut lines = Vec::new();
    for (preset, story, seeds) in RUNS {
        for seed in 1..=seeds {
            let report = run(seed, &RunConfig { story, ..RunConfig::of(preset, None) }).0;
            assert!(report.violations.is_empty(), "{preset:?} {story:?}: {report}");
            lines.push(format!("{preset:?} {story:?} {seed} {:016x}\n", report.trace_hash));
        }
    }
    if std::env::var_os("RECORD_TRACE_HASHES").is_some() {
        std::fs::write(RECORDED, lines.concat()).unwrap();
    }
    let recorded = std::fs::read_to_string(RECORDED).unwrap();
    lines.retain(|line| !recorded.contains(line));
    assert!(lines.is_empty(), "these runs differ from the baseline:\n{}", lines.concat());
}
