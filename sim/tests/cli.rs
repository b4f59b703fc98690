//! What the `coterie-sim` binary prints.

use std::process::Command;

use regex_lite::Regex;

/// What depends on the machine or on the protocol's details, and what stands for it. In this order.
const FILTERS: &[(&str, &str)] = &[
    (r"(?m)^2> +simulating: \d.*\n", ""),
    (r#""seconds": [\d.e-]+"#, r#""seconds": [seconds]"#),
    (r"\b[0-9a-f]{16}\b", "[hash]"),
    (r"\d+(\.\d+)? (µs|ms|s)\b", "[time]"),
    (r"[\d.]+ seeds/s, \d+ × real time, \d+ × by the nodes' timers", "[rate]"),
    (
        r"\d+ (ops|writes|overwritten|reads|failed|with an|messages|commits|tombstone|records|node starts|events)",
        "[n] $1",
    ),
    (r"(sequential clients|register calls|TTLs|runs): .*", "$1: [counts]"),
    (
        r#""(answered|\w+_reads|histories|not_started|places|settled|transactions_and_queries|undecided)": \d+"#,
        r#""$1": [n]"#,
    ),
    (r#""(keys|writes|unchecked_writes|excused_\w+)": \d+"#, r#""$1": [n]"#),
    (r#"(?s)"feature_levels": \{(\}|.*?\n  \})"#, r#""feature_levels": [counts]"#),
    (r"seed 7: .*", "seed 7: [topology]"),
    (r"\d+ faults took effect: .*", "[faults]"),
    (r#""(topology|plan)": ".*""#, r#""$1": [$1]"#),
    (r#"(?s)"faults": \{[^}]*\}"#, r#""faults": [faults]"#),
    (
        r#""(virtual_seconds|node_seconds|ops|acknowledged|reads|failed|unknown)": [\d.]+"#,
        r#""$1": [n]"#,
    ),
];

/// Runs the binary, and returns the command line, the output and the exit code.
fn transcript(arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_coterie-sim"));
    let output = command.args(arguments.split(' ')).env_clear().output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    let mut lines = vec![format!("$ coterie-sim {arguments}")];
    lines.extend(out.lines().map(str::to_owned));
    lines.extend(err.lines().map(|line| format!("2> {line}").trim_end().to_owned()));
    lines.push(format!("exit {}\n", output.status.code().unwrap()));
    lines.join("\n")
}

fn assert_snapshot(name: &str, text: &str) {
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!(name, text);
    });
}

#[test]
fn the_help_lists_every_flag() {
    assert_snapshot("help", &transcript("--help"));
}

#[test]
fn runs_come_to_a_verdict() {
    let commands = [
        "--seeds 3 --threads 1",
        "--seeds 3 --threads 1 -o json",
        "--seed 7",
        "--seed 7 -o json",
        "--trace",
    ];
    let mut text = commands.map(transcript).join("\n");
    for (pattern, placeholder) in FILTERS {
        text = Regex::new(pattern).unwrap().replace_all(&text, *placeholder).into_owned();
    }
    assert_snapshot("runs", &text);
}
