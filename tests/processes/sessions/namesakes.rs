//! Commands that are given the name of another kind of data.

use anyhow::ensure;

use super::session::Session;
use crate::cluster::Cluster;
use crate::common::{PATIENCE, eventually};
use crate::process::Signal;

const HOW: &str = "run: ";

async fn start(nodes: u16) -> (Cluster, Session) {
    let cluster = Cluster::start(nodes).await;
    let mut session = Session::of(&cluster);
    session.only(&cluster, 0);
    session.until("coterie register query probe --count").await;
    (cluster, session)
}

/// The only command that `line` suggests. A look-up gives up on a busy machine, so it is repeated.
async fn suggestion(session: &Session, line: &str, code: i32) -> String {
    eventually(PATIENCE, async || {
        let said = session.unrecorded(line).await;
        ensure!(said.code == Some(code) && said.err.matches(HOW).count() == 1, "{line}: {said:?}");
        let (_, rest) = said.err.split_once(HOW).unwrap();
        Ok(rest.lines().next().unwrap().to_owned())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_suggested_command_reads_or_deletes_what_has_the_name() {
    let (mut cluster, session) = start(1).await;
    let name = r#"-- "$(printf '\055it\047s $(a) \033 b')""#;
    // Each writes one kind of data, and names the commands that cannot see it.
    let kinds: [(&str, &[&str], &[&str]); 6] = [
        ("set", &["register get", "query", "register query"], &["register delete"]),
        ("set --sort s", &["get", "register query"], &["delete", "register delete"]),
        ("set --sort s", &["register get --sort s"], &["register delete --sort s"]),
        ("register set", &["get", "query", "scan"], &["delete", "delete-range --all"]),
        ("register set --sort s", &["get", "query", "register get"], &["delete"]),
        ("register set --sort s", &["get --sort s"], &["delete --sort s"]),
    ];
    for (write, reads, deletes) in kinds {
        session.unrecorded(&format!("coterie {write} {name} VALUE")).await.exits(0);
        let mut readers = Vec::new();
        for read in reads {
            let reader = suggestion(&session, &format!("coterie {read} {name}"), 3).await;
            assert!(session.unrecorded(&reader).await.exits(0).out.contains("VALUE"), "{reader}");
            readers.push(reader);
        }
        let mut deleter = String::new();
        for delete in deletes {
            deleter = suggestion(&session, &format!("coterie {delete} {name}"), 0).await;
        }
        if deleter.contains("--prefix") {
            deleter.push_str(" --yes");
        }
        session.unrecorded(&deleter).await.exits(0);
        for reader in readers {
            let said = session.unrecorded(&reader).await.exits(3);
            assert!(!said.err.contains(HOW), "{reader}: {}", said.err);
        }
    }
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_that_succeeds_also_names_what_stays() {
    let (_cluster, session) = start(1).await;
    session.until("coterie set n 1").await;
    for line in [
        "coterie register set n 1 && coterie register delete n",
        "coterie set n --sort s 1 && coterie delete-range n --all",
    ] {
        let command = suggestion(&session, line, 0).await;
        assert!(command.starts_with("coterie delete n"), "{command}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_look_up_does_without_a_majority() {
    let (mut cluster, session) = start(3).await;
    session.until("coterie set cart/7 --sort milk 2 --consistency all").await;
    cluster.signal(1, Signal::STOP);
    cluster.kill_at_once(&[2]);
    let get = suggestion(&session, "coterie get cart/7 --consistency one --pinned", 3).await;
    assert_eq!(get, "coterie query cart/7 --pinned");
    eventually(PATIENCE, async || {
        let said = session.unrecorded("coterie delete other --consistency one --pinned").await;
        ensure!(said.code == Some(0) && said.err.contains("could not check"), "{said:?}");
        Ok(())
    })
    .await;
    cluster.signal(1, Signal::CONT);
}
