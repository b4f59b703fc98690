//! Records from several columns, typed columns, whole rows, and the dry run.

use std::io::Cursor;
use std::path::Path;

use coterie_base::item::item_of;
use proptest::prelude::*;
use serde_json::json;

use super::reader::Reader;
use super::reader_tests::{assert_outcome, assert_reads, parse, read};
use super::store_tests::item;
use crate::data::transfer::dry_run::Report;
use crate::data::transfer::record::Record;

/// The values, in the order of their keys.
fn in_order(command: &str, text: &str) -> Vec<String> {
    let mut outcome = read(command, text);
    assert_eq!([outcome.errors, outcome.remarks].concat(), [""; 0]);
    outcome.records.sort_by(|a, b| a.key.cmp(&b.key));
    outcome.records.into_iter().map(|record| String::from_utf8(record.value).unwrap()).collect()
}

#[test]
fn a_sort_key_of_several_columns_sorts_by_one_after_the_other() {
    let command = "- --sort-column city --sort-column n --column-type n=number";
    let text =
        "group,city,n,value\ng,New York,1,e\ng,New,10,d\ng,New,9.5,c\ng,New,9,b\ng,New,-1,a\n";
    assert_eq!(in_order(command, text), ["a", "b", "c", "d", "e"]);
    let first = &read(command, text).records[0];
    assert_eq!(item_of(&first.key).unwrap().sort, "New York\t00000000000000000001");
}

#[test]
fn an_ambiguous_delimiter_is_refused() {
    let (command, text) = ("a.csv --columns key,value", "A1;3,50\nB2;4,20\n");
    assert_reads(command, text, &[], "use --delimiter ',' or --delimiter ';'");
    assert_reads(&format!("{command} --delimiter ;"), text, &[("A1", "3,50"), ("B2", "4,20")], "");
    assert_reads(command, "A1;3,50\nB2;4\n", &[("A1", "3,50"), ("B2", "4")], "");
    assert_reads("a.csv --columns id --key-column id --value-json", "1,a\n", &[], "found 2");
}

#[test]
fn one_comma_does_not_turn_tabs_into_csv() {
    let command = "- --columns id,name --key-column id --value-json --escaped";
    let outcome = read(command, "1\t\\N\n2\tAda\n3\tByron, Ada\n");
    assert_eq!(outcome.records[0], Record::new("1", r#"{"id":"1","name":null}"#));
    assert_eq!(outcome.records[2], Record::new("3", r#"{"id":"3","name":"Byron, Ada"}"#));
}

#[test]
fn a_row_does_not_become_json_with_a_repeated_name() {
    let (command, text) = ("a.csv --key-column id --value-json", "id,name,name\n1,Ada,Sales\n");
    assert_reads(command, text, &[], "several columns are named `name`");
    let renamed = format!("{command} --columns id,name,team --header");
    let outcome = read(&renamed, text);
    assert_eq!(outcome.records, [Record::new("1", r#"{"id":"1","name":"Ada","team":"Sales"}"#)]);
}

#[test]
fn a_separator_that_the_values_contain_is_reported() {
    let (command, text) = ("- --key-column a --key-column b --separator /", "a,b,value\nx,1,v\n");
    assert_reads(command, text, &[("x/1", "v")], "");
    assert_reads(
        command,
        &format!("{text}x/y,2,w\n"),
        &[("x/1", "v"), ("x/y/2", "w")],
        "note: --separator",
    );
    let command = "- --sort-column a --sort-column b --separator #";
    let outcome = read(command, "group,a,b,value\ng,x y,1,v\ng,x,2,w\n");
    assert_outcome(
        outcome,
        &[item("g", "x y#1", "v"), item("g", "x#2", "w")],
        "note: out of order",
    );
}

#[test]
fn numbers_that_sort_as_text_are_stored_unchanged_with_a_warning() {
    let json = |sorts: [&str; 2]| {
        sorts.map(|sort| format!(r#"{{"group":"g","sort":{sort},"value":"v"}}"#)).join("\n")
    };
    let csv = |[a, b]: [&str; 2]| format!("group,sort,value\ng,{a},v\ng,{b},v\n");
    for (sorts, message) in [
        (["9", "10"], "note: --column-type sort=number"),
        (["-1", "-2"], "note: --column-type sort=number"),
        (["10", "11.5"], ""),
        (["9", "true"], ""),
    ] {
        let expected = sorts.map(|sort| item("g", sort, "v"));
        for text in [json(sorts), csv(sorts)] {
            assert_outcome(read("-", &text), &expected, message);
            assert_outcome(read("- --column-type sort=text", &text), &expected, "");
        }
    }
    let outcome = read("- --column-type sort=number", json(["9", "true"]));
    assert_outcome(outcome, &[item("g", "00000000000000000009", "v")], "line 2: `sort` is `true`");
}

#[test]
fn time_uuids_sort_by_their_time() {
    let text = "group,sort,value\ng,00000000-0001-11ee-8000-000000000000,late\n\
                g,ffffffff-0000-11ee-8000-000000000000,early\n";
    assert!(read("-", text).remarks[0].contains("sort=timeuuid"));
    assert_eq!(in_order("- --column-type sort=timeuuid", text), ["early", "late"]);
}

#[test]
fn a_whole_row_becomes_a_json_value() {
    let command = "- --key-column id --value-json";
    let row = [("7", r#"{"id":"7","say":"a \"b\"\n","no":""}"#)];
    assert_reads(command, "id;say;no\n7;\"a \"\"b\"\"\n\";\n", &row, "");
    assert_reads(
        command,
        "Users\nid, say, no,\n7, \"a \"\"b\"\"\n\", ,\n,,\n",
        &row,
        "note: skipped 1 title row",
    );
    let row = [("7", r#"{"id":7,"n":1.50,"o":{"a":[]},"no":null}"#)];
    assert_reads(command, r#"[{"id": 7, "n": 1.50, "o": {"a": [ ]}, "no": null}]"#, &row, "");
    let typed =
        "a.tsv --escaped --key-column id --value-json --column-type id=number,n=number,o=json";
    assert_reads(typed, "id\tn\to\tno\n7\t1.50\t{\"a\":[]}\t\\N\n", &row, "");
    for latin in [&b"id,name\n1,caf\xe9\n"[..], b"id,caf\xe9\n1,yes\n"] {
        assert!(read(command, latin).errors[0].contains("--encoding"));
    }
}

#[test]
fn a_misspelt_column_is_named() {
    let command = "- --key-column id --value-json --column-type nn=number";
    assert_reads(
        command,
        "id,n\n1,2\n",
        &[],
        "refused: the header row in line 1 has no column `nn`",
    );
    assert_reads(command, r#"{"id":1}"#, &[("1", r#"{"id":1}"#)], "no record has `nn`");
    assert_reads("- --sort-column a,b", "group,a,b,value\ng,1,2,v\n", &[], "repeat a flag");
}

#[test]
fn a_header_row_that_differs_from_the_listed_columns_is_not_imported_silently() {
    let (command, text) = ("- --key-column id --value-column bio", "id,name,bio\n1,ann,hi\n");
    let swapped = format!("{command} --columns name,id,bio");
    assert_reads(&swapped, text, &[], "differs from --columns");
    assert_reads(&format!("{swapped} --header"), text, &[], "another order");
    assert_reads(&format!("{swapped} --no-header"), text, &[("name", "bio"), ("ann", "hi")], "");
    let renamed = format!("{command} --columns id,user,bio");
    assert_reads(&renamed, text, &[], "differs from --columns");
    assert_reads(&format!("{renamed} --header"), text, &[("1", "hi")], "");
}

#[test]
fn a_whole_row_expires_at_its_own_expires_ms_without_a_warning() {
    let (command, row) =
        ("- --key-column id --value-json", r#"{"id":1,"expires_ms":4000000000500}"#);
    let expiring = Record { expires_ms: Some(4_000_000_000_500), ..Record::new("1", row) };
    assert_outcome(read(command, row), &[expiring], "");
    let named = read("- --expires-column expires_ms", "key,value,expires_ms\nk,v,4000000000500\n");
    assert_eq!(named.records[0].expires_ms, Some(4_000_000_000_500));
    let table = read(command, "id,expires_ms\n1,4000000000500\n");
    assert!(table.errors[0].contains("--allow-loss expiry"), "{table:?}");
}

#[test]
fn typed_columns_do_not_pass_over_registers_silently() {
    for line in
        [r#"{"register":"r","value":"1"}"#, r#"{"register_group":"g","sort":"9","value":"1"}"#]
    {
        let written = read("-", line).records;
        assert_eq!(written.len(), 1);
        let typed = r#"{"group":"g","sort":9,"value":"a"}"#;
        let outcome = read("- --column-type sort=number", format!("{typed}\n{line}"));
        let expected = [item("g", "00000000000000000009", "a"), written[0].clone()];
        assert_outcome(outcome, &expected, "1 record with a register");
    }
}

#[test]
fn a_dry_run_knows_whether_it_shows_escapes() {
    let shows_escapes = |line: &'static str| {
        let reader = Reader::open(Cursor::new(line), Path::new("-"), &parse("-").1);
        Report::of(reader.unwrap(), 100).shows_escapes()
    };
    assert!(shows_escapes(r#"{"key":"k","value":"C:\\temp"}"#));
    assert!(!shows_escapes(r#"{"key":"k","value":"say \"hi\""}"#));
}

#[test]
fn an_expiry_is_kept_or_reported() {
    let expiring = [Record { expires_ms: Some(4_000_000_000_500), ..Record::new("k", "v") }];
    let table = |ttl: &str| format!("key,value,ttl\nk,v,{ttl}\n");
    let command = "- --expires-column ttl";
    assert_outcome(read(command, table("4000000000.5")), &expiring, "");
    for never in ["", "0"] {
        assert_reads(command, &table(never), &[("k", "v")], "");
    }
    for other_unit in ["3600", "4000000000000", "-1", "tomorrow"] {
        assert_reads(command, &table(other_unit), &[], "Unix seconds");
    }
    let mapped = "- --key-column key --column-type key=text";
    assert_reads(mapped, &table("1"), &[("k", "v")], "--expires-column");
    let exported = r#"{"key":"k","value_b64":"dg==","expires_ms":4000000000500}"#;
    assert_outcome(read(mapped, exported), &expiring, "");
}

#[test]
fn a_row_replaces_an_earlier_one_only_on_request() {
    let (text, expected) =
        ("group,sort,value\ng,a,1\ng,a,2\n", [item("g", "a", "1"), item("g", "a", "2")]);
    assert_outcome(read("-", text), &expected, "line 3 replaces an earlier record of item `a`");
    assert_outcome(read("- --allow-repeated-keys", text), &expected, "note: line 3 replaces");
    assert_reads("-", "key,value\na,1\na,1\n", &[("a", "1"), ("a", "1")], "");
}

#[test]
fn a_dry_run_shows_the_first_records_and_counts_every_problem() {
    let good = (0..12).map(|number| format!(r#"{{"key":"k{}","value":"v"}}"#, number % 11));
    let mut lines: Vec<String> = good.collect();
    lines.push(r#"{"key":"old","value":"v","expires_ms":100000000000}"#.to_owned());
    lines.push(r#"{"key":"large","value":"vvv"}"#.to_owned());
    lines.push(r#"{"key":"","value":"v"}"#.to_owned());
    lines.extend(vec!["{}".to_owned(); 200]);
    let reader = Reader::open(Cursor::new(lines.join("\n")), Path::new("-"), &parse("-").1);
    let report = serde_json::to_value(Report::of(reader.unwrap(), 2)).unwrap();
    let counts = ["records", "replaced", "expired", "failed"].map(|name| report[name].as_u64());
    assert_eq!(counts, [12, 1, 1, 202].map(Some));
    assert_eq!(report["first_records"][9], json!({"key": "k9", "value": "v"}));
    assert_eq!(report["first_records"][10], json!(null));
    assert!(report["failures"][0].as_str().unwrap().starts_with("line 14: the value has 3 bytes"));
}

proptest! {
    #[test]
    fn arbitrary_input_in_the_other_formats_is_read_or_refused(
        text in r#"(key|value|"kvs":|"Items":|"Item":|"S":|"M":|x4|[\[\]{}",:\\\r\n1é]){0,24}"#,
    ) {
        for format in ["cqlsh", "dynamodb", "etcd", "consul", "csv", "tsv", "ndjson"] {
            read(&format!("- --format {format} --key-column key --value-json"), &text);
        }
        read("- --format cqlsh --columns key,value", &text);
    }
}
