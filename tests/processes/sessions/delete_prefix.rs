//! `delete --prefix` and `register delete --prefix`.

use std::process::Command;

use super::session::Session;
use crate::cluster::Cluster;
use crate::common::assert_says;

const RECORDS: &str = r#"{"key":"u/1","value":"a"}
{"key":"u/2","value":"b"}
{"group":"u/cart","sort":"milk","value":"1"}
{"group":"u/cart","sort":"tea","value":"2"}
{"register":"u/visits","value":"7"}
{"register_group":"u/inbox","sort":"m","value":"hi"}
{"key":"u","value":"stays"}
{"register":"v/1","value":"stays"}
"#;

async fn start(nodes: u16) -> (Cluster, Session) {
    // The generated configuration ends in the section `[replication]`.
    let cluster = Cluster::start_with(nodes, "partitions = 16\n").await;
    let mut session = Session::of(&cluster);
    session.only(&cluster, 0);
    std::fs::write(cluster.dir().join("records.ndjson"), RECORDS).unwrap();
    session.until("coterie import records.ndjson").await;
    (cluster, session)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_is_undone_in_both_key_spaces() {
    let (mut cluster, mut session) = start(1).await;
    for line in [
        "coterie delete --prefix '' --yes",
        "coterie register delete --prefix '' --yes -o json",
        "coterie delete --prefix u/ u/1 --yes -o json",
        "coterie delete --prefix u/ --context-from-get -o json",
        "coterie register delete --prefix u/ --if-value 7 --yes -o json",
        "coterie delete -o json",
        "echo y | coterie delete --prefix u/",
        "coterie set u/1 sibling --causal-context AA==",
        "coterie delete --prefix u/ --yes",
        "coterie delete --prefix u/",
        "coterie register delete --prefix u/ --yes -o json",
        "coterie scan && coterie register scan",
    ] {
        session.run(line).await;
    }
    session.is("delete-prefix");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_yes_deletes_and_what_is_written_before_it_survives() {
    if Command::new("script").arg("--version").output().is_err() {
        eprintln!("NOT TESTED: `script` is not installed");
        return;
    }
    let (_cluster, session) = start(1).await;
    for (family, old, counted) in [("", "u/1", 4), ("register", "u/visits", 2)] {
        // It types the answer on a terminal once the question is there.
        let answer = async |meanwhile: &str, answer: &str| {
            let line = format!(
                "rm -f shown; (until grep -qs y/N shown; do sleep 0.05; done; \
                 {{ {meanwhile}; }} >&2; echo {answer}) | \
                 SHELL=/bin/sh script -qefc 'coterie {family} delete --prefix u/' shown"
            );
            session.unrecorded(&line).await
        };
        let scan = format!("coterie {family} scan u/ | LC_ALL=C sort");
        assert_says(&answer("true", "").await.exits(1).out, &["nothing was deleted"]);
        assert_eq!(session.unrecorded(&scan).await.out.lines().count(), counted);

        let writes = format!("coterie {family} set {old} later; coterie {family} set u/z later");
        let deleted = if family.is_empty() { "deleted the counted values" } else { "deleted 1 of" };
        let said = answer(&writes, "y").await.exits(0);
        assert_says(&said.out, &["the prefix still matches 2", deleted]);
        // The delete had not seen the later value of the key, and yields to it.
        assert_eq!(session.unrecorded(&scan).await.out, format!("{old}\tlater\nu/z\tlater\n"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_scan_deletes_nothing() {
    let (mut cluster, session) = start(3).await;
    session.until("coterie import records.ndjson --consistency all").await;
    cluster.kill_at_once(&[1, 2]);
    let said = session.unrecorded("coterie delete --prefix u/ --yes --timeout 1s").await.exits(4);
    assert_says(&said.err, &["nothing was deleted"]);
    session.until("test $(coterie scan u/ --consistency one | wc -l) = 4").await;
}
