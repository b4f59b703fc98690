//! Imports into a fake cluster.

use std::io::Cursor;
use std::path::Path;

use coterie_base::Key;
use coterie_client::Options;

use super::*;
use crate::data::transfer::clock::Clock;
use crate::data::transfer::options::{InputFormat, InputOptions};
use crate::data::transfer::read::Reader;
use crate::data::transfer::record::Record;
use crate::harness::fake::FakeCluster;

async fn import_text(fake: &FakeCluster, text: &str, format: InputFormat) -> Summary {
    run_text(fake, text, format, Mode::Overwrite).await
}

async fn run_text(fake: &FakeCluster, text: &str, format: InputFormat, mode: Mode) -> Summary {
    let client = Client::connect(fake.addresses(), Options::default()).unwrap();
    let key_column = Vec::from_iter((format == InputFormat::Dynamodb).then(|| "id".to_owned()));
    let options = InputOptions {
        format: Some(format),
        key_column,
        allow_repeated_keys: true,
        ..InputOptions::default()
    };
    let input = Reader::open(Cursor::new(text.to_owned()), Path::new("-"), &options).unwrap();
    run(client, Box::new(input), mode, 8, 3).await.unwrap()
}

#[tokio::test]
async fn only_other_values_from_outside_the_input_count_as_overwritten() {
    let fake = FakeCluster::start(1).await;
    fake.put(b"same", "1".into());
    fake.put(b"other", "old".into());
    let text = "same\t1\nother\t1\ntwice\t1\ntwice\t2\nother\t2\n";
    let first = import_text(&fake, text, InputFormat::Tsv).await;
    assert_eq!(
        (first.overwritten, &first.differences[..]),
        (1, &["line 5: key `other`".to_owned()][..])
    );
    assert!(
        first.is_complete() && first.notes[1].starts_with("replaced 1 existing key"),
        "{first:?}"
    );
    let again = import_text(&fake, text, InputFormat::Tsv).await;
    assert_eq!((again.written, again.overwritten), (5, 0));
}

#[tokio::test]
async fn a_kept_value_outlasts_every_record_with_its_key() {
    let fake = FakeCluster::start(1).await;
    fake.put(b"other", "old".into());
    let text = "other\t1\ntwice\t1\ntwice\t2\nother\t2\n";
    for _ in 0..2 {
        let summary = run_text(&fake, text, InputFormat::Tsv, Mode::Keep).await;
        assert!(summary.kept == 1 && !summary.is_complete(), "{summary:?}");
        assert_eq!([&b"other"[..], b"twice"].map(|key| fake.value(key).unwrap()), ["old", "2"]);
    }
}

#[tokio::test]
async fn an_invalid_line_does_not_turn_a_repeat_into_an_existing_key() {
    let fake = FakeCluster::start(1).await;
    let summary = run_text(&fake, "a\t1\nbad\nk\t1\nk\t2\n", InputFormat::Tsv, Mode::Keep).await;
    assert_eq!((summary.kept, fake.value(b"k").unwrap()), (0, "2".into()));
}

#[tokio::test]
async fn a_change_after_a_full_export_keeps_a_value_that_the_export_does_not_have() {
    let fake = FakeCluster::start(1).await;
    fake.put(b"foreign", "old".into());
    let changes = r#"{"Keys":{"id":{"S":"own"}}}{"Keys":{"id":{"S":"foreign"}}}"#;
    let text = format!(r#"{{"Item":{{"id":{{"S":"own"}}}}}}{changes}"#);
    let summary = run_text(&fake, &text, InputFormat::Dynamodb, Mode::Keep).await;
    assert!(summary.kept == 1 && fake.value(b"foreign").is_some() && fake.value(b"own").is_none());
    let summary = run_text(&fake, changes, InputFormat::Dynamodb, Mode::Keep).await;
    assert!(summary.kept == 1 && fake.value(b"foreign").is_some(), "{summary:?}");
    let summary = run_text(&fake, changes, InputFormat::Dynamodb, Mode::Overwrite).await;
    assert!(summary.is_complete() && fake.value(b"foreign").is_none());
}

#[tokio::test]
async fn the_last_record_of_a_key_wins_even_if_it_has_expired() {
    let fake = FakeCluster::start(1).await;
    let text = r#"{"key":"k","value":"old"}
        {"key":"k","value":"new","expires_ms":1000000000000}"#;
    for mode in [Mode::Overwrite, Mode::Verify] {
        let summary = run_text(&fake, text, InputFormat::Ndjson, mode).await;
        assert!(summary.is_complete() && fake.value(b"k").is_none(), "{summary:?}");
    }
}

#[tokio::test]
async fn only_the_clock_of_the_cluster_skips_a_record() {
    let fake = FakeCluster::start(1).await;
    let client = Client::connect(fake.addresses(), Options::default()).unwrap();
    let options =
        InputOptions { clock: Clock::starting_at(5_000_000_000_000), ..InputOptions::default() };
    let text = Cursor::new(r#"{"key":"k","value":"v","expires_ms":4000000000000}"#);
    let input = Reader::open(text, Path::new("-"), &options).unwrap();
    let summary = run(client, Box::new(input), Mode::Keep, 8, 3).await.unwrap();
    assert_eq!((summary.written, summary.expired, fake.value(b"k")), (0, 1, None));
}

#[tokio::test]
async fn a_key_with_the_same_value_keeps_its_lifetime() {
    let fake = FakeCluster::start(1).await;
    fake.put(b"k", "v".into());
    let text = r#"{"key":"k","value":"v","expires_ms":4000000000000}"#;
    let summary = run_text(&fake, text, InputFormat::Ndjson, Mode::Keep).await;
    assert_eq!((summary.written, summary.kept), (0, 1));
}

#[tokio::test]
async fn a_stream_stops_before_its_first_doubtful_record() {
    let fake = FakeCluster::start(1).await;
    let summary = import_text(&fake, "a\t1\r\nb\tC:\\temp\r\nc\t3\r\n", InputFormat::Tsv).await;
    assert_eq!((summary.written, summary.stopped.as_deref()), (1, Some("stopped before line 2")));
    assert!(summary.errors[0].contains("--literal") && fake.value(b"b").is_none(), "{summary:?}");
}

#[tokio::test]
async fn verifying_goes_by_the_last_record_of_a_key_and_writes_nothing() {
    let fake = FakeCluster::start(1).await;
    fake.put(b"settled", "2".into());
    fake.put(b"stale", "1".into());
    let text = "settled\t1\nstale\t1\nsettled\t2\nstale\t22\nabsent\t1\n";
    let summary = run_text(&fake, text, InputFormat::Tsv, Mode::Verify).await;
    let expected = [
        "line 4: key `stale` has another value (1 byte; the input has 2)",
        "line 5: key `absent` is missing, or has expired",
    ];
    assert_eq!(summary.differences, expected);
    assert!(!summary.is_complete() && summary.written == 0 && fake.value(b"absent").is_none());
    assert!(!run_text(&fake, "", InputFormat::Tsv, Mode::Verify).await.is_complete());
}

#[test]
fn a_window_is_written_in_ring_order_and_a_repeated_key_in_later_rounds() {
    let numbered = |line| {
        Numbered::new(SourcePosition::line(line), Record::new(format!("k{}", line % 40), "v"))
    };
    let rounds = rounds((0..100).map(numbered).collect());
    assert_eq!(rounds.iter().map(Vec::len).collect::<Vec<_>>(), [40, 40, 20]);
    for (number, round) in (0..).zip(&rounds) {
        assert!(round.iter().all(|it| it.place.line / 40 == number));
        assert!(round.is_sorted_by_key(|it| Key::new(it.record.key.clone()).unwrap().hash()));
    }
}

#[tokio::test]
async fn refused_writes_stop_the_import_although_it_has_read_further() {
    let fake = FakeCluster::start(1).await;
    let text = format!("a\t1\n{}", "\tno key\n".repeat(200));
    let summary = import_text(&fake, &text, InputFormat::Tsv).await;
    assert_eq!((summary.written, summary.failed), (1, 3));
    assert!(summary.stopped.unwrap().ends_with("too many failures"));
}

#[tokio::test]
async fn lines_before_too_many_invalid_ones_are_written() {
    let fake = FakeCluster::start(1).await;
    let lines: Vec<String> = (0..50).map(|i| format!("k{i}\tv\n")).collect();
    let summary = import_text(&fake, &(lines.concat() + "a\nb\nc\nd\t1\n"), InputFormat::Tsv).await;
    assert_eq!((summary.written, summary.failed), (50, 3));
}

#[tokio::test]
async fn the_last_line_of_a_key_wins() {
    let fake = FakeCluster::start(1).await;
    let lines: Vec<String> = (0..500).map(|i| format!("k{}\tv{i}", i % 10)).collect();
    let summary = import_text(&fake, &lines.join("\n"), InputFormat::Tsv).await;
    assert_eq!((summary.written, summary.failed), (500, 0));
    for key in 0..10 {
        let value = fake.value(format!("k{key}").as_bytes()).unwrap();
        assert_eq!(value, format!("v{}", 490 + key).into_bytes());
    }
}

#[tokio::test]
async fn a_record_that_the_cluster_refuses_is_named_by_its_line_and_the_others_are_written() {
    let fake = FakeCluster::start(1).await;
    let summary = import_text(&fake, "a\t1\n\tno key\nb\t2\n", InputFormat::Tsv).await;
    assert_eq!((summary.written, summary.failed), (2, 1));
    let told = &summary.failures[0];
    assert!(told.starts_with("line 2: key: a key must be 1 to 4096 bytes"), "{told}");
}

#[tokio::test]
async fn a_register_that_the_node_refuses_fails_its_line_and_the_keys_are_written() {
    let fake = FakeCluster::start(2).await;
    let text = r#"{"register":"r","value":"1"}{"key":"k","value":"2"}"#.replace("}{", "}\n{");
    let summary = import_text(&fake, &text, InputFormat::Ndjson).await;
    assert_eq!((summary.written, summary.failed, fake.value(b"r")), (1, 1, None));
    assert!(summary.failures[0].starts_with("line 1: "), "{summary:?}");
}

#[tokio::test]
async fn bad_lines_are_named_and_do_not_stop_the_good_ones() {
    let fake = FakeCluster::start(1).await;
    let summary = import_text(&fake, "a\t1\nbad\nb\t2\n", InputFormat::Tsv).await;
    assert_eq!((summary.written, summary.failed), (2, 1));
    assert!(summary.failures[0].starts_with("line 2: "), "{:?}", summary.failures);
    assert_eq!(summary.stopped, None);
}

#[tokio::test]
async fn a_lasting_overload_stops_the_import_whatever_the_limit_of_failures() {
    let fake = FakeCluster::start(1).await;
    fake.overload(usize::MAX);
    let client = Client::connect(fake.addresses(), Options::default()).unwrap();
    let text = Cursor::new("k\tv\n".repeat(1000));
    let input = Reader::open(text, Path::new("a.tsv"), &InputOptions::default()).unwrap();
    let client = client.throttled(Duration::from_millis(50));
    let summary = run(client, Box::new(input), Mode::Overwrite, 8, u64::MAX).await.unwrap();
    assert_eq!((summary.written, summary.failed), (0, 1));
    assert!(summary.failures[0].contains("stayed overloaded for 50ms"), "{summary:?}");
    assert!(summary.stopped.unwrap().contains("line 2: the cluster is overloaded"));
}

#[tokio::test]
async fn too_many_failures_stop_the_import() {
    let fake = FakeCluster::start(1).await;
    let summary = import_text(&fake, &"bad\n".repeat(1000), InputFormat::Ndjson).await;
    assert_eq!(summary.failed, 3);
    assert!(summary.stopped.unwrap().contains("line 3"));
}
