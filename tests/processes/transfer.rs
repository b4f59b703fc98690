//! Import through one node, export through another: equal after sorting, byte for byte.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use coterie::client::{Client, Options, Query};

use crate::cluster::Cluster;
use crate::common::wait_until;
use crate::process::{PROGRAM, coterie};

/// Records of the quiet import, and of the one with a death in its middle.
const RECORDS: usize = 3_000;
/// A record has to get through a killed node within this, and an import to its end.
const IMPORT_WITHIN: Duration = Duration::from_secs(120);

/// Lines with everything that a line may hold: escapes, empty values, all of Unicode, repetition.
fn records(count: usize, tag: &str) -> String {
    let pieces =
        ["", "tab\\t", "line\\nfeed", "\\r\\n", "back\\\\slash", "ä€🦀", "\u{feff}", "\"{},", " "];
    let mut text = String::new();
    for number in 0..count {
        let piece = |by: usize| pieces[(number / by) % pieces.len()];
        let long = "long ".repeat(if number % 97 == 0 { 2000 } else { number % 40 });
        let key = format!("{tag} {number} {}{}", piece(1), piece(9));
        let value = format!("{}{long}{}", piece(3), piece(27));
        let protection = if value.starts_with('"') { "\\" } else { "" };
        writeln!(text, "{key}\t{protection}{value}").unwrap();
    }
    text
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.split('\n').collect();
    lines.sort_unstable();
    lines
}

fn assert_equal(exported: &str, imported: &str) {
    let exported = exported.strip_prefix("key\tvalue (escaped with \\)\n").expect("the header");
    let (exported, imported) = (sorted(exported), sorted(imported));
    let differs = exported.iter().zip(&imported).find(|(a, b)| a != b);
    assert!(differs.is_none(), "first difference: {differs:?}");
    assert_eq!(exported.len(), imported.len(), "lines");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_imported_through_one_node_is_exported_through_another_byte_for_byte() {
    let mut cluster = Cluster::start(3).await;
    let file = cluster.dir().join("records.tsv");
    let text = records(RECORDS, "quiet");
    std::fs::write(&file, &text).unwrap();
    let file = file.to_str().unwrap();
    let said = coterie(&["import", file, "--escaped", "--addr", &cluster.address(0), "-o", "json"])
        .await
        .exits(0);
    let summary: serde_json::Value = serde_json::from_str(&said.out).unwrap();
    assert_eq!(summary["written"], RECORDS, "{summary}");
    println!("imported {RECORDS} records in {} s", summary["seconds"]);

    let exported =
        coterie(&["export", "--format", "tsv", "--addr", &cluster.address(2)]).await.exits(0);
    assert_equal(&exported.out, &text);

    // The other format takes the same way round, over the same records.
    let path = cluster.dir().join("all.ndjson");
    let path = path.to_str().unwrap();
    coterie(&["export", path, "--addr", &cluster.address(1)]).await.exits(0);
    coterie(&["import", path, "--addr", &cluster.address(1)]).await.exits(0);
    let exported = coterie(&["export", "--format", "tsv", "--addr", &cluster.address(0)]).await;
    assert_equal(&exported.out, &text);
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: runs every bulk command against throttled nodes"]
async fn bulk_commands_slow_down_for_nodes_that_take_few_requests() {
    let mut cluster = Cluster::start_with(3, "[limits]\nin_flight = 16\n").await;
    let path = |name| cluster.dir().join(name).to_str().unwrap().to_owned();
    let (file, backup, address) = (path("records.tsv"), path("backup"), cluster.address(0));
    let run = async |words: &[&str]| {
        coterie(&[words, &["--addr", &address, "--pinned"]].concat()).await.exits(0)
    };
    let text = records(RECORDS / 3, "busy");
    std::fs::write(&file, &text).unwrap();
    run(&["import", &file, "--escaped"]).await;
    run(&["backup", &backup]).await;
    run(&["restore", &backup, "--overwrite"]).await;
    run(&["repair"]).await;
    assert_equal(&run(&["export", "--format", "tsv"]).await.out, &text);
    let brief = ["--keys", "500", "--clients", "1", "--duration", "100ms", "--warm-up", "1ms"];
    run(&[&["bench", "--workload", "get", "--verify"], &brief[..]].concat()).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_survive_an_export_and_an_import_in_every_format() {
    let mut cluster = Cluster::start(1).await;
    let address = cluster.address(0);
    let client = Client::connect([address.clone()], Options::default()).unwrap();
    let groups = [&b"cart/7"[..], b"#\0\xff,\t"].map(|name| client.group(name));
    let sorts: [&[u8]; 8] =
        [b"", b"\0", b" a\0\x01b ", b"\"<b>\",;", b"=1+1", b"\\N\t\r\n", b"\xff", &[b's'; 213]];
    // A value in UTF-16 must not make the whole file look like UTF-16.
    let value: Vec<u8> = "a,b;".repeat(400).encode_utf16().flat_map(u16::to_le_bytes).collect();
    for group in &groups {
        for sort in sorts {
            group.set(sort, [sort, &value].concat()).await.unwrap();
        }
    }
    client.set("cart/7", "ordinary").await.unwrap();
    let items = async || {
        let all = async |at: usize| groups[at].query(Query::all()).collect().await.unwrap();
        [all(0).await, all(1).await].concat()
    };
    let written = items().await;
    assert_eq!(written.len(), 2 * sorts.len());

    let run =
        async |words: &[&str]| coterie(&[words, &["--addr", &address]].concat()).await.exits(0);
    let ways: [(&[&str], &[&str]); 3] = [
        (&[], &[]),
        (&["--group-columns"], &[]),
        (&["--group-columns"], &["--group-column", "group"]),
    ];
    for name in ["items.ndjson", "items.csv", "items.tsv"] {
        let path = cluster.dir().join(name).to_str().unwrap().to_owned();
        for (export, import) in ways {
            run(&[&["export", &path, "--overwrite"], export].concat()).await;
            for group in &groups {
                assert_eq!(group.delete_range(Query::all()).await.unwrap(), sorts.len() as u64);
            }
            client.delete("cart/7").await.unwrap();
            let said = run(&[&["import", &path], import].concat()).await;
            assert!(said.out.starts_with("imported 17 records"), "{said:?}");
            assert_eq!(items().await, written, "{name} {export:?} {import:?}");
            assert_eq!(run(&["get", "cart/7"]).await.out, "ordinary");
        }
    }
    cluster.assert_running();
}

/// Waits until node 0 has coordinated so many writes.
async fn until_written(cluster: &Cluster, count: u64) {
    let written = async || cluster.answer(0).await.counters.unwrap().puts >= count;
    wait_until(IMPORT_WITHIN, "the import does not go on", written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_survives_the_death_and_return_of_a_node_without_a_missing_record() {
    let mut cluster = Cluster::start(3).await;
    let parts = [
        records(RECORDS / 3, "before"),
        records(RECORDS / 3, "during"),
        records(RECORDS / 3, "after"),
    ];
    let mut import = std::process::Command::new(PROGRAM);
    import.args(["import", "-", "--format", "tsv", "-o", "json", "--addr", &cluster.address(0)]);
    // What node 0 has coordinated tells how far it is.
    import.args(["--pinned", "--escaped"]);
    import.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut import = tokio::process::Command::from(import).kill_on_drop(true).spawn().unwrap();
    let pipe = import.stdin.take().unwrap().into_owned_fd().map(std::fs::File::from).unwrap();
    let feed = |text: String| {
        let mut pipe = pipe.try_clone().unwrap();
        tokio::task::spawn_blocking(move || pipe.write_all(text.as_bytes()).unwrap())
    };
    let part = (RECORDS / 3) as u64;
    feed(parts[0].clone()).await.unwrap();
    until_written(&cluster, part / 2).await;
    cluster.kill(1);
    feed(parts[1].clone()).await.unwrap();
    until_written(&cluster, part + part / 2).await;
    cluster.spawn(1);
    feed(parts[2].clone()).await.unwrap();
    assert!(import.try_wait().unwrap().is_none(), "the import waits for more");
    drop(pipe);
    let output = tokio::time::timeout(IMPORT_WITHIN, import.wait_with_output()).await;
    let output = output.expect("the import ends").unwrap();
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(0), "{out} {err}");

    cluster.wait_ready().await;
    let exported =
        coterie(&["export", "--format", "tsv", "--addr", &cluster.address(2)]).await.exits(0);
    assert_equal(&exported.out, &parts.concat());
    cluster.wait_without_hints().await;
    let exported = coterie(&["export", "--format", "tsv", "--addr", &cluster.address(1)]).await;
    assert_equal(&exported.out, &parts.concat());
    cluster.assert_running();
}
