//! Chooses the script for a preset and a seed.

use super::bandwidth::SlowLink;
use super::operator::Life;
use super::report::summary::Report;
use super::report::totals::Totals;
use super::run::draw::{Preset, RunConfig};
use super::run::runner::Runner;
use super::run::script::play;
use super::run::setup::Setup;
use super::sick::{SickNode, wrong_clock};
use super::verdict::Verdicts;

/// Runs one seed to its verdict.
pub(super) fn run(seed: u64, options: &RunConfig) -> (Report, Totals) {
    match options.preset {
        Preset::Mixed | Preset::Keys | Preset::Registers | Preset::Offers => {
            play(seed, options, || Runner::new(Setup::draw(seed, options)))
        }
        Preset::Sick if seed % 6 == 5 => {
            let mut run = play(seed, options, || Runner::new(wrong_clock::draw(seed, options)));
            run.1.cover("wrong clock");
            run
        }
        // These two measure a steady state, so nothing is healed before their checks.
        Preset::Sick => play(seed, options, || SickNode::draw(seed, options)),
        Preset::Bandwidth => play(seed, options, || SlowLink::draw(seed, options)),
        Preset::Operator => play(seed, options, || Life::draw(seed, options)),
        Preset::Verdict => play(seed, options, || Verdicts::draw(seed, options)),
    }
}
