//! `register`.

use std::time::Duration;

use super::session::Session;
use crate::cluster::Cluster;
use crate::common::wait_until;

const FILTERS: &[(&str, &str)] = &[
    (r#""expires_ms":\d+"#, r#""expires_ms":[ms]"#),
    (r"\b\d{10,}\b", "[version]"),
    (r"\(os error \d+\)", "(os error)"),
];

async fn start() -> (Cluster, Session) {
    let cluster = Cluster::start(1).await;
    let (registers, limit) = (cluster.client_of(0).registers(), Duration::from_secs(60));
    wait_until(limit, "no registers", async || registers.get("k").await.is_ok()).await;
    let session = Session::of(&cluster);
    (cluster, session)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registers_are_written_under_conditions() {
    let (mut cluster, mut session) = start().await;
    for line in [
        "get job",
        "set job first --if-absent",
        "set job second --if-absent",
        "set job second --if-version 1 -o json",
        "set job second --if-value first --ttl 1h -o json",
        "set job third --keep-ttl --if-version $(coterie register get job -o json | cut -d'\"' -f4 | grep '^[0-9]')",
        "get job",
        "get job -o json",
        "expire job --never -o json",
        "expire job 1h --if-value first",
        "expire job 1h",
        "expire absent 1h",
        "increment count",
        "increment count -43 --ttl 1h -o json",
        "increment count --if-absent",
        "increment job",
        "increment job -o json",
        "watch job --after 0",
        "watch job --wait 50ms",
        "watch absent --after 1 -o json",
        "update job -- tr a-z A-Z",
        "update job -- false",
        "update job -o json -- ./missing",
        "update new --ttl 1h -o json -- sh -c 'printf \"\\377$COTERIE_REGISTER_VERSION\"'",
        "update new --delete-if-empty -- true",
        "scan",
        "scan --keys --limit 1",
        "scan job -o json",
        "scan absent",
        "delete job --if-value third",
        "delete job --if-present -o json",
        "delete job",
        "set job value --if-absent --if-present",
    ] {
        session.run(&format!("coterie register {line}")).await;
    }
    session.run("coterie get count").await;
    cluster.kill(0);
    session.note("the node is killed");
    for line in ["get k", "set k v", "delete k", "expire k 1h", "watch k", "scan"] {
        for output in ["", " -o json"] {
            session.run(&format!("coterie register {line} --timeout 400ms{output}")).await;
        }
    }
    session.filtered_is("registers", FILTERS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_runs_only_while_its_lock_is_held() {
    let (_cluster, mut session) = start().await;
    // A `sleep` that survives keeps standard output open, and so fails the session.
    for line in [
        "coterie register lock job -- printenv COTERIE_FENCING_TOKEN",
        "coterie register lock job -- sh -c 'exit 42'",
        "coterie register lock job -- ./missing",
        "coterie register lock job --foreground -- coterie register lock job --wait 0s -- echo twice",
        "coterie register lock job -- coterie register delete job",
        "coterie register lock job --ttl 3s -- sh -c 'trap \"\" TERM; coterie register delete job; sleep 100; echo late'",
        "coterie register lock job -- sh -c 'kill -TERM $PPID; exec sleep 100'",
        "coterie register get job",
        "(coterie register lock job -- sh -c 'kill -KILL $PPID; sleep 100; echo late'; echo $?) 2>/dev/null",
    ] {
        session.run(line).await;
    }
    session.filtered_is("register-locks", FILTERS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_descendant_of_a_locked_command_outlives_the_lock() {
    let (_cluster, session) = start().await;
    // The daemon has its own session and no parent, and ignores SIGTERM.
    let start = r#"(setsid sh -c "trap \"\" TERM; echo \$\$ >daemon; exec sleep 100" >/dev/null 2>&1 &)
        until test -s daemon && test -s holder; do sleep 0.05; done"#;
    for (number, (flags, event, code)) in [
        ("", "true", 0),
        ("--foreground", "true", 0),
        ("", "coterie register delete $JOB; sleep 100", 7),
        ("", "kill -TERM $(cat holder); sleep 100", 143),
        ("", "kill -KILL $PPID; sleep 100", 137),
    ]
    .into_iter()
    .enumerate()
    {
        let line = format!(
            "export JOB=job-{number}; rm -f daemon holder
            coterie register lock $JOB {flags} -- timeout 100 sh -c '{start}; {event}' &
            echo $! >holder; wait $!"
        );
        session.unrecorded(&line).await.exits(code);
        session.unrecorded("test ! -e /proc/$(cat daemon)").await.exits(0);
    }
    let line = format!(
        "rm -f daemon holder
        coterie register lock killed -- sh -c '{start}; kill -KILL $(cat holder); sleep 100' &
        echo $! >holder; wait $!"
    );
    session.unrecorded(&line).await.exits(137);
    session.until("test ! -e /proc/$(cat daemon)").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_leaves_alone_the_children_that_it_inherits() {
    let (_cluster, session) = start().await;
    let reader = "mkfifo pipe; (cat pipe; echo survived) &";
    let line = format!("{reader} exec coterie register lock job -- echo ran >pipe");
    assert_eq!(session.unrecorded(&line).await.exits(0).out, "ran\nsurvived\n");
}
