//! What DynamoDB, cqlsh, etcd and Consul write.

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use super::reader::Reader;
use super::reader_tests::{
    Outcome, assert_outcome, assert_reads, gzip, parse, read, read_all, read_from,
};
use crate::data::transfer::record::{Record, item_key};
use crate::data::transfer::source::Source as _;
use crate::support::term;

const ETCD_HEADER: &str = r#""header":{"cluster_id":7,"member_id":8,"revision":6,"raft_term":2}"#;
const ETCD_HOST: &str =
    r#"{"key":"aG9zdA==","create_revision":2,"mod_revision":2,"version":1,"value":"ZGI="}"#;
const ETCD_EMPTY: &str = r#"{"key":"ZW1wdHk=","create_revision":3,"mod_revision":3,"version":1}"#;

pub(super) fn item(group: &str, sort: &str, value: &str) -> Record {
    Record::new(item_key(group.as_bytes(), sort.as_bytes()).unwrap(), value)
}

fn etcd(records: &[&str], rest: &str) -> String {
    format!("{{{ETCD_HEADER},\"kvs\":[{}]{rest}}}\n", records.join(","))
}

#[test]
fn etcds_response_is_detected_and_decoded() {
    let text = etcd(&[ETCD_HOST, ETCD_EMPTY], r#","count":2"#);
    let pairs = [("host", "db"), ("empty", "")];
    let indented = format!("{:#}", text.parse::<serde_json::Value>().unwrap());
    for text in [&text, &indented, &indented.replace('\n', "\r\n")] {
        assert_reads("-", text, &pairs, "");
    }
    assert_reads("- --format etcd", &format!("[{ETCD_HOST},{ETCD_EMPTY}]"), &pairs, "");
    assert_reads("-", &format!("{{{ETCD_HEADER}}}"), &[], "no records");
    let binary = read("-", etcd(&[r#"{"key":"AP8=","mod_revision":2,"value":"/wA="}"#], ""));
    assert_outcome(binary, &[Record::new(b"\0\xff", b"\xff\0")], "");
}

#[test]
fn what_etcds_output_lacks_is_reported() {
    let (host, cut) = ([("host", "db")], etcd(&[ETCD_HOST], r#","more":true,"count":2"#));
    assert_reads("-", &cut, &host, "without --limit");
    assert_reads("-", &(cut.clone() + &etcd(&[ETCD_EMPTY], "")), &[host[0], ("empty", "")], "");
    assert_reads("-", &cut[..cut.find(']').unwrap()], &host, "truncated");
    assert_reads("-", &etcd(&[&ETCD_HOST.replace('}', ",\"lease\":7}")], ""), &host, "lease");
    assert_reads("-", &etcd(&[ETCD_EMPTY], ""), &[], "refused: the first keys have no values");
    assert_reads("- --allow-empty-values", &etcd(&[ETCD_EMPTY], ""), &[("empty", "")], "");
    assert_reads("- --format etcd", "host\ndb\n", &[], "JSON output");
}

#[test]
fn only_etcds_records_are_decoded_as_such() {
    let (empty, plain) = (format!("{{{ETCD_HEADER}}}\n"), r#"{"key":"user","value":"test"}"#);
    let (response, host) = (etcd(&[ETCD_HOST], ""), [("host", "db")]);
    assert_reads("-", &format!("{empty}{plain}"), &[("user", "test")], "line 1: the object has no");
    assert_reads("-", &format!("{empty}{response}"), &host, "");
    assert_reads("-", &format!("{response}{plain}"), &host, "no `mod_revision`");
    let consul = r#"[{"key":"test","flags":0,"value":"aGk="}]"#;
    assert_reads("- --format etcd", consul, &[], "--format consul");
    assert_reads("- --value-json", &response, &[], "--value-json does not apply");
}

#[test]
fn etcds_count_is_refused() {
    assert_reads("-", &format!("{{{ETCD_HEADER},\"count\":4}}"), &[], "--count-only");
    assert_reads("-", &format!("{{{ETCD_HEADER},\"count\":0}}"), &[], "no records");
}

#[test]
fn a_response_on_one_line_is_not_held_in_memory() {
    // White space makes the line longer than any record may be.
    let start = format!("{{{ETCD_HEADER},\"kvs\":[{ETCD_HOST},");
    let padding = io::repeat(b' ').take(65 << 20);
    let end = io::Cursor::new(format!("{ETCD_EMPTY}]}}"));
    let outcome = read_from("-", io::Cursor::new(start).chain(padding).chain(end));
    assert_outcome(outcome, &[Record::new("host", "db"), Record::new("empty", "")], "");
}

#[test]
fn consuls_export_is_decoded_on_request() {
    let text = "[\n\t{\n\t\t\"key\": \"app/\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"\"\n\t},\n\t\
                {\"Key\":\"app/none\",\"Flags\":0,\"Value\":null,\"ModifyIndex\":3},\n\t\
                {\"key\":\"app/host\",\"flags\":42,\"value\":\"ZGI=\"}\n]\n";
    let pairs = [("app/", ""), ("app/none", ""), ("app/host", "db")];
    assert_reads("- --format consul", text, &pairs, "1 record with Consul flags");
    let decoded = r#"[{"key":"a","flags":0,"value":"db.internal"}]"#;
    assert_reads("- --format consul", decoded, &[], "is not base64");
    assert_reads("- --format consul", &format!("[{ETCD_HOST}]"), &[], "--format etcd");
}

#[test]
fn json_is_stored_unchanged_on_request() {
    let columns = "- --key-column key --value-column value";
    let consul = r#"[{"key":"host","flags":0,"value":"ZGI="}]"#;
    assert_reads(columns, consul, &[("host", "ZGI=")], "--format consul");
    assert_reads(&format!("{columns} --format ndjson"), consul, &[("host", "ZGI=")], "");
    assert_reads(columns, ETCD_HOST, &[("aG9zdA==", "ZGI=")], "--format etcd");
    assert_reads(columns, r#"{"Item":{"a":{"S":"x"}},"key":1,"value":2}"#, &[("1", "2")], "");
    let page = r#"{"Items":[{"a":{"S":"x"}}],"Count":1}"#;
    let command = "- --key-column Count --value-column Items";
    assert_reads(command, page, &[("1", r#"[{"a":{"S":"x"}}]"#)], "");
}

#[test]
fn every_type_of_dynamodb_becomes_plain_json() {
    let digits = "-12345678901234567890123456789012345678";
    let item = format!(
        r#"{{"id":{{"S":"a\"ü"}},"n":{{"N":"{digits}"}},"b":{{"B":"AP8="}},"t":{{"BOOL":true}},
        "z":{{"NULL":true}},"m":{{"M":{{"S":{{"L":[{{"N":".5"}},{{"M":{{}}}}]}}}}}},
        "ss":{{"SS":["x"]}},"ns":{{"NS":["1E+30","2"]}},"bs":{{"BS":["AA=="]}}}}"#
    );
    let plain = format!(
        r#"{{"id":"a\"ü","n":{digits},"b":"AP8=","t":true,"z":null,"m":{{"S":[0.5,{{}}]}},"ss":["x"],"ns":[1E+30,2],"bs":["AA=="]}}"#
    );
    let export = format!("{{\"Item\":{item}}}\n");
    let scan = format!("{{\n\"Items\": [\n{item}\n],\n\"Count\": 1,\"ConsumedCapacity\": null\n}}");
    for text in [&export, &scan] {
        assert_reads("- --key-column id", text, &[("a\"ü", &plain)], "");
    }
    assert_reads("- --key-column id --format dynamodb", &item, &[("a\"ü", &plain)], "");
    let typed = item.replace([' ', '\n'], "");
    assert_reads("- --key-column id --literal", &export, &[("a\"ü", &typed)], "");
    let binary = read("- --key-column n --value-column b", &export);
    assert_outcome(binary, &[Record::new(digits, b"\0\xff")], "");
}

#[test]
fn dynamodbs_number_keys_keep_their_order() {
    let line = r#"{"Item":{"PK":{"N":"7"},"SK":{"N":"42"},"v":{"S":"x"}}}"#;
    let command = "- --group-column PK --sort-column SK --value-column v";
    assert_outcome(read(command, line), &[item("7", "00000000000000000042", "x")], "");
    let as_text = read(&format!("{command} --column-type SK=text"), line);
    assert_outcome(as_text, &[item("7", "42", "x")], "");
}

#[test]
fn dynamodbs_strings_of_digits_sort_as_text_without_a_warning() {
    let line = |sort| format!(r#"{{"Item":{{"PK":{{"S":"g"}},"SK":{{"S":"{sort}"}}}}}}"#);
    let command = "- --group-column PK --sort-column SK --value-column PK";
    let items = [item("g", "10", "g"), item("g", "9", "g")];
    assert_outcome(read(command, [line("10"), line("9")].join("\n")), &items, "");
}

#[test]
fn what_dynamodbs_output_lacks_is_reported() {
    let (line, command) = (r#"{"Item":{"id":{"S":"a"}}}"#, "- --key-column id");
    assert_reads("-", line, &[], "--key-column");
    assert_reads("- --key-column pk", line, &[], "(found: `id`)");
    assert_reads(command, r#"{"Item":{"id":{"N":"x"}}}"#, &[], "not a valid DynamoDB attribute");
    assert_reads(command, "$ion_1_0 {Item:{id:\"a\",n:1.}}\n", &[], "DYNAMODB_JSON");
    assert_reads(
        "- --key-column a --value-column a",
        r#"{"a":{"S":"a"}}"#,
        &[],
        "--format dynamodb",
    );
    let cut = r#"{"Items":[{"id":{"S":"a"}}],"Count":1,"LastEvaluatedKey":{"id":{"S":"a"}}}"#;
    assert_reads(command, cut, &[("a", r#"{"id":"a"}"#)], "incomplete");
    assert_reads(command, &format!("[{line}]"), &[], "--format dynamodb");
    assert_reads("- --key-column id --format dynamodb", &format!("[{cut}]"), &[], "not a valid");
    assert_reads("a.tsv", "$ion_1_0 {\tv\n", &[("$ion_1_0 {", "v")], "");
    let deep = format!("{}{{\"S\":\"\"}}{}", r#"{"L":["#.repeat(500), "]}".repeat(500));
    assert_reads(command, &format!(r#"{{"Item":{{"id":{deep}}}}}"#), &[], "not a valid");
}

#[test]
fn an_incremental_export_sets_and_deletes() {
    let start = r#"{"Metadata":{"WriteTimestampMicros":{"N":"1"}},"Keys":{"id":{"S":"#;
    let text = format!(
        r#"{start}"a"}}}},"OldImage":{{"id":{{"S":"a"}}}},"NewImage":{{"id":{{"S":"a"}},"n":{{"N":"2"}}}}}}
        {start}"b"}}}},"OldImage":{{"id":{{"S":"b"}}}}}}"#
    );
    let deletion = Record { is_deletion: true, ..Record::new("b", "") };
    let update = Record { is_update: true, ..Record::new("a", r#"{"id":"a","n":2}"#) };
    assert_outcome(read("- --key-column id", text), &[update, deletion], "");
}

#[test]
fn changes_need_not_have_the_columns_that_the_flags_describe() {
    let command = "- --key-column id --registers --column-type left=counter --expires-column ttl";
    let item = r#"{"id":{"S":"a"}}"#;
    let changed = read(command, format!(r#"{{"Keys":{item},"NewImage":{item}}}"#));
    let found: Vec<_> = changed.records.iter().map(|it| (&it.key[..], it.is_deletion)).collect();
    assert_eq!((found, changed.errors.len()), (vec![(&b"a"[..], false), (b"a/left", true)], 0));
    let full = read(command, format!(r#"{{"Item":{item}}}{{"Keys":{item}}}"#));
    assert!(full.errors[0].contains("no record has `left`, `ttl`"), "{full:?}");
}

#[test]
fn an_expired_item_of_an_incremental_export_is_deleted() {
    let text = r#"{"Keys":{"id":{"S":"a"}},"NewImage":{"id":{"S":"a"},"ttl":{"N":"PAST"}}}"#
        .replace("PAST", &(term::now_ms() / 1000 - 60).to_string());
    let deletion = Record { is_deletion: true, ..Record::new("a", "") };
    assert_outcome(read("- --key-column id --expires-column ttl", text), &[deletion], "");
}

/// Writes an export with one item in each of the files `a` and `b`, and an empty file.
fn write_export(export: &Path, data: &Path) {
    fs::create_dir_all(export).unwrap();
    fs::create_dir_all(data).unwrap();
    let mut manifest = Vec::new();
    for (name, items) in [("a", 1), ("b", 1), ("empty", 0)] {
        let line = format!("{{\"Item\":{{\"id\":{{\"S\":\"{name}\"}}}}}}\n").repeat(items);
        fs::write(data.join(format!("{name}.json.gz")), gzip(line.as_bytes())).unwrap();
        manifest
            .push(format!(r#"{{"itemCount":{items},"dataFileS3Key":"p/data/{name}.json.gz"}}"#));
    }
    fs::write(export.join("manifest-files.json"), manifest.join("\n")).unwrap();
}

fn read_directory(path: &Path) -> Outcome {
    read_directory_with(path, "")
}

fn read_directory_with(path: &Path, flags: &str) -> Outcome {
    let (_, options) = parse(&format!("- --key-column id --value-column id{flags}"));
    read_all(Reader::open_directory(path, &options))
}

#[test]
fn the_directory_of_an_export_is_checked_against_its_manifest() {
    let root = tempfile::tempdir().unwrap();
    let export = root.path().join("AWSDynamoDB/01");
    let (data, both) = (export.join("data"), [Record::new("a", "a"), Record::new("b", "b")]);
    write_export(&export, &data);
    for path in [root.path(), &root.path().join("AWSDynamoDB"), &export, &data] {
        assert_outcome(read_directory(path), &both, "");
    }
    let second = data.join("b.json.gz");
    fs::write(&second, gzip(b"")).unwrap();
    assert_outcome(
        read_directory(&export),
        &both[..1],
        "error: the input is incomplete: the manifest counts 1 items in b.json.gz",
    );
    fs::write(&second, &gzip(b"{}")[..12]).unwrap();
    assert_outcome(read_directory(&export), &both[..1], "truncated or damaged");
    fs::remove_file(&second).unwrap();
    assert_outcome(read_directory(&export), &[], "lists files that are missing: `b.json.gz`");
    assert_outcome(
        read_directory_with(&export, " --allow-incomplete"),
        &both[..1],
        "note: incomplete",
    );

    let incremental = root.path().join("AWSDynamoDB/02");
    write_export(&incremental, &root.path().join("AWSDynamoDB/data"));
    assert_outcome(read_directory(&incremental), &both, "");
    assert_outcome(read_directory(root.path()), &[], "several DynamoDB exports");
    let shared = root.path().join("AWSDynamoDB/data");
    assert_outcome(
        read_directory(&shared),
        &[],
        "refused: the input is incomplete: found no manifest",
    );
    assert_outcome(
        read_directory_with(&shared, " --allow-incomplete"),
        &both,
        "note: found no manifest",
    );
}

#[test]
fn an_unpacked_file_of_an_export_is_found() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    write_export(root.path(), &data);
    fs::remove_file(data.join("b.json.gz")).unwrap();
    fs::write(data.join("b.json"), r#"{"Item":{"id":{"S":"b"}}}"#).unwrap();
    let both = [Record::new("a", "a"), Record::new("b", "b")];
    assert_outcome(read_directory(root.path()), &both, "");
}

#[test]
fn a_manifest_that_lost_its_last_lines_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let (export, both) = (root.path(), [Record::new("a", "a"), Record::new("b", "b")]);
    write_export(export, &export.join("data"));
    let (manifest, summary) =
        (export.join("manifest-files.json"), export.join("manifest-summary.json"));
    fs::write(&summary, r#"{"itemCount":2}"#).unwrap();
    assert_outcome(read_directory(export), &both, "");
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, text.lines().next().unwrap()).unwrap();
    assert_outcome(read_directory(export), &[], "counts 2 items, but manifest-files.json counts 1");
    fs::remove_file(&summary).unwrap();
    assert_outcome(read_directory(export), &[], "does not list");
}

#[test]
fn a_download_without_all_manifests_must_prove_that_it_is_complete() {
    let root = tempfile::tempdir().unwrap();
    let (full, both) = (root.path().join("full"), [Record::new("a", "a"), Record::new("b", "b")]);
    write_export(&full, &full.join("data"));
    fs::remove_file(full.join("manifest-files.json")).unwrap();
    assert_outcome(read_directory(&full), &[], "refused: the input is incomplete");
    assert_outcome(read_directory(root.path()), &[], "refused: the input is incomplete");
    fs::write(full.join("manifest-summary.json"), r#"{"itemCount":2}"#).unwrap();
    assert_outcome(read_directory(&full), &both, "");
    fs::remove_file(full.join("data/b.json.gz")).unwrap();
    assert_outcome(
        read_directory(&full),
        &both[..1],
        "error: the input is incomplete: the summary counts 2",
    );

    let incremental = root.path().join("changes/01");
    write_export(&incremental, &root.path().join("changes/data"));
    let manifest = incremental.join("manifest-files.json");
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap().lines().next().unwrap()).unwrap();
    assert_outcome(read_directory(&incremental), &[], "does not list");
}

#[test]
fn the_exports_of_a_table_apply_in_the_order_of_their_periods() {
    let root = tempfile::tempdir().unwrap();
    let add = |name: &str, table: &str, from: Option<u8>, to: u8| {
        let export = root.path().join(name);
        fs::create_dir_all(&export).unwrap();
        fs::write(export.join(name), format!(r#"{{"Item":{{"id":{{"S":"{name}"}}}}}}"#)).unwrap();
        let manifest = format!(r#"{{"itemCount":1,"dataFileS3Key":"{name}"}}"#);
        fs::write(export.join("manifest-files.json"), manifest).unwrap();
        let time = |day| format!("2026-03-0{day}T00:00:00.000Z");
        let mut summary = serde_json::json!({"tableArn": table, "itemCount": 1});
        summary[if from.is_some() { "exportToTime" } else { "exportTime" }] = time(to).into();
        summary["exportFromTime"] = from.map(time).into();
        fs::write(export.join("manifest-summary.json"), summary.to_string()).unwrap();
    };
    let records = |names: &[&str]| names.iter().map(|it| Record::new(*it, *it)).collect::<Vec<_>>();
    add("full", "t", None, 2);
    add("before", "t", Some(1), 2);
    add("after", "t", Some(4), 5);
    assert_outcome(read_directory(root.path()), &[], "from 2026-03-02T00:00:00.000Z to 2026-03-04");
    add("overlapping", "t", Some(1), 4);
    assert_outcome(
        read_directory(root.path()),
        &[],
        "export the period from 2026-03-02T00:00:00.000Z to",
    );
    add("between", "t", Some(2), 4);
    assert_outcome(read_directory(root.path()), &records(&["full", "between", "after"]), "");
    add("foreign", "u", Some(5), 6);
    assert_outcome(read_directory(root.path()), &[], "several DynamoDB exports");
}

#[test]
fn every_count_of_a_page_or_a_response_is_compared() {
    let (command, item) = ("- --key-column id --value-column id", [("a", "a")]);
    let page = |counts: &str| format!(r#"{{"Items":[{{"id":{{"S":"a"}}}}],{counts}}}"#);
    assert_reads(command, &page(r#""Count":1,"ScannedCount":1"#), &item, "");
    for counts in [r#""Count":2"#, r#""Count":1,"ScannedCount":2"#, r#""Count":5,"NextToken":"x""#]
    {
        assert_reads(command, &page(counts), &item, "error: the input is incomplete");
        let accepted = read(&format!("{command} --allow-incomplete"), page(counts));
        assert!(accepted.errors.is_empty() && accepted.remarks.len() == 1, "{accepted:?}");
    }
    let both = [("host", "db"), ("empty", "")];
    assert_reads("-", &etcd(&[ETCD_HOST], r#","count":"2""#), &both[..1], "its count is 2");
    let pages = |count: u8| {
        etcd(&[ETCD_HOST], &format!(r#","more":true,"count":{count}"#))
            + &etcd(&[ETCD_EMPTY], r#","count":1"#)
    };
    assert_reads("-", &pages(2), &both, "");
    assert_reads("-", &pages(3), &both, "error: the input is incomplete");
    let [y, z] = ["eQ==", "eg=="].map(|key| ETCD_HOST.replace("aG9zdA==", key));
    let first = etcd(&[ETCD_HOST], r#","more":true,"count":2"#);
    let other_range = read("-", first.clone() + &etcd(&[&y, &z], r#","count":2"#));
    assert!(other_range.errors[0].contains("has left 1"), "{other_range:?}");
    let overlapping = first + &etcd(&[ETCD_HOST, &z], r#","count":2"#);
    assert_eq!(read("-", overlapping).errors, [""; 0]);
    let resumed =
        page(r#""Count":2,"NextToken":"x""#) + &page(r#""Count":2"#).replace("\"a", "\"b");
    assert_reads(command, &resumed, &[("a", "a"), ("b", "b")], "");
}

#[test]
fn only_a_manifest_can_say_that_there_are_no_records() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("manifest-files.json"), "").unwrap();
    fs::write(root.path().join("manifest-summary.json"), r#"{"itemCount":0}"#).unwrap();
    let (name, options) = parse("a.json");
    let counted = Reader::open_directory(root.path(), &options);
    for (reader, lacks) in
        [(counted, false), (Reader::open(io::empty(), Path::new(&name), &options), true)]
    {
        let mut reader = reader.unwrap();
        assert!(reader.next().unwrap().is_none());
        assert_eq!(reader.finish().errors.len(), usize::from(lacks));
    }
}

#[test]
fn a_shared_file_without_its_export_is_a_gap() {
    let root = tempfile::tempdir().unwrap();
    write_export(&root.path().join("01"), &root.path().join("data"));
    fs::write(root.path().join("data/newer.json.gz"), gzip(b"")).unwrap();
    assert_outcome(read_directory(root.path()), &[], "newer.json.gz; download the directory");
}

#[test]
fn the_flags_must_name_the_whole_key_of_an_incremental_export() {
    let text = r#"{"Keys":{"PK":{"S":"u"},"SK":{"S":"1"}}}"#;
    let errors = |flags: &str| read(&format!("- {flags}"), text).errors;
    assert!(errors("--key-column PK --value-column SK")[0].contains("key includes `SK`"));
    assert_eq!(errors("--key-column PK --allow-repeated-keys"), [""; 0]);
    assert_eq!(errors("--group-column pk --sort-column sk"), [""; 0]);
}

#[test]
fn an_item_expires_only_if_dynamodb_would_delete_it() {
    let (now, year) = (term::now_ms() / 1000, 365 * 86_400);
    let number = |seconds: u64| format!(r#"{{"N":"{seconds}"}}"#);
    let line = |id, name, ttl: &str| {
        format!("{{\"Item\":{{\"id\":{{\"S\":\"{id}\"}},\"{name}\":{ttl}}}}}\n")
    };
    let command = "- --key-column id --value-column id --expires-column ttl";
    for (ttl, expires, message) in [
        (number(now + year), Some(now + year), ""),
        (number(now - 4 * year), Some(now - 4 * year), ""),
        (number(0), None, ""),
        (number(9_999_999_999), None, "note: 100 years"),
        (number(now - 6 * year), None, "note: five years"),
        (number(3600), None, "note: five years"),
        (number(now * 1000), None, "note: not in Unix seconds"),
        (r#"{"N":"-1"}"#.to_owned(), None, "note: five years"),
        (format!(r#"{{"S":"{}"}}"#, now - 60), None, "note: not a number"),
        (r#"{"BOOL":true}"#.to_owned(), None, "note: not a number"),
    ] {
        let expected = Record { expires_ms: expires.map(|it| it * 1000), ..Record::new("a", "a") };
        assert_outcome(read(command, line("a", "ttl", &ttl)), &[expected], message);
    }
    let (other, exact) = (line("a", "TTL", &number(now - 60)), line("b", "ttl", &number(0)));
    assert_reads(command, &(other.clone() + &exact), &[("a", "a"), ("b", "b")], "");
    assert_reads(command, &other, &[("a", "a")], "no record has `ttl`");
    for name in ["ttl", "purgeAt"] {
        let (unnamed, text) =
            ("- --key-column id --value-column id", line("a", name, &number(now + 60)));
        assert_reads(unnamed, &text, &[("a", "a")], "--expires-column");
        assert_reads(&format!("{unnamed} --allow-loss expiry"), &text, &[("a", "a")], "");
    }
}

#[test]
fn an_older_change_does_not_replace_a_newer_one() {
    let change = |micros: &str, image: &str| {
        format!(
            r#"{{"Metadata":{{"WriteTimestampMicros":{micros}}},"Keys":{{"id":{{"S":"a"}}}}{image}}}"#
        )
    };
    let text = change(r#"{"N":"20"}"#, "") + &change(r#""10""#, r#","NewImage":{"id":{"S":"a"}}"#);
    let deletion = Record { is_deletion: true, ..Record::new("a", "") };
    assert_outcome(read("- --key-column id", text), &[deletion], "");
    let older =
        ETCD_HOST.replace("\"mod_revision\":2", "\"mod_revision\":1").replace("ZGI=", "eA==");
    let text = etcd(&[ETCD_HOST], "") + &etcd(&[&older], "");
    assert_reads("-", &text, &[("host", "db")], "");
}

#[test]
fn distinct_rows_of_an_export_must_not_share_a_key() {
    let line = |text| format!(r#"{{"Item":{{"id":{{"S":"a"}},"v":{{"S":"{text}"}}}}}}"#);
    let dynamodb = ("- --key-column id --value-column v", line("1") + &line("2"));
    for (command, text) in
        [&dynamodb, &("- --allow-loss expiry --format cqlsh", "key,value\na,1\na,2\n".to_owned())]
    {
        assert_reads(command, text, &[("a", "1"), ("a", "2")], "replaces an earlier record");
        assert!(read(&format!("{command} --allow-repeated-keys"), text).errors.is_empty());
    }
    assert!(read(dynamodb.0, line("1").repeat(2)).errors.is_empty(), "one row twice loses nothing");
}

/// Each text, and its cell under Python 3.10 and under Python 3.9.
const CQLSH_CELLS: [[&str; 3]; 7] = [
    [r#"{"a":"b"}"#, r#"{\"a\":\"b\"}"#, r#"{\"a\":\"b\"}"#],
    [r#""a","b""#, r#""\"a\",\"b\"""#, r#""\"a\",\"b\"""#],
    [r"a,\n", r#""a,\\\\n""#, r#""a,\\n""#],
    [r"C:\temp\", r"C:\\\\temp\\\\", r#""C:\\temp\\""#],
    ["a\r\n\tb", r"a\\r\\n\\tb", r#""a\r\n\tb""#],
    ["\0\u{a0}é", r"\\x00\\xa0é", r#""\x00\xa0é""#],
    [" '=1", " '=1", " '=1"],
];

#[test]
fn cqlshs_escapes_are_decoded_under_every_python() {
    for version in [1, 2] {
        let rows = CQLSH_CELLS.iter().enumerate();
        let lines: Vec<_> =
            rows.clone().map(|(at, it)| format!("{at},{}\r\n", it[version])).collect();
        let expected: Vec<_> = rows.map(|(at, it)| Record::new(at.to_string(), it[0])).collect();
        let text = lines.concat();
        assert_outcome(
            read("- --allow-loss expiry --format cqlsh", format!("key,value\r\n{text}")),
            &expected,
            "",
        );
        assert_outcome(
            read("- --allow-loss expiry --format cqlsh --no-header", &text),
            &expected,
            "",
        );
        assert_outcome(read("- --allow-loss expiry --format cqlsh", &text), &expected, "");
    }
}

#[test]
fn an_escaped_quote_in_cqlshs_json_proves_the_version() {
    let json = r#"{"a":"\"hi\"","b":1}"#;
    let decode =
        |cell| read("- --allow-loss expiry --format cqlsh", format!("key,value\r\nk,{cell}\r\n"));
    let expected = [Record::new("k", json)];
    assert_outcome(decode(r#""{\"a\":\"\\\"hi\\\"\",\"b\":1}""#), &expected, "");
    assert_eq!(decode(r#""{\"a\":\"\\\\\"hi\\\\\"\",\"b\":1}""#).records, expected);
}

#[test]
fn cqlshs_ambiguous_cells_are_reported_with_the_flag_that_settles_them() {
    let check = |flags: &str, cell: &str, value: &str, message| {
        let command = format!("- --allow-loss expiry --format cqlsh{flags}");
        assert_reads(&command, &format!("key,value\r\nk,{cell}\r\n"), &[("k", value)], message);
    };
    check("", r#""a,\\n""#, "a,\n", "--cqlsh-backslashes");
    check(" --cqlsh-backslashes 4", r#""a,\\n""#, "a,\n", "");
    check(" --cqlsh-backslashes 2", r#""a,\\n""#, r"a,\n", "");
    check("", "0x6869", "0x6869", "NAME=blob");
    check(" --column-type value=blob", "0x6869", "hi", "");
    check("", "", "", "null");
    check(" --column-type value=text", "", "", "");
    check("", "\"a\r\nb\"", "a\r\nb", "");
    let requoted = "\"key\",\"value\"\n\"k\",\"a\\\\nb\"\n";
    assert_reads(
        "- --allow-loss expiry --format cqlsh",
        requoted,
        &[("k", "a\nb")],
        "--cqlsh-backslashes",
    );
    assert_reads("- --allow-loss expiry --format cqlsh", "key, value\nk, v\n", &[("k", "v")], "");
    for cell in [r#""a""b""#, r"C:\Users", "a\"b\""] {
        assert_reads(
            "- --allow-loss expiry --format cqlsh",
            &format!("key,value\nk,{cell}\n"),
            &[],
            "--format csv",
        );
    }
}

#[test]
fn one_odd_cell_does_not_silently_change_how_cqlshs_file_is_read() {
    let (command, path, odd) = ("- --allow-loss expiry --format cqlsh", r"a,C:\\\\temp", r"b,x\ny");
    let late = read(command, format!("key,value\n{path}\n{odd}\n"));
    assert_eq!(late.records, [Record::new("a", r"C:\temp")]);
    assert!(late.errors[0].starts_with("line 3"), "{late:?}");
    assert!(late.errors[1].contains("--cqlsh-backslashes 2 or 4"), "{late:?}");
    let early = format!("key,value\n{odd}\n{path}\n");
    let pairs = [("b", "x\ny"), ("a", r"C:\\temp")];
    assert_reads(command, &early, &pairs, "--cqlsh-backslashes 2 or 4");
    assert_reads(&format!("{command} --cqlsh-backslashes 2"), &early, &pairs, "");
}

#[test]
fn cqlshs_file_that_ends_inside_a_row_is_reported() {
    let text = "key,value\r\nk,hel";
    assert_reads(
        "- --allow-loss expiry --format cqlsh",
        text,
        &[],
        "error: the input is incomplete: line 2",
    );
    assert_reads(
        "- --allow-loss expiry --format cqlsh --allow-incomplete",
        text,
        &[("k", "hel")],
        "note: truncated",
    );
}

#[test]
fn cqlshs_csv_that_is_read_as_ordinary_csv_names_the_format() {
    for cell in [r#"27\" screen"#, r"a\\nb", r"C:\\\\temp"] {
        let text = format!("key,value\r\nk,{cell}\r\n");
        assert_reads("a.csv", &text, &[("k", cell)], "--format cqlsh");
        assert_reads("a.csv --literal", &text, &[("k", cell)], "");
    }
    for cell in [r#""{\"a\":1,\"b\":2}""#, r#""\",b""#] {
        assert_reads("a.csv", &format!("key,value\r\nk,{cell}\r\n"), &[], "--format cqlsh");
    }
    assert_reads("a.csv", "key,value\nk,C:\\temp\n", &[("k", r"C:\temp")], "");
}

#[test]
fn cqlshs_rows_without_a_header_need_their_column_names() {
    let text = "7|Ada||True\r\n";
    assert_reads(
        "- --allow-loss expiry --format cqlsh --key-column id --value-json",
        text,
        &[],
        "--columns",
    );
    let command = "- --allow-loss expiry --format cqlsh --columns id,name,mail,admin --key-column id --value-json \
                   --column-type id=number,admin=boolean";
    let row = [("7", r#"{"id":7,"name":"Ada","mail":null,"admin":true}"#)];
    assert_reads(command, text, &row, "");
    assert_reads(command, &format!("id|name|mail|admin\r\n{text}"), &row, "");
    assert_reads(command, "7,Ada\r\n", &[], "expected 4 fields, but found 2");
}

#[test]
fn cqlshs_file_lacks_lifetimes_and_the_types_that_order_its_rows() {
    assert_reads("- --format cqlsh", "key,value\r\nk,v\r\n", &[("k", "v")], "does not export TTLs");
    let outcome =
        read("- --allow-loss expiry --format cqlsh", "group,sort,value\r\ng,9,a\r\ng,10,b\r\n");
    assert_outcome(outcome, &[item("g", "9", "a"), item("g", "10", "b")], "sort=number");
}
