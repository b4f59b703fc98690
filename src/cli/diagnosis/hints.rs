//! `hints`: who keeps how many for whom.

use clap::Args;
use coterie_health::{Answer, has_no_room};
use coterie_proto::{CollectRequest, HintsResponse, TargetHints};
use serde::Serialize;

use crate::support::args::Show;
use crate::support::exit::Exit;
use crate::support::nodes::client;
use crate::support::term::{Output, coarse, now_ms, table};
use crate::support::{exit, term};

/// Show the hints that are waiting for hinted handoff
#[derive(Args, Debug)]
#[command(after_help = "\
A hint is a write that a node stores for an unavailable replica. The node replays the hint when
the replica is reachable again, and deletes it once the replica has stored it. Each member reports
the hints on its own disk. OLDEST WRITE is the age of the oldest write in those hints.

Exit codes: 0 no hints are pending, 4 hints are pending or a node did not respond.

Examples:
  coterie hints
  until coterie hints > /dev/null; do sleep 1; done      wait for hinted handoff to finish")]
pub struct HintsArgs {
    #[command(flatten)]
    show: Show,
}

#[derive(Serialize)]
struct HintsDocument<'a> {
    none_left: bool,
    summary: &'a str,
    nodes: Vec<NodeDocument<'a>>,
}

#[derive(Serialize)]
struct NodeDocument<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    unknown_because: Option<&'a str>,
    /// Whether everything was counted before the time was up.
    complete: bool,
    /// Beyond so many bytes, hints are refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_max: Option<u64>,
    targets: Vec<TargetDocument<'a>>,
}

#[derive(Serialize)]
struct TargetDocument<'a> {
    target: &'a str,
    hints: u64,
    bytes: u64,
    damaged: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    oldest_write_ms: Option<u64>,
}

/// Runs the command.
///
/// # Errors
/// If no node answers, or standard output is closed.
pub async fn hints(args: HintsArgs) -> anyhow::Result<Exit> {
    let client = client(&args.show.target)?;
    let request = CollectRequest { hints: true, ..CollectRequest::default() };
    let view = crate::support::nodes::collect(&client, request).await?;
    let answers: Vec<_> =
        view.nodes.iter().map(|node| Answer::of(node, |report| report.hints.clone())).collect();
    let (summary, none_left) = judge(&answers);
    exit::told(match args.show.output {
        Output::Json => term::json(&HintsDocument {
            none_left,
            summary: &summary,
            nodes: answers.iter().map(NodeDocument::new).collect(),
        }),
        Output::Text => print(&summary, &answers),
    })?;
    Ok(if none_left { Exit::Ok } else { Exit::Degraded })
}

/// The answer in a sentence, and whether certainly nothing is left.
fn judge(answers: &[Answer<HintsResponse>]) -> (String, bool) {
    let mut total = 0;
    let (mut unknown, mut incomplete, mut full) = (Vec::new(), Vec::new(), Vec::new());
    for answer in answers {
        match &answer.said {
            Err(_) => unknown.push(answer.name.as_str()),
            Ok(said) => {
                total += said.targets.iter().map(|held| held.hints).sum::<u64>();
                let bytes = said.targets.iter().map(|held| held.bytes).sum();
                if has_no_room(bytes, said.bytes_max) {
                    full.push(answer.name.as_str());
                }
                if !said.complete {
                    incomplete.push(answer.name.as_str());
                }
            }
        }
    }
    let least = if incomplete.is_empty() { "" } else { "at least " };
    let mut parts = vec![match total {
        0 if unknown.is_empty() && incomplete.is_empty() => "no hints are pending".to_owned(),
        0 => "no hints were found".to_owned(),
        1 => format!("{least}1 hint is pending"),
        total => format!("{least}{} are pending", term::count(total, "hint")),
    }];
    if !incomplete.is_empty() {
        parts.push(format!("the count timed out on {}", incomplete.join(", ")));
    }
    if !full.is_empty() {
        let names = full.join(", ");
        parts.push(format!("hint storage is almost full on {names} (hints.max_bytes)"));
    }
    if !unknown.is_empty() {
        parts.push(format!("{} did not respond", unknown.join(", ")));
    }
    let none_left = total == 0 && unknown.is_empty() && incomplete.is_empty();
    (parts.join("; "), none_left)
}

fn print(summary: &str, answers: &[Answer<HintsResponse>]) -> anyhow::Result<()> {
    term::line(summary)?;
    let mut rows = table(&["STORED ON", "FOR", "HINTS", "BYTES", "DAMAGED", "OLDEST WRITE"]);
    for answer in answers {
        match &answer.said {
            Err(why) => {
                rows.add_row([answer.name.clone(), format!("unknown: {why}")]);
            }
            Ok(said) => said.targets.iter().for_each(|held| {
                rows.add_row(cells(&answer.name, held));
            }),
        }
    }
    if rows.row_count() > 0 {
        term::line(format_args!("\n{rows}"))?;
    }
    Ok(())
}

fn cells(name: &str, held: &TargetHints) -> Vec<String> {
    let oldest = match held.oldest_write_ms {
        0 => "-".to_owned(),
        at => format!("{} ago", coarse(now_ms().saturating_sub(at))),
    };
    vec![
        name.to_owned(),
        held.target.clone(),
        term::grouped(held.hints),
        term::grouped(held.bytes),
        term::grouped(held.damaged),
        oldest,
    ]
}

impl<'a> NodeDocument<'a> {
    fn new(answer: &'a Answer<HintsResponse>) -> Self {
        let said = answer.said.as_ref();
        let targets = said.map_or_default(|said| said.targets.as_slice());
        let targets = targets.iter().map(|held| TargetDocument {
            target: &held.target,
            hints: held.hints,
            bytes: held.bytes,
            damaged: held.damaged,
            oldest_write_ms: (held.oldest_write_ms != 0).then_some(held.oldest_write_ms),
        });
        Self {
            name: &answer.name,
            unknown_because: said.err().map(String::as_str),
            complete: said.is_ok_and(|said| said.complete),
            bytes_max: said.ok().map(|said| said.bytes_max),
            targets: targets.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(name: &str, hints: u64, complete: bool) -> Answer<HintsResponse> {
        let held = TargetHints { target: "node-9".to_owned(), hints, ..Default::default() };
        let targets = if hints == 0 { vec![] } else { vec![held] };
        let name_said = name.to_owned();
        let said = Ok(HintsResponse { name: name_said, targets, complete, bytes_max: 1000 });
        Answer { name: name.to_owned(), said }
    }

    #[test]
    fn none_is_left_only_if_everyone_has_counted_everything() {
        let silent = || Answer { said: Err("gone".to_owned()), ..answer("c", 0, true) };
        let of = |answers: &[Answer<HintsResponse>]| judge(answers);
        let (a, b) = (|| answer("a", 0, true), || answer("b", 7, true));
        assert_eq!(of(&[a()]), ("no hints are pending".to_owned(), true));
        assert_eq!(of(&[a(), b()]), ("7 hints are pending".to_owned(), false));
        assert!(!of(&[a(), silent()]).1);
        assert!(of(&[a(), silent()]).0.contains("c did not respond"));
        let (sentence, none_left) = of(&[answer("a", 7, false)]);
        assert!(sentence.starts_with("at least 7 hints") && !none_left, "{sentence}");
        assert!(!of(&[answer("a", 0, false)]).1);
    }

    #[test]
    fn a_node_that_has_hardly_any_room_is_named() {
        let mut full = answer("b", 7, true);
        if let Ok(said) = &mut full.said {
            said.targets[0].bytes = 950;
        }
        let sentence = judge(&[answer("a", 7, true), full]).0;
        assert!(sentence.contains("almost full on b (hints.max_bytes)"), "{sentence}");
    }
}
