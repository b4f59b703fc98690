//! Figures, each beside what it has to reach.

use std::process::ExitCode;

/// Prints figures, and remembers whether one has missed its goal.
#[derive(Default)]
pub struct Goals {
    missed: bool,
}

impl Goals {
    pub fn at_most(&mut self, what: &str, measured: f64, goal: f64) {
        self.print(what, measured, &format!("≤ {goal}"), measured <= goal);
    }

    pub fn at_least(&mut self, what: &str, measured: f64, goal: f64) {
        self.print(what, measured, &format!("≥ {goal}"), measured >= goal);
    }

    pub fn exit_code(&self) -> ExitCode {
        if self.missed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }

    fn print(&mut self, what: &str, measured: f64, goal: &str, met: bool) {
        let decimals = if measured < 100.0 && measured.fract() > 0.0 { 2 } else { 0 };
        let verdict = if met { "met" } else { "MISSED" };
        println!("  {what:<62} {measured:>9.decimals$}  {goal:<9} {verdict}");
        self.missed |= !met;
    }
}
