//! Import refuses an oversized record without decoding all of its parts.

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::common::{assert_says, unwrapped};
use crate::process::PROGRAM;

const RECORD_MIB: usize = 48;
/// The text, two copies of it, and the program. A decoded list took 20 times its text.
const PEAK_MIB_MAX: usize = 3 * RECORD_MIB + 48;
const TOO_LARGE: &str = "the value is larger than 16 MiB";

/// Pipes a record with a repeated middle part into a dry run.
fn assert_refused(flags: &str, [start, repeated, end]: [&str; 3], error: &str) {
    let mut import = Command::new(PROGRAM)
        .args(["import", "-", "--dry-run"])
        .args(flags.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let middle = repeated.repeat((RECORD_MIB << 20) / repeated.len());
    // No buffer holds these lines, so the record has been read once they are written.
    let blank_lines = "\n".repeat(2 << 20);
    for part in [start, &middle, end, &blank_lines] {
        import.stdin.as_ref().unwrap().write_all(part.as_bytes()).unwrap();
    }
    let status = std::fs::read_to_string(format!("/proc/{}/status", import.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak_mib = peak.trim().trim_end_matches(" kB").parse::<usize>().unwrap() >> 10;
    drop(import.stdin.take());
    let output = import.wait_with_output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_says(&unwrapped(&said), &[error]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(peak_mib <= PEAK_MIB_MAX, "{flags} took {peak_mib} MiB for {start}");
}

#[test]
fn an_oversized_record_of_ndjson_is_refused_in_bounded_memory() {
    for (record, error) in [
        ([r#"{"register":"k","type":"list","value":["#, r#""a","#, r#""a"]}"#], TOO_LARGE),
        ([r#"{"register":"k","type":"zset","value":{"#, r#""a":1,"#, r#""a":1}}"#], TOO_LARGE),
        ([r#"{"key":"k","value":""#, "a", r#""}"#], TOO_LARGE),
        ([r#"{"key":"k","#, r#""a":1,"#, r#""value":""}"#], "more than 131072 fields"),
        (
            [r#"{"key":"k","value":1,"siblings":1,"all":["#, r#"{"value":1},"#, "{}]}"],
            "`all` has more than 65536 values",
        ),
    ] {
        assert_refused("--format ndjson", record, error);
    }
}

#[test]
fn an_oversized_record_of_a_table_or_another_store_is_refused_in_bounded_memory() {
    for (flags, record) in [
        ("--format tsv", ["key\tvalue\nk\t", "a", ""]),
        ("--format csv --key-column id --value-json", ["id,text\nk,", "\x01", ""]),
        ("--format cqlsh --columns key,value", ["k,", "a", ""]),
        ("--format etcd", [r#"{"key":"aw==","value":""#, "YWFh", r#""}"#]),
        ("--format consul", [r#"[{"key":"k","value":""#, "YWFh", r#""}]"#]),
        (
            "--format dynamodb --key-column id",
            [r#"{"Item":{"id":{"S":"k"},"tags":{"SS":["#, r#""a","#, r#""a"]}}}"#],
        ),
    ] {
        assert_refused(flags, record, TOO_LARGE);
    }
}
