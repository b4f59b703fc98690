//! The report: one HTML file that needs nothing else, for large and small screens, light and dark.

mod bins;
mod chart;
mod markup;

use std::fmt::Write as _;

use self::bins::Bins;
use self::markup::escaped;
use crate::checkers::{Judgement, Violation};
use crate::history::{Fault, FaultEvent, History, Phase, faults};
use crate::verdict::{Judged, Mode, Verdict};

const STYLE: &str = include_str!("style.css");
/// How many violations of a promise are shown at once; the others unfold.
const SHOWN_MAX: usize = 12;

/// The whole page.
pub fn page(history: &History, judged: &Judged) -> String {
    let header = &history.header;
    let faults = faults(history);
    let bins = Bins::of(history);
    let mut page = String::new();
    let title = format!("{}: {} · coterie-chaos", judged.verdict.word(), header.scenario);
    let _ = write!(
        page,
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"color-scheme\" content=\"light dark\">\n\
         <title>{}</title>\n<style>\n{STYLE}</style></head>\n<body><main>\n",
        escaped(&title)
    );
    page += &head(history, judged);
    page += &numbers(history, judged);
    if let Some(comparison) = &judged.comparison {
        let text = escaped(&comparison.text());
        let _ = writeln!(
            page,
            "<section><h2>Beside Valkey</h2>\n<pre><code>{text}</code></pre></section>"
        );
    }
    page += "<section><h2>Timeline</h2>\n";
    page += &chart::draw(&bins, &faults);
    page += "</section>\n";
    page += &modes(&judged.modes);
    page += &promises(&judged.judgements);
    page += &fault_table(&faults);
    page += &nodes(history);
    let _ = write!(
        page,
        "<section><h2>Repeat this run</h2>\n<pre><code>{}</code></pre>\n\
         <p class=\"quiet\">The seed determines the faults, their order and the clients' operations. \
         Timing varies between runs.</p></section>\n</main></body></html>\n",
        escaped(&header.command)
    );
    page
}

fn head(history: &History, judged: &Judged) -> String {
    let header = &history.header;
    let class = match judged.verdict {
        Verdict::Pass => "pass",
        Verdict::Fail => "fail",
        Verdict::Invalid => "invalid",
    };
    let mut text = format!(
        "<header class=\"{class}\"><p class=\"word\">{}</p>\n<h1>{}</h1>\n\
         <p>{}</p>\n<p class=\"quiet\">{}, target {}, {} nodes, replication factor {}, \
         {} clients for {} s, seed {}, run ID {}</p>\n",
        judged.verdict.word(),
        escaped(judged.sentence()),
        escaped(&header.about),
        escaped(&header.scenario),
        escaped(&header.target),
        header.nodes.len(),
        header.replicas,
        header.clients,
        header.seconds,
        header.seed,
        escaped(&header.run),
    );
    if !judged.invalid.is_empty() {
        text += "<ul>";
        for why in &judged.invalid {
            let _ = write!(text, "<li>{}</li>", escaped(why));
        }
        text += "</ul>\n";
    }
    for warning in &judged.warnings {
        let _ = writeln!(text, "<p>Warning: {}</p>", escaped(warning));
    }
    text + "</header>\n"
}

fn numbers(history: &History, judged: &Judged) -> String {
    let writes = &judged.writes;
    // A run that was broken off has read nothing back.
    let is_known = history.settled.is_some();
    let read_back = |count| if is_known { grouped(count) } else { "unknown".to_owned() };
    let lost = match (writes.lost, is_known) {
        (1.., _) => "bad",
        (0, true) => "good",
        (0, false) => "",
    };
    let found = &judged.availability;
    let failed = format!("{:.3}%", found.failed_percent());
    let (all, key) = (found.silence_us as f64 / 1e6, found.key_silence_us as f64 / 1e6);
    let silence = format!("{all:.2} s, {key:.2} s");
    let mut tiles = vec![
        ("acknowledged writes", grouped(writes.acknowledged), ""),
        ("keys lost", read_back(writes.lost), lost),
        ("writes superseded", read_back(writes.superseded), ""),
        ("outcome unknown", grouped(writes.unknown), ""),
        ("requests failed while a quorum was up", failed, ""),
        ("longest wait for a success: any key, single key", silence, ""),
    ];
    if let Some(repairs) = judged.repairs {
        let count = |count: u64| grouped(usize::try_from(count).unwrap_or(usize::MAX));
        tiles.push(("hints replayed", count(repairs.hints_replayed), ""));
        tiles.push(("read repairs", count(repairs.records_repaired), ""));
    }
    let mut text = "<section class=\"tiles\">\n".to_owned();
    for (what, number, class) in tiles {
        let _ = writeln!(text, "<div class=\"{class}\"><b>{number}</b><span>{what}</span></div>");
    }
    text + "</section>\n"
}

fn modes(modes: &[Mode]) -> String {
    let columns = ["Requests", "Failed", "Failed once", "Writes", "Unchecked", "Keys lost"];
    let mut text = "<section><h2>Default and sloppy requests</h2>\n<table class=\"cards\">\n\
                    <thead><tr><th>Mode</th>"
        .to_owned();
    text.extend(columns.into_iter().flat_map(|column| ["<th>", column, "</th>"]));
    text += "</tr></thead>\n<tbody>\n";
    for mode in modes {
        let Mode { name, requests, failed, failed_once, acknowledged, unchecked, lost } = *mode;
        let _ = write!(text, "<tr><td data-is=\"Mode\">{name}</td>");
        let counts = [requests, failed, failed_once, acknowledged, unchecked, lost];
        for (column, count) in columns.into_iter().zip(counts) {
            let _ = write!(text, "<td data-is=\"{column}\">{}</td>", grouped(count));
        }
        text += "</tr>\n";
    }
    text + "</tbody></table>\n<p class=\"quiet\">Requests count while a quorum was up. \
            One has failed if two nodes failed it, and failed once if its first node did so \
            although no fault had struck that node. Writes are the acknowledged ones.\
            </p></section>\n"
}

fn fault_table(faults: &[Fault<'_>]) -> String {
    if faults.is_empty() {
        return String::new();
    }
    let mut text = "<section><h2>Faults</h2>\n<table class=\"cards\">\n\
                    <thead><tr><th>From</th><th>To</th><th>Fault</th><th>Nodes</th>\
                    <th>Observed effect</th></tr></thead>\n<tbody>\n"
        .to_owned();
    for fault in faults {
        let told = |event: Option<&FaultEvent>| match event {
            Some(FaultEvent { seen: Some(seen), .. }) => escaped(seen),
            Some(FaultEvent { unseen: Some(why), .. }) => {
                format!("<strong class=\"bad\">not confirmed: {}</strong>", escaped(why))
            }
            Some(_) | None => String::new(),
        };
        let end = fault.end.map_or_else(|| "–".to_owned(), |end| seconds(end.t_us));
        let _ = writeln!(
            text,
            "<tr><td data-is=\"From\">{}</td><td data-is=\"To\">{end}</td>\
             <td data-is=\"Fault\">{}</td><td data-is=\"Nodes\">{}</td>\
             <td data-is=\"Effect\">{}; {}</td></tr>",
            seconds(fault.begin.t_us),
            escaped(&fault.begin.kind),
            escaped(&fault.begin.nodes.join(", ")),
            told(fault.held),
            told(fault.end),
        );
    }
    text + "</tbody></table></section>\n"
}

fn promises(judgements: &[Judgement]) -> String {
    let mut text = "<section><h2>Invariants</h2>\n<ul class=\"promises\">\n".to_owned();
    for judgement in judgements {
        let (class, word) = match (judgement.violations.len(), judgement.judged) {
            (0, 0) => ("quiet", "not tested".to_owned()),
            (0, _) => ("good", "held".to_owned()),
            (broken, _) => ("bad", format!("violated {} times", grouped(broken))),
        };
        let _ = writeln!(
            text,
            "<li><p><b>{}</b> {} <strong class=\"{class}\">{word}</strong> \
             <span class=\"quiet\">{} checked, {} undecided{}</span></p>",
            judgement.id,
            escaped(judgement.promise),
            grouped(judgement.judged),
            grouped(judgement.open),
            escaped(&judgement.remarks().iter().flat_map(|one| ["; ", one]).collect::<String>()),
        );
        text += &violations(judgement);
        text += "</li>\n";
    }
    text + "</ul></section>\n"
}

fn violations(judgement: &Judgement) -> String {
    if judgement.violations.is_empty() {
        return String::new();
    }
    let items = |violations: &[Violation]| {
        let mut text = "<ul class=\"violations\">\n".to_owned();
        for violation in violations {
            let (key, what) = (escaped(&violation.key), escaped(&violation.what));
            let key = if key.is_empty() { key } else { format!("<code>{key}</code> ") };
            let _ = writeln!(text, "<li>{key}{what}</li>");
        }
        text + "</ul>\n"
    };
    // Every one of them stands on the page: whoever has lost something looks for its name.
    let (shown, more) = judgement.violations.split_at(judgement.violations.len().min(SHOWN_MAX));
    let mut text = items(shown);
    if !more.is_empty() {
        let _ = writeln!(
            text,
            "<details><summary>{} more</summary>\n{}</details>",
            grouped(more.len()),
            items(more)
        );
    }
    text
}

fn nodes(history: &History) -> String {
    let mut text = "<section><h2>Nodes at the end of the run</h2>\n<table class=\"cards\">\n\
                    <thead><tr><th>Node</th><th>State</th><th>Uptime</th><th>Hints</th>\
                    <th>Damaged records</th><th>Faults</th></tr></thead>\n<tbody>\n"
        .to_owned();
    for node in &history.nodes {
        let begins = history.faults.iter().filter(|event| event.phase == Phase::Begin);
        let struck = begins.filter(|event| event.nodes.contains(&node.node)).count();
        let class = if node.ready { "good" } else { "bad" };
        let _ = writeln!(
            text,
            "<tr><td data-is=\"Node\">{}</td><td data-is=\"State\" class=\"{class}\">{}</td>\
             <td data-is=\"Uptime\">{}</td><td data-is=\"Hints\">{}</td>\
             <td data-is=\"Damaged records\">{}</td><td data-is=\"Faults\">{struck}</td></tr>",
            escaped(&node.node),
            escaped(&node.state),
            seconds(node.uptime_ms * 1000),
            node.hints,
            node.records_lost,
        );
    }
    let settled = history.settled.as_ref().map_or_else(String::new, |settled| {
        let after = seconds(settled.after_ms * 1000);
        format!("<p class=\"quiet\">Verification finished {after} after the load ended.</p>")
    });
    format!("{text}</tbody></table>{settled}</section>\n")
}

fn seconds(t_us: u64) -> String {
    format!("{:.1} s", t_us as f64 / 1e6)
}

/// A number with its thousands apart.
fn grouped(number: usize) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::*;
    use crate::history::{Event, Settled};

    #[test]
    fn a_report_of_a_loss_says_fail_and_names_the_key() {
        let history = history([
            write(0, "set/7/41", "41@set/7/41", 0, 900),
            last("set/7/41", &[]),
            fault(&["n1"], 100, 800, Some("n1 ended by SIGKILL")),
            vec![Event::Settled(Settled::default())],
        ]);
        let page = page(&history, &Judged::of(&history));
        assert!(page.contains("<p class=\"word\">FAIL</p>"), "{page}");
        assert!(page.contains("acknowledged writes were lost"));
        assert!(page.contains("<code>set/7/41</code>"));
        assert!(page.contains("n1 ended by SIGKILL"));
        for foreign in ["http://", "https://", "<script", "src="] {
            assert!(!page.contains(foreign), "the page needs {foreign}");
        }
    }

    #[test]
    fn every_lost_key_is_on_the_page() {
        let key = |number: u64| format!("set/1/{number}");
        let lost = (0..40).map(|number| write(number, &key(number), "v", 0, 9));
        let history = history(lost.chain([vec![Event::Settled(Settled::default())]]));
        let page = page(&history, &Judged::of(&history));
        for number in 0..40 {
            assert!(page.contains(&format!("<code>{}</code>", key(number))), "{number}");
        }
        assert!(page.contains("<summary>28 more</summary>"));
    }

    #[test]
    fn what_nodes_say_is_no_markup() {
        assert_eq!(escaped("<a href=\"x\">&"), "&lt;a href=&quot;x&quot;&gt;&amp;");
        assert_eq!([0, 999, 1000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
    }
}
