//! Lines of keys, items and registers.

use proptest::prelude::*;

use super::*;
use crate::data::transfer::elements::stored_collection;
use crate::data::transfer::syntax::own_fields::EXPIRES_MS_MIN;

fn encoded(key: &[u8], value: &[u8]) -> String {
    let mut line = Vec::new();
    encode(&Record::new(key, value), &mut line);
    String::from_utf8(line).unwrap()
}

fn decode(line: &[u8]) -> Result<Record, LineError> {
    super::decode(line, &InputOptions::default()).map(|decoded| decoded.record)
}

#[test]
fn text_stays_readable_and_other_bytes_are_base64() {
    assert_eq!(encoded(b"k", "ä\n".as_bytes()), "{\"key\":\"k\",\"value\":\"ä\\n\"}\n");
    assert_eq!(encoded(b"k", b"\xff"), "{\"key\":\"k\",\"value_b64\":\"/w==\"}\n");
}

#[test]
fn lines_without_exactly_one_key_and_value_are_refused() {
    for line in [
        "",
        "{}",
        "[]",
        "{\"key\":\"k\"}",
        "{\"key\":\"k\",\"value\":null}",
        "{\"key\":[],\"value\":1}",
        "{\"key\":\"k\",\"value\":1,\"expires_ms\":-1}",
        "{\"key\":\"k\",\"key_b64\":\"aw==\",\"value\":\"\"}",
        "{\"key\":\"k\",\"value_b64\":\"?\"}",
        "{\"key\":\"k\",\"value\":\"v\"} x",
    ] {
        assert!(decode(line.as_bytes()).is_err(), "accepted {line}");
    }
}

#[test]
fn a_line_is_a_register_only_if_nothing_else_is_its_key() {
    let read = |line: &str, key_column: Option<&str>| {
        let options = InputOptions {
            key_column: key_column.map(String::from).into_iter().collect(),
            ..Default::default()
        };
        let record = super::decode(line.as_bytes(), &options).ok()?.record;
        Some((String::from_utf8(record.key).unwrap(), record.register.is_some()))
    };
    let register = r#"{"register":"r","value":1}"#;
    for key_column in [None, Some("key")] {
        assert_eq!(read(register, key_column), Some(("r".into(), true)));
    }
    assert_eq!(read(register, Some("id")), None);
    assert_eq!(read(register, Some("register")), Some(("r".into(), false)));
    assert_eq!(read(r#"{"key":"k","register":"r","value":1}"#, None), Some(("k".into(), false)));
    assert_eq!(read(r#"{"name":"k","register":"r","value":1}"#, Some("id")), None);
}

#[test]
fn an_item_of_a_register_group_is_written_and_read_by_its_group_and_sort_key() {
    let line = |name: &[u8], database| {
        let register = Some(Register { database, kind: Kind::String });
        let record = Record { register, ..Record::new(name, "v") };
        let mut line = Vec::new();
        encode(&record, &mut line);
        assert_eq!(decode(&line), Ok(record));
        String::from_utf8(line).unwrap()
    };
    let exported = r#"{"register":"g{g}s","register_group":"g","sort":"s","value":"v"}"#;
    assert_eq!(line(b"g{g}s", 0).trim_end(), exported);
    assert!(line(b"\xff{\xff}\xff", 0).contains(r#""register_group_b64":"/w==","sort_b64""#));
    assert!(!line(b"g{g}s", 1).contains("sort") && !line(b"g{h}s", 0).contains("sort"));

    let line = br#"{"register_group":"g","sort":"s","value":"v"}"#;
    let Decoded { record, ignored, .. } = super::decode(line, &InputOptions::default()).unwrap();
    assert_eq!((&record.key[..], record.register.is_some()), (&b"g{g}s"[..], true));
    assert!(ignored.is_empty(), "{ignored:?}");
    let keyed = decode(br#"{"key":"k","register_group":"g","sort":"s","value":"v"}"#);
    assert_eq!(keyed, Ok(Record::new("k", "v")));
}

#[test]
fn an_invalid_or_edited_item_of_a_register_group_is_refused() {
    for (fields, why) in [
        (r#""register":"g{g}s","register_group":"g","sort":"t""#, "remove `register`"),
        (r#""register_group":"{g}","sort":"s""#, "must not contain a brace"),
        (r#""register_group":"","sort":"s""#, "must not be empty"),
        (r#""register_group":"g","sort":"s","database":1"#, "only in database 0"),
        (r#""register_group":"g","sort":null"#, "`sort` is null"),
    ] {
        let error = decode(format!(r#"{{{fields},"value":"v"}}"#).as_bytes()).unwrap_err();
        assert!(error.0.contains(why), "{error}");
    }
}

#[test]
fn a_collection_is_sorted_and_checked() {
    let read = |rest: &str| decode(format!(r#"{{"register":"r",{rest}}}"#).as_bytes());
    for (rest, stored) in [
        (r#""type":"hash","value":{"b":1,"a":"x"}"#, "\x01a\x01x\x01b\x011"),
        (r#""type":"zset","value":{"a":2}"#, "\x01a\x08\x40\0\0\0\0\0\0\0"),
        (r#""type":"set","value":["b","a","b"]"#, "\x01a\x01b"),
        (r#""type":"list","value_b64":["Yg==",""]"#, "\x01b\x00"),
        (r#""type":"string","value":["b"]"#, r#"["b"]"#),
    ] {
        assert_eq!(read(rest).unwrap().value, stored.as_bytes());
    }
    for rest in [
        r#""type":"hash","value":{"a":1,"a":2}"#,
        r#""type":"hash","value":["a","b"]"#,
        r#""type":"set","value":[]"#,
        r#""type":"list","value":[null]"#,
        r#""type":"list","value_b64":["?"]"#,
        r#""type":"zset","value":["a"]"#,
        r#""type":"zset","value":{"a":"nan"}"#,
        r#""type":"zset","value":{"a":1,"a":2}"#,
        r#""database":16,"value":"a""#,
    ] {
        assert!(read(rest).is_err(), "accepted {rest}");
    }
}

#[test]
fn base64_is_read_for_text_too() {
    let record = decode(b"{\"key_b64\":\"aw==\",\"value_b64\":\"\"}").unwrap();
    assert_eq!(record, Record::new("k", ""));
}

proptest! {
    #[test]
    fn a_record_survives_the_way_through_a_line(
        key: Vec<u8>, value: Vec<u8>, text: String, expires_ms: Option<u64>, is_register: bool,
        database in 0_u8..16, kind in 0..Kind::ALL.len(), score: f64,
    ) {
        let expires_ms = expires_ms.filter(|&expires_ms| expires_ms >= EXPIRES_MS_MIN);
        for value in [value, text.into_bytes()] {
            let kind = Kind::ALL[kind];
            let register = is_register.then_some(Register { database, kind });
            let value = if is_register && kind != Kind::String {
                let is_scored = kind == Kind::SortedSet;
                let second = if is_scored { score.to_string().into_bytes() } else { value.clone() };
                stored_collection(kind, [value, second].map(Ok)).unwrap()
            } else {
                value
            };
            let record = Record { expires_ms, register, ..Record::new(key.clone(), value) };
            let mut line = Vec::new();
            encode(&record, &mut line);
            prop_assert_eq!(line.pop(), Some(b'\n'));
            prop_assert!(!line.contains(&b'\n'));
            prop_assert_eq!(decode(&line), Ok(record));
        }
    }

    #[test]
    fn arbitrary_lines_are_read_or_refused(line: Vec<u8>) {
        let _ = decode(&line);
    }
}
