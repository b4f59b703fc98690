//! Metrics about disk headroom and healing. They come from this node's own state.

use coterie_base::metrics::{Kind, Page};
use coterie_health::capacity::needed_after_loss;
use coterie_health::from_core;
use coterie_proto::NodeReport;
use coterie_protocol::ring::View;

/// Exported as the limit of a log that has none, so that existing alert rules stay quiet.
const NO_LIMIT: u64 = 1 << 53;

pub(crate) fn write(report: &NodeReport, view: Option<&View>, page: &mut Page) {
    disk(report, view, page);
    healing(report, page);
}

pub(crate) fn membership(changes: usize, page: &mut Page) {
    let help =
        "Joins, disk replacements, departures and removals since the cluster was bootstrapped.";
    page.gauge("coterie_membership_changes", help, changes);
    let help = "Limit on the membership changes in a cluster's life, or 2^53 if there is none.";
    page.gauge("coterie_membership_changes_max", help, NO_LIMIT);
}

fn disk(report: &NodeReport, view: Option<&View>, page: &mut Page) {
    let Some(disk) = report.disk else { return };
    let disk = from_core::disk_use(disk);
    let help = "Size of this node's data in bytes: its tables and memtables.";
    page.gauge("coterie_store_data_bytes", help, disk.data);
    let help = "Free bytes below which this node refuses writes.";
    page.gauge("coterie_store_min_free_bytes", help, disk.min_free);
    let help = "Free bytes that this node would need to take its share of a failed member's data. \
         0 during a ring change, or if there is nowhere to copy.";
    let stable = view.filter(|view| !view.is_changing());
    let needed = stable.map_or(0, |it| needed_after_loss(&it.newest().placement, &it.name, disk));
    page.gauge("coterie_store_headroom_needed_bytes", help, needed);
}

fn healing(report: &NodeReport, page: &mut Page) {
    let healing = report.healing.clone().unwrap_or_default();
    let labels = match &healing.activity {
        Some(activity) => [("state", activity.state.as_str()), ("guard", activity.guard.as_str())],
        None => [("state", "idle"), ("guard", "")],
    };
    let help = "1 for what healing is doing, and the guard that blocks it. Only the membership \
         coordinator reports a state other than idle.";
    page.family("coterie_healing_state", Kind::Gauge, help).sample(&labels, 1_u8);
    let help = "How long a member must be down before healing removes it; 0 if healing is off.";
    page.gauge("coterie_healing_delay_seconds", help, healing.after_ms as f64 / 1e3);
    let help = "Time until the hold on healing expires; 0 if there is none.";
    page.gauge("coterie_healing_hold_seconds", help, healing.hold_ms as f64 / 1e3);
    let help = "Members that healing has removed, until they return or an operator accepts it.";
    page.gauge("coterie_healing_removed_members", help, healing.removed.len());
    let help = "Writes from before this node's removal that could not be delivered, while their \
         backup exists. At least 1 if the count was lost in a restart.";
    let kept = report.returned.as_ref().filter(|it| it.refused_path.is_some());
    page.gauge("coterie_healing_refused_writes", help, kept.map_or(0, |it| it.refused.max(1)));
}

#[cfg(test)]
mod tests {
    use coterie_base::metrics;
    use coterie_proto::{HealingActivity, HealingProgress, ReturnedData};

    use super::*;

    #[test]
    fn a_guard_a_hold_and_refused_writes_are_exported() {
        let activity = Some(HealingActivity {
            state: "blocked".into(),
            guard: "hold".into(),
            text: String::new(),
        });
        let refused_path = Some("refused".to_owned());
        let report = NodeReport {
            healing: Some(HealingProgress {
                hold_ms: 1_500,
                activity,
                ..HealingProgress::default()
            }),
            returned: Some(ReturnedData { refused: 7, refused_path, ..ReturnedData::default() }),
            ..NodeReport::default()
        };
        let mut page = Page::default();
        write(&report, None, &mut page);
        membership(0, &mut page);
        let text = metrics::text(&page);
        for line in [
            "coterie_healing_state{state=\"blocked\",guard=\"hold\"} 1",
            "coterie_healing_hold_seconds 1.5",
            "coterie_healing_refused_writes 7",
            "coterie_membership_changes_max 9007199254740992",
        ] {
            assert!(text.lines().any(|it| it == line), "no {line} in:\n{text}");
        }
    }
}
