//! `heal`: shows and changes when the cluster removes a member that is down.
//!
//! A *hold* suspends healing for a time. In a change of the policy, a delay of zero turns healing off, and a hold of
//! zero ends the current one.

use std::time::Duration;

use clap::Args;
use coterie_client::Client;
use coterie_health::advice::way_out;
use coterie_node::config::{HEALING_TIME_MAX, is_heal_after};
use coterie_proto::{Advice, HealingReport, Problem, SetPolicyRequest};
use serde_json::json;

use super::admin_commands::space;
use crate::support::args::{Show, duration, some_time};
use crate::support::exit::Exit;
use crate::support::nodes::{ask_any, client};
use crate::support::term::Output;
use crate::support::{exit, term};

/// Show or change when the cluster removes a member that is down
#[derive(Args, Debug)]
#[command(after_help = "\
Once a member has been down for the delay, the others restore its replicas and then remove it. They
do so only while it is safe. If the member returns, it rejoins by itself. The policy applies to the
whole cluster. A new cluster takes it from membership.heal_after, and an upgraded one starts with
healing off. Without flags, the command shows the policy and what the cluster is doing.

Exit codes: 0 success, 4 no majority of the members is reachable, 5 the outcome of a change is
unknown.

Examples:
  coterie heal
  coterie heal --after 30m
  coterie heal --hold 4h       before maintenance
  coterie heal --resume")]
pub struct HealArgs {
    /// Remove a member once it has been down for this long, at least 5s
    #[arg(long, value_name = "DURATION", value_parser = delay, conflicts_with = "off")]
    after: Option<Duration>,
    /// Never remove a member automatically
    #[arg(long)]
    off: bool,
    /// Suspend healing for this long
    #[arg(long, value_name = "DURATION", value_parser = hold, conflicts_with = "resume")]
    hold: Option<Duration>,
    /// End a hold, and accept the removals so far
    #[arg(long)]
    resume: bool,
    #[command(flatten)]
    show: Show,
}

/// Runs the command.
///
/// # Errors
/// If no node answers, the cluster does not agree to the change, or standard output is closed.
pub async fn heal(args: HealArgs) -> anyhow::Result<Exit> {
    let client = client(&args.show.target)?;
    // `ask_any` may call several nodes, so it only reads. A change goes to the one node that has answered.
    let ask = |client: Client, address: String| async move {
        client.healing(&address, None).await.map(|report| (address, report))
    };
    let (address, mut report) = ask_any(&client, ask).await?;
    if let Some(change) = args.change() {
        report = client.healing(&address, Some(change)).await?;
    }
    let mut advice = space::capacity(&client, &address).await.advice;
    // This keeps the advice on a member that is down, and on problems that leave the cluster working, such as a hold or
    // a removal that nobody has accepted. `coterie status` shows the rest.
    advice.retain(|it| it.problem() == Problem::Down || it.problem().can_wait());
    exit::told(match args.show.output {
        Output::Json => term::json(&document(&report, &advice)),
        Output::Text => lines(&report, &advice).iter().try_for_each(term::line).map_err(Into::into),
    })?;
    Ok(if report.has_majority { Exit::Ok } else { Exit::Degraded })
}

impl HealArgs {
    fn change(&self) -> Option<SetPolicyRequest> {
        // Rounding down could yield zero, which ends a hold.
        let millis = |time: Duration| u64::try_from(time.as_nanos().div_ceil(1_000_000)).ok();
        let after_ms = if self.off { Some(0) } else { self.after.and_then(millis) };
        let hold_ms = if self.resume { Some(0) } else { self.hold.and_then(millis) };
        after_ms.or(hold_ms).map(|_| SetPolicyRequest { after_ms, hold_ms })
    }
}

fn delay(text: &str) -> Result<Duration, String> {
    let delay = Some(duration(text)?).filter(|it| !it.is_zero() && is_heal_after(*it));
    delay.ok_or_else(|| {
        "the delay must be from 5s to 365d; to disable healing, use --off".to_owned()
    })
}

fn hold(text: &str) -> Result<Duration, String> {
    let hold = Some(some_time(text)?).filter(|it| *it <= HEALING_TIME_MAX);
    hold.ok_or_else(|| "a hold can last at most 365d; to disable healing, use --off".to_owned())
}

fn document(report: &HealingReport, advice: &[Advice]) -> serde_json::Value {
    let activity = (!report.state.is_empty())
        .then(|| json!({ "state": report.state, "guard": report.guard, "text": report.activity }));
    json!({
        "supported": report.supported,
        "has_majority": report.has_majority,
        "after_ms": report.after_ms,
        "hold_ms": report.hold_ms,
        "activity": activity,
        "removed": report.removed,
        "waiting_joins": report.waiting_joins,
        "advice": coterie_health::json::advice(advice),
    })
}

fn lines(report: &HealingReport, advice: &[Advice]) -> Vec<String> {
    let seconds = |ms: u64| humantime::format_duration(Duration::from_secs(ms.div_ceil(1000)));
    let mut lines = vec![match report.after_ms {
        0 => format!("Healing is off. To turn it on, {}.", way_out::enable_healing().text),
        after_ms => format!(
            "Healing is on: a member is removed once it has been down for {}.",
            seconds(after_ms)
        ),
    }];
    if report.hold_ms > 0 {
        lines.push(format!("A hold suspends it for {}.", seconds(report.hold_ms)));
    }
    if !report.state.is_empty() {
        lines.push(format!("Activity ({}): {}", report.state, report.activity));
    }
    if !report.removed.is_empty() {
        lines.push(format!("It has removed {}.", report.removed.join(", ")));
    }
    lines.extend(report.waiting_joins.iter().cloned());
    lines.extend(advice.iter().flat_map(Advice::lines));
    if !report.has_majority {
        lines.push(
            "Warning: this node reaches no majority of the members, so the policy may be out of \
             date and cannot change."
                .to_owned(),
        );
    }
    lines
}
