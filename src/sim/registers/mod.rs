//! Tests of registers: fixed schedules, and random runs.

mod catch_up;
mod fairness;
mod places;
mod reads;
mod scenarios;
pub(super) mod schedules;
mod script;
mod slews;
mod tests;
mod warming;
