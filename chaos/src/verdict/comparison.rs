//! Coterie beside Valkey, as plain text for the terminal and the report.

use serde::Serialize;

use crate::checkers::tally;
use crate::history::History;
use crate::history::comparison::{Tally, ValkeyRun};

#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    coterie: Tally,
    valkey: ValkeyRun,
}

impl Comparison {
    /// `None` unless the scenario compares, and the run reached its end.
    pub fn of(history: &History) -> Option<Self> {
        let valkey = history.valkey.clone().filter(|_| history.settled.is_some())?;
        Some(Self { coterie: tally(history), valkey })
    }

    pub fn text(&self) -> String {
        let mut lines = vec![
            format!(
                "{:<14}{:>21}{:>7}{:>9}  longest outage",
                "", "acknowledged writes", "lost", "unknown"
            ),
            row("Coterie", &self.coterie),
        ];
        match &self.valkey {
            ValkeyRun::Measured { version, settings, tally } => lines.extend([
                row(&format!("Valkey {version}"), tally),
                String::new(),
                format!("Valkey's servers:   {}", settings.server.join("; ")),
                format!("Valkey's sentinels: {}", settings.sentinel.join("; ")),
            ]),
            ValkeyRun::Skipped { reason } => lines.push(format!("Valkey was skipped: {reason}")),
        }
        lines.join("\n")
    }
}

fn row(store: &str, tally: &Tally) -> String {
    let Tally { acknowledged, lost, unknown, outage_us, fault_outages_us } = tally;
    let seconds = |us: u64| format!("{:.2} s", us as f64 / 1e6);
    let faults: Vec<_> =
        fault_outages_us.iter().map(|(kind, us)| format!("{kind} {}", seconds(*us))).collect();
    let (outage, faults) = (seconds(*outage_us), faults.join(", "));
    format!("{store:<14}{acknowledged:>21}{lost:>7}{unknown:>9}  {outage} ({faults})")
}
