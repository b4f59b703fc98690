use crate::health::advice::Act;
use crate::protocol::defect::SeededDefect;
use crate::sim::Preset;
use crate::sim::batch::assert_hold;
use crate::sim::defects::assert_caught;

#[test]
fn every_kind_of_advice_is_followed_and_leads_out() {
    let totals = assert_hold(0..40, Preset::Operator);
    let missed: Vec<_> =
        Act::ALL.iter().filter(|act| !totals.covered.contains_key(act.name())).collect();
    assert!(missed.is_empty(), "no seed has followed {missed:?}");
}

#[test]
fn a_defect_of_each_rule_is_caught() {
    for (defect, recorded, text) in [(SeededDefect::BootstrapWithoutSeeds, 0, "cluster of its own")]
    {
        assert_caught(0..300, recorded, Preset::Operator, defect, text);
    }
}
