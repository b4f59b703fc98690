//! Throughput by data size, as an SVG image.
//!
//! Its colours follow the reader's preference for light or dark.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use coterie_cli::harness::bench::row;

use super::outcome::Outcome;

/// Pixels of the picture's parts.
const WIDTH: f64 = 960.0;
const LABELS: f64 = 250.0;
const BARS: f64 = 260.0;
/// The height of a line.
const LINE: f64 = 22.0;
/// The workloads of the chart, as they are laid out.
const PANELS: [[&str; 2]; 3] = [
    ["get", "set"],
    ["redis GET", "redis SET"],
    ["redis INCR of one key", "redis SET, 500 connections"],
];

/// Classes rather than variables: not every program that shows pictures knows those.
const STYLE: &str = "\
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
text.faint { fill: #59636e; font-size: 12px }
.ground { fill: #ffffff }
.own { fill: #0969da } .echo { fill: #818b98 } .peer { fill: #bf8700 }
@media (prefers-color-scheme: dark) {
text { fill: #f0f6fc } text.faint { fill: #9198a1 }
.ground { fill: #0d1117 }
.own { fill: #4493f8 } .echo { fill: #656c76 } .peer { fill: #d29922 }
}";

/// Throughput over gRPC and over RESP: a panel for each workload, with a bar for each size and system.
#[must_use]
pub fn by_size(outcomes: &[Outcome]) -> String {
    let (mut body, mut y) = (String::new(), 0.0);
    for workloads in PANELS {
        y = panels(workloads, outcomes, y, &mut body);
    }
    format!("{}{body}</svg>\n", start("Throughput by data size", y + LINE))
}

/// Draws two panels side by side below `y`, each to its own scale. Returns where they end.
fn panels(workloads: [&str; 2], outcomes: &[Outcome], mut y: f64, out: &mut String) -> f64 {
    let shown = || outcomes.iter().filter(|it| workloads.contains(&it.workload.as_str()));
    // Coterie comes first in each group.
    let lines: BTreeSet<_> =
        shown().map(|it| (it.size, !it.system.starts_with("coterie"), &it.system)).collect();
    if lines.is_empty() {
        return y;
    }
    let panels = [(workloads[0], LABELS), (workloads[1], LABELS + (WIDTH - LABELS) / 2.0)];
    y += 1.75 * LINE;
    for (name, left) in panels {
        let title = name
            .strip_prefix("redis")
            .map_or_else(|| format!("gRPC {name}"), |it| format!("Redis{it}"));
        text(left, y, "style=\"font-weight: 600\"", &title, out);
    }
    let mut group = None;
    for (size, is_other, system) in lines {
        y += LINE;
        if group.replace(size) != Some(size) {
            y += LINE / 4.0;
            text(16.0, y, "", &size.to_string(), out);
        }
        text(LABELS - 12.0, y, "class=\"faint\" text-anchor=\"end\"", system, out);
        let colour = match system.split('-').next() {
            Some("echo" | "baseline") => "echo",
            _ if is_other => "peer",
            _ => "own",
        };
        for (name, left) in panels {
            let panel = || shown().filter(move |it| it.workload == name);
            let most = panel().filter_map(|it| it.per_second).fold(1.0, f64::max);
            let own = panel().find(|it| it.size == size && it.system == *system);
            let Some(rate) = own.and_then(|it| it.per_second) else { continue };
            let width = rect(left, y - 4.0, BARS * rate / most, colour, out);
            text(left + width + 8.0, y, "", &row::rate(rate), out);
        }
    }
    y
}

/// The opening tag, the style and the background.
fn start(title: &str, height: f64) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         width=\"{WIDTH}\" height=\"{height}\" role=\"img\">\n\
         <title>{title}</title>\n<style>\n{STYLE}\n</style>\n\
         <rect width=\"100%\" height=\"100%\" class=\"ground\"/>\n"
    )
}

/// Draws a bar, and returns its width, which is at least one pixel.
fn rect(left: f64, middle: f64, width: f64, colour: &str, out: &mut String) -> f64 {
    let (width, top) = (width.max(1.0), middle - 9.0);
    let _ = writeln!(
        out,
        "<rect x=\"{left}\" y=\"{top:.1}\" width=\"{width:.1}\" height=\"18\" rx=\"2\" \
         class=\"{colour}\"/>"
    );
    width
}

fn text(x: f64, y: f64, attributes: &str, content: &str, out: &mut String) {
    let content = content.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let _ = writeln!(out, "<text x=\"{x:.1}\" y=\"{y:.1}\" {attributes}>{content}</text>");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_well_formed(picture: &str) {
        let mut open = Vec::new();
        for tag in picture.split('<').skip(1) {
            let tag = tag.split('>').next().unwrap();
            let name = tag.trim_start_matches('/').split([' ', '\n']).next().unwrap().to_owned();
            match (tag.starts_with('/'), tag.ends_with('/')) {
                (true, _) => assert_eq!(open.pop(), Some(name), "{picture}"),
                (false, false) => open.push(name),
                (false, true) => {}
            }
            assert_eq!(tag.matches('"').count() % 2, 0, "{tag}");
        }
        assert!(open.is_empty(), "{open:?} are not closed");
    }

    #[test]
    fn the_chart_by_size_has_a_bar_for_each_grpc_and_redis_workload() {
        let outcome = |workload, system, size: &str| Outcome {
            per_second: Some(1500.0),
            ..Outcome::new(workload, system, size.parse().unwrap())
        };
        let picture = by_size(&[
            outcome("get", "etcd", "1M"),
            outcome("set", "coterie", "1M"),
            outcome("get", "coterie", "20k"),
            outcome("redis SET", "valkey", "1M"),
            outcome("import", "coterie", "10M"),
        ]);
        assert_well_formed(&picture);
        assert_eq!(picture.matches("1,500/s").count(), 4, "{picture}");
        assert!(picture.contains(">Redis SET<") && !picture.contains("INCR"));
        assert!(picture.find("20,000 ×").unwrap() < picture.find("1,000,000 ×").unwrap());
        assert!(!picture.contains("10,000,000") && !by_size(&[]).contains("NaN"));
    }

    #[test]
    fn labels_are_escaped() {
        let mut out = String::new();
        text(0.0, 0.0, "", "<a & b>", &mut out);
        assert!(out.contains("&lt;a &amp; b&gt;"), "{out}");
    }
}
