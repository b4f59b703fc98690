//! Files as people save them, and files as export writes them.

use std::io::{self, Cursor, Read, Write as _};
use std::path::Path;

use clap::Parser;
use coterie_client::Entry;
use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::prelude::*;

use super::reader::Reader;
use crate::data::transfer::format::Format;
use crate::data::transfer::options::InputOptions;
use crate::data::transfer::record::{Record, Sibling};
use crate::data::transfer::sink::{Form, Sink};
use crate::data::transfer::source::Source as _;

#[derive(Parser)]
struct Command {
    name: String,
    #[command(flatten)]
    options: InputOptions,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Outcome {
    pub records: Vec<Record>,
    pub errors: Vec<String>,
    /// The warnings and notes, which do not make an import fail.
    pub remarks: Vec<String>,
}

/// A pipe that delivers one byte at a time.
struct Trickle(Cursor<Vec<u8>>);

impl Read for Trickle {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(&mut out[..1])
    }
}

/// `command` is the file's name and the flags.
pub(super) fn parse(command: &str) -> (String, InputOptions) {
    let Command { name, options } = Command::parse_from(format!("import {command}").split(' '));
    (name, options)
}

fn open(command: &str, source: impl Read + Send + 'static) -> anyhow::Result<Reader> {
    let (name, options) = parse(command);
    Reader::open(source, Path::new(&name), &options)
}

pub(super) fn read_from(command: &str, source: impl Read + Send + 'static) -> Outcome {
    read_all(open(command, source))
}

pub(super) fn read_all(reader: anyhow::Result<Reader>) -> Outcome {
    let mut outcome = Outcome::default();
    let mut reader = match reader {
        Ok(reader) => reader,
        Err(error) => return Outcome { errors: vec![format!("refused: {error}")], ..outcome },
    };
    loop {
        match reader.next() {
            Ok(Some(Ok(record))) => outcome.records.push(Record { is_repeat: false, ..record }),
            Ok(Some(Err(error))) => outcome.errors.push(format!("{}: {error}", reader.place())),
            Ok(None) => break,
            Err(error) => {
                outcome.errors.push(format!("stopped at {}: {error}", reader.place()));
                break;
            }
        }
    }
    let remarks = reader.finish();
    outcome.errors.extend(remarks.errors.iter().map(|error| format!("error: {error}")));
    let is_advice = |note: &String| note.contains("--numeric") || note.contains("only changes");
    let notes = remarks.notes.into_iter().filter(|note| !is_advice(note));
    Outcome { remarks: remarks.warnings.into_iter().chain(notes).collect(), ..outcome }
}

pub(super) fn read(command: &str, bytes: impl AsRef<[u8]>) -> Outcome {
    let source = || Cursor::new(bytes.as_ref().to_vec());
    let outcome = read_from(command, source());
    assert_eq!(read_from(command, Trickle(source())), outcome, "a pipe reads differently");
    outcome
}

fn records(pairs: &[(&str, &str)]) -> Vec<Record> {
    pairs.iter().map(|&(key, value)| Record::new(key, value)).collect()
}

/// Checks the records, and that the only message is an error that contains `message`, or that there is
/// none. After `note: `, it must be a message that lets the import succeed.
#[track_caller]
pub(super) fn assert_reads(command: &str, text: &str, pairs: &[(&str, &str)], message: &str) {
    assert_outcome(read(command, text), &records(pairs), message);
}

#[track_caller]
pub(super) fn assert_outcome(outcome: Outcome, records: &[Record], message: &str) {
    assert_eq!(outcome.records, records, "{outcome:?}");
    let Outcome { errors, remarks, .. } = &outcome;
    let (messages, others, message) = match message.strip_prefix("note: ") {
        Some(note) => (remarks, errors, note),
        None => (errors, remarks, message),
    };
    assert_eq!((messages.len(), others.len()), ((!message.is_empty()).into(), 0), "{outcome:?}");
    assert!(messages.iter().all(|said| said.contains(message)), "{outcome:?}");
}

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(bytes).unwrap();
    gzip.finish().unwrap()
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

fn numbered(count: usize) -> Vec<Record> {
    (0..count).map(|number| Record::new(format!("user/{number}"), "v")).collect()
}

/// TSV as releases up to 0.1.5 wrote it, without a backslash before formulas and quotes.
fn released_tsv(records: &[Record]) -> Vec<u8> {
    let escaped = |byte: &u8| match byte {
        b'\t' | b'\n' | b'\r' | b'\\' => byte.escape_ascii().collect(),
        _ => vec![*byte],
    };
    let field = |bytes: &[u8]| bytes.iter().flat_map(escaped).collect::<Vec<u8>>();
    records
        .iter()
        .flat_map(|it| [field(&it.key), vec![b'\t'], field(&it.value), vec![b'\n']])
        .flatten()
        .collect()
}

fn export(format: Format, records: &[Record]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut sink = Sink::new(&mut out, Form { format, allowed_losses: Vec::new() });
    for Record { key, value, expires_ms, .. } in records.iter().cloned() {
        let (key, value, expires_ms) = (key.into(), value.into(), expires_ms.unwrap_or(0));
        sink.push(Entry { key, value, expires_ms, ..Entry::default() }).unwrap();
    }
    assert_eq!(sink.finish().unwrap().bytes, out.len() as u64);
    out
}

#[test]
fn every_format_reads_the_same_in_every_encoding_with_every_line_ending() {
    let expected = records(&[("user/1", "Ada"), ("user/2", "Zoë 上😀")]);
    let (ada, zoe) =
        (r#"{"key":"user/1","value":"Ada"}"#, r#"{"value":"Zoë 上😀","key":"user/2"}"#);
    let files = [
        ("a.tsv", "user/1\tAda\nuser/2\tZoë 上😀".to_owned()),
        ("a.tsv", "\nuser/1\tAda\t\n  \n\t\nuser/2\tZoë 上😀\t".to_owned()),
        ("a.tsv", "Report\n\nValue\tKey\nAda\tuser/1\nZoë 上😀\tuser/2".to_owned()),
        ("a.tsv", "\"key\"\t\"value\"\n\"user/1\"\tAda\nuser/2\t\"Zoë 上😀\"".to_owned()),
        ("a.csv", "key,value\nuser/1,Ada\nuser/2,Zoë 上😀".to_owned()),
        ("a.tsv", "key;value\nuser/1;Ada\nuser/2;Zoë 上😀".to_owned()),
        ("a.csv", "user/1;Ada\nuser/2;Zoë 上😀".to_owned()),
        ("a.csv", "sep=;\n\"user/1\";\"Ada\"\n\"user/2\";\"Zoë 上😀\"".to_owned()),
        ("a.csv", "\"key\", \"value\"\nuser/1, Ada\n \n\"user/2\", \"Zoë 上😀\"".to_owned()),
        ("a.csv", "Users;;\n;;\n# a;b\nVALUE ;n;Key\nAda;;user/1\nZoë 上😀;;user/2\n;;".to_owned()),
        ("a.ndjson", format!("{ada}\n\n{zoe}")),
        ("a.json", format!("[{ada},{zoe}]")),
        ("a.json", format!("[\n\t{ada},\n\t{zoe}\n]")),
        ("a.json", format!("{ada}\n{zoe}").replace('{', "{\n  ")),
    ];
    for (name, text) in files {
        let endings = ["\n", "\r\n", "\r"].into_iter().flat_map(|end| [(end, ""), (end, end)]);
        for text in endings.map(|(end, last)| text.replace('\n', end) + last) {
            let marked = format!("\u{feff}{text}");
            let [little, big] = [u16::to_le_bytes, u16::to_be_bytes].map(|to| utf16(&marked, to));
            for bytes in [text.into_bytes(), marked.into_bytes(), little, big] {
                for (name, bytes) in [(name, &bytes), ("-", &bytes), ("-", &gzip(&bytes))] {
                    let outcome = read(name, bytes);
                    let shown = bytes.escape_ascii();
                    assert_eq!(outcome.errors, [""; 0], "{name}: {shown}");
                    assert_eq!(outcome.records, expected, "{name}: {shown}");
                }
            }
        }
    }
}

#[test]
fn ambiguous_tsv_fails_and_names_the_flags_that_choose() {
    for (text, decoded) in [("p\tC:\\temp\\new\n", "C:\temp\new"), ("p\tCORP\\tom\r\n", "CORP\tom")]
    {
        let written = [("p", text[2..].trim_end())];
        assert_reads("a.tsv", text, &written, "--literal to keep backslashes, or --escaped");
        assert_reads("a.tsv --escaped", text, &[("p", decoded)], "");
        assert_reads("a.tsv --literal", text, &written, "");
    }
    let quoted = "q\t\"say \"\"hi\"\", Ada\"\r\n";
    assert_reads("a.tsv", quoted, &[("q", "\"say \"\"hi\"\", Ada\"")], "--format tsv-quoted");
    assert_reads("a.tsv --literal", quoted, &[("q", "\"say \"\"hi\"\", Ada\"")], "");
    assert_reads("- --format tsv-quoted --no-header", quoted, &[("q", "say \"hi\", Ada")], "");
    assert_reads("a.tsv", "\u{feff}a\t1\n", &[("a", "1")], "");
    assert_reads("a.tsv --encoding bytes", "\u{feff}a\t1\n", &[("\u{feff}a", "1")], "");
    assert_reads("a.tsv", "a\t1\r\n\u{feff}b\t2\r\n", &[("a", "1"), ("\u{feff}b", "2")], "mark");
    assert_reads("a.tsv", "a \t1\r\n", &[("a ", "1")], "--trim");
    assert_reads("a.tsv", "Users\t\r\na\t1\r\n", &[], "may be a title");
    assert_reads("a.tsv --header", "#host\tport\na\t1\n", &[("a", "1")], "");
    assert_reads("-", "{user}:1\ta,b\n", &[("{user}:1", "a,b")], "");
}

#[test]
fn a_row_of_key_and_value_is_the_header_unless_an_export_has_it_as_a_record() {
    let header = "key\tvalue\r\na\t1\r\n";
    assert_reads("a.tsv", header, &[("a", "1")], "");
    assert_reads("a.tsv --no-header", header, &[("key", "value"), ("a", "1")], "");
    assert_reads("a.tsv", "a\t1\r\nkey\tvalue\r\n", &[], "line 2 looks like a header");
    assert_reads("a.tsv", "id\tname\n", &[], "--no-header");
    let below_a_blank_line = "\nkey\tvalue\na\t1\n";
    assert_reads("a.tsv", below_a_blank_line, &[], "--no-header");
    assert_reads("a.tsv --header", below_a_blank_line, &[("a", "1")], "");

    let all = records(&[("key", "value"), ("value", "key")]);
    for format in [Format::Csv, Format::Tsv] {
        assert_outcome(read("-", export(format, &all)), &all, "");
    }
    let twice = [export(Format::Csv, &numbered(2)), export(Format::Csv, &[])];
    assert!(read("a.csv", twice.concat()).errors[0].contains("concatenated files"));
}

#[test]
fn a_column_of_the_word_value_has_no_header() {
    let records = [("key-0", "value"), ("key-1", "value")];
    assert_reads("a.tsv", "key-0\tvalue\nkey-1\tvalue\n", &records, "");
    assert_reads("a.tsv", "mode\tvalue\nkind\tvalue\nsize\tlarge\n", &[], "may be a header row");
}

#[test]
fn a_bar_is_the_delimiter_only_if_no_other_fits() {
    let people = [("u/1", "Bob"), ("u/2", "Smith, John"), ("u/3", "Ann")];
    assert_reads("a.csv", "u/1|Bob\nu/2|Smith, John\nu/3|Ann\n", &people, "");
    assert_reads("a.csv", "k/1,\"a|b\nc|d\"\n", &[("k/1", "a|b\nc|d")], "");
}

#[test]
fn a_cell_that_has_only_one_reading_is_stored_as_it_is_written() {
    for value in [r"C:\Users\new", r"ends with \", "\"Hi\" she said", " padded ", "'tis"] {
        assert_reads("a.tsv", &format!("k/1\t{value}\n"), &[("k/1", value)], "");
    }
    for value in [" padded ", "'tis", r"C:\temp"] {
        assert_reads("a.csv", &format!("key,value\nk,{value}\n"), &[("k", value)], "");
    }
    let row = [("k", r#"{"id":"k","name":" Ada "}"#)];
    assert_reads("a.csv --key-column id --value-json", "id,name\nk, Ada \n", &row, "");
}

#[test]
fn only_a_time_in_a_column_named_for_expiry_is_suspected() {
    let command = "a.csv --key-column id --value-column name";
    for (name, cell, message) in [
        ("is_expired", "false", ""),
        ("is_expired", "1", ""),
        ("hasExpiry", "1", ""),
        ("expiry_reason", "sold", ""),
        ("ttl", "0", ""),
        ("ttl", "60", "--expires-column"),
        ("expiresAt", "2027-03-01", "--expires-column"),
    ] {
        assert_reads(command, &format!("id,name,{name}\n7,Ada,{cell}\n"), &[("7", "Ada")], message);
        let json = format!(r#"{{"id":7,"name":"Ada","{name}":"{cell}"}}"#);
        if cell != "0" {
            assert_reads(&command.replace("csv", "json"), &json, &[("7", "Ada")], message);
        }
    }
}

#[test]
fn only_the_header_says_that_cells_are_escaped_whatever_their_order() {
    let mut all: Vec<_> = numbered(60).into_iter().map(|it| Record::new(it.key, "=a\nb")).collect();
    for _ in 0..2 {
        all.reverse();
        for (format, name) in [(Format::Tsv, "a.tsv"), (Format::Csv, "a.csv")] {
            let text = String::from_utf8(export(format, &all)).unwrap();
            assert_outcome(read(name, &text), &all, "");
            let header = if format == Format::Csv { "key,value\n" } else { "" };
            let unmarked = text.replace(&format.header(), header);
            let errors = read(name, &unmarked).errors;
            assert!(
                errors[0].contains("--escaped") && errors[0].contains("--literal"),
                "{errors:?}"
            );
            assert_outcome(read(&format!("{name} --escaped"), &unmarked), &all, "");
        }
    }
}

#[test]
fn an_export_keeps_its_escapes_when_it_is_saved_again() {
    let saved = "\u{feff}Key;Value (escaped with apostrophes)\r\nk;'=1\r\n";
    assert_reads("a.csv", saved, &[("k", "=1")], "");
    assert_reads("a.tsv", &saved.replace(';', "\t"), &[("k", "=1")], "");
    assert_reads("a.csv --literal", saved, &[("k", "'=1")], "");
    let latin = [Format::Tsv.header().as_bytes(), b"k\tcaf\xe9\r\n"].concat();
    assert!(read("a.tsv", latin).errors[0].contains("--encoding windows-1252"));
}

#[test]
fn the_header_of_a_sorted_export_is_no_record_and_hides_none() {
    let sorted = format!("#a\t1\\n\n{}z\t2\n", Format::Tsv.header());
    assert_reads("a.tsv --escaped", &sorted, &[("#a", "1\n"), ("z", "2")], "");
    assert_reads("a.tsv", &sorted, &[("#a", r"1\n"), ("z", "2")], "--escaped");
}

#[test]
fn the_exports_of_release_0_2_0_are_read_whole_with_the_flag_that_the_refusal_names() {
    let directory =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/b6b42fbb/exports");
    let file = |name: &str| std::fs::read(directory.join(name)).unwrap();
    let all = read("all.ndjson", file("all.ndjson"));
    let count = |has: fn(&Record) -> bool| all.records.iter().filter(|it| has(it)).count();
    assert_eq!((all.records.len(), all.errors.len()), (30, 0));
    let kinds = [count(|it| it.expires_ms.is_some()), count(Record::has_siblings)];
    assert_eq!((kinds, count(|it| it.register.is_some())), ([3, 2], 3));

    let keys = all.records.iter().filter(|it| it.register.is_none());
    let pairs: Vec<_> = keys.map(|it| Record::new(it.key.clone(), it.value.clone())).collect();
    for name in ["pairs.csv", "pairs.tsv", "grouped.csv", "grouped.tsv"] {
        let errors = read(name, file(name)).errors;
        assert!(errors.iter().any(|it| it.contains("--escaped")), "{name}: {errors:?}");
        for name_or_pipe in [name, "-"] {
            assert_outcome(read(&format!("{name_or_pipe} --escaped"), file(name)), &pairs, "");
        }
    }
}

#[test]
fn words_above_numbers_may_be_a_header() {
    for (name, text) in [("a.tsv", "sku\tprice\r\na\t3\r\n"), ("a.csv", "Part #,Price ($)\na,3\n")]
    {
        assert_reads(name, text, &[], "line 1 may be a header row");
    }
    assert_reads(
        "a.tsv",
        "name\tAda\r\ncity\tParis\r\n",
        &[("name", "Ada"), ("city", "Paris")],
        "",
    );
}

#[test]
fn tsv_lines_that_are_not_records_are_refused() {
    for line in ["key", "a\tb\tc", "a\tb\\x", "a\tb\\", "a\tb\rc"] {
        assert_reads("a.tsv --escaped", &format!("k\tv\n{line}\n"), &[("k", "v")], "line 2: ");
    }
}

#[test]
fn bytes_that_are_not_utf8_need_an_encoding() {
    let text = b"caf\xe9\t1\r\nb\t2\r\nc\t\x80\r\n";
    assert!(read("a.tsv", text).errors[0].contains("2 records with bytes that are not UTF-8"));
    let kept = read("a.tsv --encoding bytes", text);
    assert_eq!((&kept.records[0].key[..], kept.errors.len()), (&b"caf\xe9"[..], 0));
    let converted = read("a.tsv --encoding windows-1252", text);
    assert_eq!(converted.records, records(&[("café", "1"), ("b", "2"), ("c", "€")]));
    assert!(read("-", b"{\"key\":\"\xe9\",\"value\":1}").errors[0].contains("--encoding"));
}

#[test]
fn ambiguous_csv_fails_and_names_the_flag_that_settles_it() {
    assert_reads("a.csv", "a;1,5\n", &[], "refused: the delimiter is ambiguous");
    assert_reads("- --delimiter ; --no-header", "a;1,5\n", &[("a", "1,5")], "");
    assert_reads("a.csv", "a,1\n", &[("a", "1")], "");
    assert_reads("a.csv", "sku,price\na,1\n", &[], "use --header");
    assert_reads("a.csv", "id,name\n1,Ada\n", &[], "use --header");
    assert_reads(
        "a.csv --header",
        "Users\nid,name\n1,Ada\n",
        &[("1", "Ada")],
        "note: skipped 1 title row",
    );
    assert_reads("a.csv", "# key,value\n#fff,white\n", &[("#fff", "white")], "");
    let wide = "id,name,mail\n1,Ada,a@b\n";
    assert_reads("-", wide, &[], "--key-column");
    assert_reads("- --key-column id --value-column mail", wide, &[("1", "a@b")], "");
    assert_reads("a.csv", "key,value,note\na,1,5\n", &[("a", "1")], "`note`, line 2");
    assert_reads("a.csv", "key,value,note\na,1,\n", &[("a", "1")], "");
    assert_reads("a.csv --allow-loss columns", "key,value,note\na,1,5\n", &[("a", "1")], "");
    let (named, expiring) = ("a.csv --key-column key", "key,value,ttl\na,1,5\n");
    assert_reads(named, expiring, &[("a", "1")], "--allow-loss expiry");
    assert_reads(&format!("{named} --allow-loss expiry"), expiring, &[("a", "1")], "");
    assert_reads(named, "a,1\nkey,value\nb,2\n", &[], "line 1 above it looks like a record");
    assert_reads("a.csv", "key,value,value\na,1,2\n", &[], "several columns");
    assert_reads("a.csv", "a,1\nkey,value\nb,2\n", &[], "line 2 looks like a header");
    assert_reads("a.csv", "key,value\n a,1\n", &[(" a", "1")], "--trim");
    assert_reads("a.csv --trim", "key,value\n a ,\" 1\"\n", &[("a", " 1")], "");
    assert_reads("a.csv --literal", "key,value\na, 1\n", &[("a", " 1")], "");
    assert_reads("a.csv", "Key,Value\n'tis,'=1\n", &[("'tis", "'=1")], "--literal");
    assert_reads("a.csv --escaped", "Key,Value\n'tis,'=1\n", &[("'tis", "=1")], "");
    assert_reads("a.csv --literal", "key,value\na,'=1\n", &[("a", "'=1")], "");
}

#[test]
fn a_header_with_an_empty_cell_does_not_cost_a_record() {
    assert_reads("a.csv --header", ",0\na,1\nb,2\n", &[("a", "1"), ("b", "2")], "");
    let pairs = [("a", ""), ("b", "2"), ("c", "3")];
    assert_reads("a.csv --header", "id,\na,\nb,2\nc,3\n", &pairs, "");
    assert_reads("a.tsv --header", "Users\nid\tn\na\t1\n", &[("a", "1")], "note: in line 2");
    assert_reads(
        "a.csv --header",
        "Users,\nkey,value\na,1\n",
        &[("a", "1")],
        "note: skipped 1 title row",
    );
}

#[test]
fn an_empty_row_may_be_the_header_unless_column_names_follow_it() {
    let pairs = [("a", "1"), ("b", "2")];
    for (name, text) in [
        ("a.csv", ",\na,1\nb,2\n"),
        ("a.csv", "\n\"\";\"\"\r\n\r\na;1\r\nb;2\r\n"),
        ("a.csv", "Users\n,,\n,,\na,1,\nb,2,\n"),
        ("a.tsv", "\t\na\t1\nb\t2\n"),
    ] {
        assert_reads(&format!("{name} --header"), text, &[], "the empty line");
    }
    assert_reads("a.csv --header", ",\nkey,value\na,1\nb,2\n", &pairs, "");
    assert_reads("a.csv --header", ",\nid,name\na,1\nb,2\n", &pairs, "");
    assert_reads("a.csv --header", "\nsku,n\na,1\nb,2\n", &pairs, "");
    assert_reads("a.csv --key-column sku --value-column n", ",\nsku,n\na,1\nb,2\n", &pairs, "");
    assert_reads("a.csv --no-header", ",\na,1\nb,2\n", &[("a", "1"), ("b", "2")], "");
}

#[test]
fn quoted_csv_that_is_read_as_tsv_names_the_csv_format() {
    let text = "\"a\",\"x\ty\"\r\n";
    assert_reads("-", text, &[("\"a\",\"x", "y\"")], "--format csv");
    assert_reads("- --format csv --no-header", text, &[("a", "x\ty")], "");
}

#[test]
fn only_a_byte_order_mark_or_the_flag_chooses_an_encoding() {
    let command = "a.tsv --encoding windows-1252";
    assert_reads(command, "a\té\n", &[("a", "Ã©")], "");
    assert_reads(command, "\u{feff}a\té\n", &[("a", "é")], "");
    for (label, unit) in
        [("utf-16le", u16::to_le_bytes as fn(u16) -> _), ("utf-16be", u16::to_be_bytes)]
    {
        let unmarked = utf16("a\té\n", unit);
        assert_outcome(read("a.tsv", &unmarked), &[], "--encoding utf-16le or utf-16be");
        assert_outcome(
            read(&format!("a.tsv --encoding {label}"), &unmarked),
            &records(&[("a", "é")]),
            "",
        );
    }
}

#[test]
fn a_file_that_is_not_text_is_refused() {
    for bytes in
        [&b"SQLite format 3\0\x10\0\t1\nb,2\n"[..], b"\x7fELF\x02\x01\0\0", b"\xff\xfe\0\0a\0\0\0"]
    {
        for name in ["-", "a.tsv", "a.csv", "a.json"] {
            assert_outcome(read(name, bytes), &[], "refused: the input is not text");
        }
    }
}

#[test]
fn a_tar_archive_is_refused_even_with_the_shape_of_an_export() {
    let tar = format!("{:\0<257}{:\0<255}{}", "a.tsv", "ustar", "a\t1\nb\t2\n".repeat(10_000));
    for bytes in [gzip(tar.as_bytes()), tar.into_bytes()] {
        let outcome = read_from("-", Cursor::new(bytes));
        assert!(outcome.errors[0].starts_with("refused: the input is not text"));
    }
    let value = format!("{:\0<255}ustar", "v");
    assert_reads("a.tsv --escaped", &format!("k\t{value}\n"), &[("k", &value)], "");
}

#[test]
fn an_expiry_in_unix_seconds_is_refused() {
    let line = |expires_ms: u64| format!(r#"{{"key":"k","value":"v","expires_ms":{expires_ms}}}"#);
    for expires_ms in [1, 1_800_000_000, 99_999_999_999] {
        assert_reads("-", &line(expires_ms), &[], "looks like Unix seconds");
    }
    assert_reads("-", &line(0), &[("k", "v")], "");
}

#[test]
fn an_expiry_is_read_however_its_number_is_spelt() {
    let expected = [Record { expires_ms: Some(4_000_000_000_000), ..Record::new("k", "v") }];
    for number in ["4000000000000.0", "4e12", r#""4000000000000""#] {
        let line = format!(r#"{{"key":"k","value":"v","expires_ms":{number}}}"#);
        assert_outcome(read("-", line), &expected, "");
    }
    let padded = "key,value,at\nk,v, 4000000000 \n";
    assert_outcome(read("a.csv --expires-column at", padded), &expected, "");
}

#[test]
fn json_of_other_programs_is_read_or_refused_with_a_remedy() {
    assert_reads("-", r#"[{"Key":"k","Value":"v"}]"#, &[("k", "v")], "");
    assert_reads("-", r#"{"a":1,"b":2}"#, &[], "`jq to_entries`");
    assert_reads("-", r#"{"id":{"0":"a"}}"#, &[], "orient=\"records\"");
    assert_reads("-", r#"{"key":{"0":"a"},"value":{"0":1}}"#, &[], "orient=\"records\"");
    assert_reads(
        "-",
        r#"{"Key":"k","Value":"v","ttl":1}"#,
        &[("k", "v")],
        "may be an expiry (`ttl`",
    );
}

#[test]
fn a_tsv_header_that_puts_the_value_first_is_followed() {
    let pairs = [("user/1", "Ada"), ("user/2", "Grace")];
    for header in ["value\tkey", "Value\tKey", "\n\t\nVALUE\tKEY"] {
        let text = format!("{header}\r\nAda\tuser/1\r\nGrace\tuser/2\r\n");
        assert_reads("a.tsv", &text, &pairs, "");
        assert_reads("-", &text, &pairs, "");
    }
    assert_reads("a.tsv --header", "value\tkey\nAda\tuser/1\n", &pairs[..1], "");
    assert_reads("a.tsv", "value\tid\r\nAda\tx\r\n", &[], "may be a header row");
    assert_reads("a.csv --header", "value,id\nAda,1\n", &[], "may put the value first");
}

#[test]
fn column_flags_choose_json_fields() {
    let command = "- --key-column id --value-column name";
    for text in [r#"{"id":7,"name":"Ada"}"#, r#"[{"Name":"Ada","ID":"7","key":"k","value":1}]"#] {
        assert_reads(command, text, &[("7", "Ada")], "");
    }
    assert_reads("- --key-column id", r#"{"id":7,"value":1,"at":2}"#, &[("7", "1")], "(`at`");
    assert_reads("- --key-column id", r#"{"id":7,"value_b64":"QQ=="}"#, &[("7", "A")], "");
    assert_reads("-", r#"{"id":7,"name":"Ada"}"#, &[], "(found: `id`, `name`); choose fields with");
    assert_reads(command, r#"{"id":7,"value":1,"nom":"Ada"}"#, &[], "no field `name`");
    assert_reads(command, r#"{"id":7,"name":null}"#, &[], "`name` is null");
    let exported = r#"{"key":"k","value":"v"}"#;
    assert_reads("- --key-column id", exported, &[], "no field `id`");
    assert_reads("- --value-column name", exported, &[], "no field `name`");
    assert_reads("- --group-column user", exported, &[], "no field `user`");
    assert_reads("- --group-column group", exported, &[("k", "v")], "");
}

#[test]
fn other_json_fields_are_skipped_only_on_request() {
    let text = "{\"key\":1,\"value\":2,\"at\":3}\n{\"by\":{},\"at\":3,\"KEY\":4,\"value\":5}\n";
    let error = "2 records with other columns (`at`, `by`, first at line 1)";
    assert_reads("-", text, &[("1", "2"), ("4", "5")], error);
    assert_reads("- --allow-loss columns", text, &[("1", "2"), ("4", "5")], "");
    assert_reads("-", r#"{"key":1,"value":2,"key":3}"#, &[], "several fields are named `key`");
    let expiring = r#"{"key":1,"value":2,"ttl":3}"#;
    assert_reads("-", expiring, &[("1", "2")], "--allow-loss expiry");
    assert_reads("- --key-column key --value-column value", expiring, &[("1", "2")], "`ttl`");
}

#[test]
fn a_flag_that_does_not_apply_is_refused() {
    for flag in ["--literal", "--escaped", "--header", "--no-header", "--trim", "--delimiter ;"] {
        let error = format!("refused: {} does not apply", flag.trim_end_matches(" ;"));
        assert_reads(&format!("a.json {flag}"), r#"{"key":1,"value":2}"#, &[], &error);
    }
}

#[test]
fn an_empty_input_fails_unless_it_may_be_incomplete() {
    for (name, text) in [("a.csv", ""), ("a.csv", "key,value\n"), ("a.json", "[]"), ("-", "\n")] {
        assert_reads(name, text, &[], "no records");
        assert_reads(&format!("{name} --allow-incomplete"), text, &[], "note: no records");
    }
}

#[test]
fn siblings_are_read_with_their_expiry_unless_the_latest_value_was_edited() {
    let line = |value: &str, latest_expiry: u64| {
        let latest = format!(r#""expires_ms":{latest_expiry},"value":"#);
        let older = r#"{"value_b64":"/w==","expires_ms":4000000000000},{"value":"gone","expires_ms":100000000000}"#;
        format!(r#"{{"key":"k",{latest}"{value}","siblings":2,"all":[{{{latest}"new"}},{older}]}}"#)
    };
    let (value, expires_ms) = (vec![0xff], Some(4_000_000_000_000));
    let siblings = vec![Sibling { value: value.clone(), expires_ms }];
    assert_outcome(
        read("-", line("new", 0)),
        &[Record { siblings, ..Record::new("k", "new") }],
        "",
    );
    let survivor = Record { expires_ms, ..Record::new("k", value) };
    assert_outcome(read("-", line("new", 100_000_000_000)), &[survivor], "");
    assert_reads("-", &line("edited", 0), &[], "`all` does not start with");
}

#[test]
fn an_sql_null_in_tsv_is_named() {
    assert_reads("a.tsv", "a\t\\N\n", &[("a", r"\N")], "--escaped");
    assert_reads("a.tsv --escaped", "a\t\\N\n", &[], "`value` is null");
}

#[test]
fn malformed_csv_rows_are_not_imported() {
    for (row, message) in [
        ("b,1,5\n", "line 4: expected 2 fields, but found 3"),
        ("b\n", "line 4: expected 2 fields, but found 1"),
        ("b,\"Hi\" she said\n", "line 4: a quoted field"),
        ("b,\"x\"y\n", "line 4: a quoted field"),
        ("b,\"cut\"\"", "line 4: a quoted field"),
        ("b,\"open\nc,\"x\nd,1\n", "stopped at line 4: a quoted field"),
    ] {
        assert_reads(
            "a.csv",
            &format!("key,value\na,\"1\r\n2\"\n{row}"),
            &[("a", "1\r\n2")],
            message,
        );
    }
}

#[test]
fn json_values_of_any_type_are_stored_as_their_text() {
    for (json, stored) in [
        ("true", "true"),
        ("12345678901234567890123.10", "12345678901234567890123.10"),
        (r#"{ "z": [1, "]} \" \\"], "a": null }"#, r#"{"z":[1,"]} \" \\"],"a":null}"#),
    ] {
        let record = format!("{{\"key\":7,\"value\":{json}}}");
        assert_reads("-", &record, &[("7", stored)], "");
        assert_reads("-", &format!("[{record}]"), &[("7", stored)], "");
    }
}

#[test]
fn the_json_output_of_scan_is_read_with_its_expiry() {
    let outcome = read(
        "-",
        r#"{"key":"k","value":"v","siblings":1,"expires_ms":100000000000,"context":"AA"}"#,
    );
    assert_eq!(
        outcome.records,
        [Record { expires_ms: Some(100_000_000_000), ..Record::new("k", "v") }]
    );
    assert!(outcome.errors[0].contains("--allow-loss siblings"), "{outcome:?}");
}

#[test]
fn errors_in_json_name_their_place() {
    let (good, pair) = (r#"{"key":"k","value":"v"}"#, ("k", "v"));
    let other = r#"{"key":"l","value":"w"}"#;
    assert_reads("-", &format!("[{good},7,{other}]"), &[pair, ("l", "w")], "line 1, element 2: ");
    assert_reads("-", &format!("// a,b\n{good}\n"), &[pair], "line 1: expected a JSON object");
    assert_reads("-", &format!("[{good},\n{{\"key\" 1}},{good}]"), &[pair], "stopped at line 2");
    assert_reads("-", &format!("[{good}}}]"), &[pair], "stopped at line 1");
    assert_reads("-", &format!("[{good},"), &[pair], "truncated");
    assert_reads("-", &format!("[{good},{{\"key\""), &[pair], "truncated");
}

#[test]
fn a_truncated_stream_never_yields_its_partial_record() {
    let text = "key,value\na,1\nb,22222222";
    let (compressed, wide) =
        (gzip(text.as_bytes()), utf16(&format!("\u{feff}{text}"), u16::to_le_bytes));
    for bytes in [&compressed[..compressed.len() - 9], &wide[..wide.len() - 1]] {
        let outcome = read("a.csv", bytes);
        assert_eq!(outcome.records, records(&[("a", "1")]));
        assert!(outcome.errors[0].contains("truncated"), "{outcome:?}");
    }
    assert_eq!(read("-", [gzip(b"a\t1\n"), gzip(b"b\t2\n")].concat()).records.len(), 2);
    assert!(read("a.xlsx", b"PK\x03\x04\x14\0").errors[0].contains("save it as CSV"));
}

#[test]
fn a_record_without_end_is_refused_and_not_buffered() {
    for (name, start) in [("a.tsv", ""), ("-", "[{\"key\":\""), ("a.csv", "key,value\na,\"")] {
        let outcome = read_from(name, start.as_bytes().chain(io::repeat(b'x')));
        assert!(outcome.errors[0].contains("is longer than"), "{outcome:?}");
    }
}

#[test]
fn the_first_record_of_a_pipe_is_read_without_waiting_for_more() {
    struct Stalled;
    impl Read for Stalled {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            panic!("the reader waits for more input");
        }
    }
    let mut reader = open("-", b"{\"key\":\"k\",\"value\":\"v\"}\n".chain(Stalled)).unwrap();
    assert_eq!(reader.next().unwrap(), Some(Ok(Record::new("k", "v"))));
}

#[test]
fn ndjson_that_earlier_releases_exported_under_other_names_is_still_read() {
    for name in ["a.csv", "a.gz", "a.tsv.gz", "a.txt"] {
        assert_reads(name, "{\"key\":\"a\",\"value\":\"b\"}\n", &[("a", "b")], "");
    }
}

#[test]
fn a_first_record_that_is_longer_than_the_sample_is_read() {
    let long = [Record::new("k", "a, \"b\"\n".repeat(20_000))];
    for format in [Format::Ndjson, Format::Tsv, Format::Csv] {
        assert_eq!(read_from("-", Cursor::new(export(format, &long))).records, long, "{format:?}");
    }
}

/// Fields made of the pieces that detection and quoting react to.
fn field(pieces: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
    let special: &[&[u8]] = &[
        b"\xef\xbb\xbf",
        b"\xff\xfe",
        b"\xfe\xff",
        b"\x1f\x8b\x08",
        b"PK\x03\x04",
        b"key",
        b"value",
        b"sep=",
        b"base64:",
        b"{\"",
        b"[",
        b"\"",
        b"'",
        b"=",
        b"#",
        b",",
        b";",
        b" ",
        b"\t",
        b"\r",
        b"\n",
        b"\\",
        b"\0",
        b"a",
    ];
    let piece = prop_oneof![
        9 => proptest::sample::select(special).prop_map(<[u8]>::to_vec),
        1 => any::<u8>().prop_map(|byte| vec![byte]),
    ];
    proptest::collection::vec(piece, pieces).prop_map(|pieces| pieces.concat())
}

fn any_records() -> impl Strategy<Value = Vec<Record>> {
    let records = proptest::collection::btree_map(field(1..4), field(0..4), 1..9);
    records.prop_map(|it| it.into_iter().map(|(key, value)| Record::new(key, value)).collect())
}

proptest! {
    #[test]
    fn every_export_is_imported_exactly(records in any_records()) {
        for (format, name) in [
            (Format::Ndjson, "-"),
            (Format::Tsv, "a.tsv"),
            (Format::Tsv, "-"),
            (Format::Csv, "a.csv"),
            (Format::Csv, "-"),
            (Format::GroupedTsv, "-"),
            (Format::GroupedCsv, "-"),
        ] {
            let bytes = export(format, &records);
            for outcome in [read(name, &bytes), read(name, gzip(&bytes))] {
                prop_assert_eq!(&outcome.records, &records, "{:?}: {:?}", format, outcome.errors);
                prop_assert!(outcome.errors.is_empty(), "{:?}: {:?}", format, outcome.errors);
            }
        }
    }

    #[test]
    fn tsv_exports_of_earlier_releases_are_imported_exactly(records in any_records()) {
        let bytes = released_tsv(&records);
        let outcome = read("a.tsv --encoding bytes --escaped --no-header", &bytes);
        prop_assert_eq!((&outcome.records, outcome.errors.len()), (&records, 0));
    }

    #[test]
    fn arbitrary_input_is_read_or_refused(bytes in field(0..16)) {
        for name in ["-", "a.tsv", "a.csv", "a.json", "a.csv --trim --header"] {
            read(name, &bytes);
        }
    }
}
