//! Tests of registers: fixed schedules, and random runs.

/// Lists seeded defects with their schedules, and makes a test that calls `check` for each.
macro_rules! schedules {
    ($($defect:ident: $name:ident,)+) => {
        pub(crate) const SCHEDULED: &[SeededDefect] = &[$(SeededDefect::$defect),+];

        mod rule {$(
            #[test]
            fn $name() {
                super::check(super::SeededDefect::$defect, super::$name);
            }
        )+}
    };
}

mod catch_up;
mod fairness;
mod group;
mod held;
mod places;
mod reads;
mod restarts;
mod rollbacks;
mod scenarios;
pub(super) mod schedules;
mod script;
mod slews;
mod snapshots;
mod tests;
mod transactions;
pub(super) mod turns;
mod vacancy;
mod warming;
