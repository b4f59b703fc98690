//! `--registers`: turns keys into registers, and the items of groups into those of register groups.
//!
//! A *counter* is a column with `--column-type NAME=counter`. It moves out of its row into a register of its own, named
//! `ROW/COLUMN`, so that clients can increment it.

use coterie_base::item::item_of;
use coterie_base::register_item;
use coterie_protocol::model::register::Kind;

use super::options::{InputOptions, Loss};
use super::record::{Counter, LineError, Record, Register};

const STRING: Option<Register> = Some(Register { database: 0, kind: Kind::String });

/// The register of an ordinary record, and those of its counters. A counter that the row lacks is deleted if
/// the row is from an incremental export, or if `was_imported` says that the input has had it before.
///
/// # Errors
/// If it has concurrent values, or a name that no register can have.
pub fn convert(
    mut record: Record,
    options: &InputOptions,
    was_imported: impl Fn(&Record) -> bool,
) -> Result<Vec<Record>, LineError> {
    if record.has_siblings() && !options.allow_loss.contains(&Loss::Siblings) {
        return Err(LineError(format!(
            "{} has concurrent writes, but a register holds one value; merge them, or keep the \
             latest with --allow-loss siblings",
            record.label()
        )));
    }
    let (key, counters) = (std::mem::take(&mut record.key), std::mem::take(&mut record.counters));
    if let Some(Counter { column, .. }) =
        counters.iter().find(|it| may_be_counter(&key, &it.column))
    {
        return Err(LineError(format!(
            "this row's name ends like that of the counter `{column}` of another row; rename the column"
        )));
    }
    let Record { expires_ms, is_update, .. } = record;
    let is_change = record.is_change();
    let (siblings, has_concurrent_delete) = (Vec::new(), false);
    let mut records = vec![Record {
        key: name(&key, None)?,
        register: STRING,
        siblings,
        has_concurrent_delete,
        ..record
    }];
    for Counter { column, value } in counters {
        let empty = Record { register: STRING, ..Record::new(name(&key, Some(&column))?, "") };
        if let Some(value) = value {
            records.push(Record { value, expires_ms, is_update, ..empty });
        } else if is_change || was_imported(&empty) {
            records.push(Record { is_deletion: true, ..empty });
        }
    }
    Ok(records)
}

/// Whether [`name`] could give a counter of another row the name of this row.
fn may_be_counter(key: &[u8], column: &str) -> bool {
    let (item, column) = (item_of(key), column.as_bytes());
    let before = item.as_ref().map_or(key, |it| &it.sort).strip_suffix(column);
    before.is_some_and(|it| it.ends_with(b"/") || it.is_empty() && item.is_some())
}

/// The name of the register of a row, or of one of its counters.
fn name(key: &[u8], counter: Option<&str>) -> Result<Vec<u8>, LineError> {
    let extended = |row: &[u8]| match counter {
        Some(column) if row.is_empty() => column.into(),
        Some(column) => [row, b"/", column.as_bytes()].concat(),
        None => row.to_vec(),
    };
    match item_of(key) {
        Some(item) => register_item::encode(&item.group, &extended(&item.sort))
            .map(Vec::from)
            .map_err(|why| LineError(why.to_string())),
        // Redis allows this name, but in a table it is a cell that was left empty.
        None if key.is_empty() => Err(LineError::new("the key is empty")),
        None => Ok(extended(key)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;
    use std::path::Path;

    use clap::Parser;

    use super::*;
    use crate::data::transfer::read::Reader;
    use crate::data::transfer::source::Source as _;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        input: InputOptions,
    }

    /// A line for each register, deletion, invalid row and error of the whole input.
    fn read(flags: &str, text: &str) -> Vec<String> {
        let words = ["import", "--registers"].into_iter().chain(flags.split_whitespace());
        let options = Flags::parse_from(words).input;
        let mut reader =
            Reader::open(Cursor::new(text.to_owned()), Path::new("-"), &options).unwrap();
        let mut lines = Vec::new();
        while let Some(parsed) = reader.next().unwrap() {
            lines.push(parsed.map_or_else(
                |error| error.0,
                |it| {
                    assert_eq!(it.register, STRING);
                    let value = if it.is_deletion { b"(deleted)".into() } else { it.value };
                    let until = it.expires_ms.map_or_default(|at| format!(" until {at}"));
                    String::from_utf8([it.key, b" = ".into(), value, until.into()].concat())
                        .unwrap()
                },
            ));
        }
        lines.extend(reader.finish().errors);
        lines
    }

    #[test]
    fn every_format_can_set_registers() {
        let etcd =
            r#"{"header":{},"kvs":[{"key":"aw==","mod_revision":2,"value":"dg=="}],"count":1}"#;
        for (flags, text) in [
            ("", "key,value\nk,v\n"),
            ("", "k\tv\n"),
            ("", r#"{"key":"k","value":"v"}"#),
            ("", r#"{"register":"k","value":"v"}"#),
            ("", etcd),
            ("--format consul", r#"[{"key":"k","flags":0,"value":"dg=="}]"#),
            ("--format cqlsh --allow-loss expiry", "key,value\r\nk,v\r\n"),
            ("--key-column k --value-column v", r#"{"Item":{"k":{"S":"k"},"v":{"S":"v"}}}"#),
        ] {
            assert_eq!(read(&format!("--prefix p/ {flags}"), text), ["p/k = v"], "{text}");
        }
        assert_eq!(read("--prefix p/", "group,sort,value\ng,s,v\n"), ["p/g{p/g}s = v"]);
        assert_eq!(read("--group-column g", "g,value\n7,v\n"), ["7{7} = v"]);
    }

    #[test]
    fn a_counter_leaves_its_row_unless_it_is_the_value() {
        let text = "id,day,n,ends\na,mon,5.0,4000000000\n";
        let flags = "--column-type n=counter --expires-column ends";
        let row = r#"{"id":"a","day":"mon","ends":"4000000000"}"#;
        for (names, own, counter) in [
            ("--key-column id", "a", "a/n"),
            ("--group-column id", "a{a}", "a{a}n"),
            ("--group-column id --sort-column day", "a{a}mon", "a{a}mon/n"),
        ] {
            let expected = [format!("{own} = {row}"), format!("{counter} = 5")];
            assert_eq!(
                read(&format!("{flags} --value-json {names}"), text),
                expected.map(|it| it + " until 4000000000000")
            );
        }
        assert_eq!(read("--column-type value=counter", "key,value\na,+007\n"), ["a = 7"]);
    }

    #[test]
    fn a_counter_goes_with_its_row_or_its_attribute() {
        let keys = r#""Keys":{"k":{"S":"a"}}"#;
        let text = format!(
            r#"{{{keys},"NewImage":{{"k":{{"S":"a"}},"value":{{"N":"2"}}}}}}
               {{{keys},"NewImage":{{"k":{{"S":"a"}}}}}}
               {{{keys}}}"#
        );
        let (row, gone) = (r#"a = {"k":"a"}"#, "a/value = (deleted)");
        assert_eq!(
            read("--format dynamodb --key-column k --column-type value=counter", &text),
            [row, "a/value = 2", row, gone, "a = (deleted)", gone]
        );
        let flags = "--column-type n=counter --allow-repeated-keys";
        let lines = read(flags, "key,value,n\na,v,1\nb,v,\na,w,\n");
        assert_eq!(lines, ["a = v", "a/n = 1", "b = v", "a = w", "a/n = (deleted)"]);
    }

    #[test]
    fn what_no_register_can_hold_is_refused() {
        let conflict =
            r#"{"key":"k","value":"b","siblings":1,"all":[{"value":"b"},{"value":"a"}]}"#;
        let counter = "--column-type n=counter";
        for (flags, text, cause) in [
            ("", conflict, "--allow-loss siblings"),
            ("", "group,sort,value\n{g},s,v\n", "must not contain a brace"),
            ("", "key,value\n,v\n", "empty"),
            (counter, "key,value,n\na,v,1.5\n", "a whole number"),
            (counter, "key,value,n\na,v,\"1,000\"\n", "a whole number"),
            (counter, "key,value,n\na,v,9223372036854775808\n", "a whole number"),
            (counter, "key,value,n\na,v,12.000\n", "a whole number"),
            (counter, "key,value,n\na,v,1.23457E+11\n", "a whole number"),
            (counter, "key,value,n\na/n,v,1\n", "rename the column"),
            (counter, "group,sort,value,n\ng,n,v,1\n", "rename the column"),
        ] {
            let lines = read(flags, text);
            assert!(lines.iter().any(|line| line.contains(cause)), "{text}: {lines:?}");
        }
        assert_eq!(read("--allow-loss siblings", conflict), ["k = b"]);
        let one_is_live =
            conflict.replace(r#""value":"b""#, r#""value":"b","expires_ms":1700000000000"#);
        assert_eq!(read("", &one_is_live), ["k = a"]);
    }
}
