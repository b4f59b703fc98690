//! Sessions at the command line, against a real cluster: what is said, and the exit code.
//!
//! 0 ok, 1 error, 2 usage, 3 not found, 4 unavailable or degraded, 5 timeout with unknown outcome.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::{Cluster, until_logged};
use crate::common::assert_says;
use crate::process::{Said, Signal, coterie};

fn json(said: &Said) -> Value {
    serde_json::from_str(&said.out).unwrap_or_else(|error| panic!("{error}: {}", said.out))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_writes_reads_deletes_and_says_what_is_not_there() {
    let mut cluster = Cluster::start(3).await;
    let all = cluster.addresses().join(",");
    let at = ["--addr", all.as_str()];
    let run = async |words: &[&str]| coterie(&[words, &at].concat()).await;

    let said = run(&["get", "greeting"]).await.exits(3);
    assert_says(&said.err, &["key `greeting` not found"]);
    assert_eq!(said.out, "");
    let said = run(&["set", "greeting", "hello, wörld"]).await.exits(0);
    assert_says(&said.out, &["OK ", "node-"]);
    let said = run(&["get", "greeting"]).await.exits(0);
    assert_eq!((said.out.as_str(), said.err.as_str()), ("hello, wörld", ""));
    let said = run(&["get", "greeting", "-o", "json", "--consistency", "all"]).await.exits(0);
    let read = json(&said);
    assert_eq!((&read["found"], &read["value"]), (&true.into(), &"hello, wörld".into()));
    let context = read["context"].as_str().unwrap().to_owned();

    run(&["set", "greeting", "with context", "--causal-context", &context]).await.exits(0);
    let said = run(&["set", "else", "v", "--causal-context", &context]).await.exits(1);
    assert_says(&said.err, &["cannot write `else`", "another key"]);
    run(&["get", "else"]).await.exits(3);
    run(&["get", "greeting", "--strict"]).await.exits(0);
    run(&["set", "short", "lived", "--ttl", "1ms"]).await.exits(0);
    run(&["get", "short"]).await.exits(3);
    run(&["delete", "greeting", "--context-from-get"]).await.exits(0);
    run(&["get", "greeting"]).await.exits(3);
    run(&["delete", "greeting"]).await.exits(0);

    for wrong in [
        &["get"][..],
        &["get", ""],
        &["get", &"k".repeat(4097)],
        &["set", "k", "v", "--consistency", "most"],
        &["set", "k", "v", "--request-id", "7"],
        &["scan", "--contexts"],
        &["scan", "--limit", "0"],
        &["frobnicate"],
    ] {
        let said = run(wrong).await.exits(2);
        assert!(!said.err.is_empty(), "{wrong:?} is refused without a word");
    }
    let said = coterie(&["get", "k", "--addr", "nowhere"]).await.exits(2);
    assert_says(&said.err, &["nowhere", "HOST:PORT"]);
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_codes_tell_a_whole_cluster_from_a_degraded_a_silent_and_an_absent_one() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.address(0);
    let all = cluster.addresses().join(",");
    let run = async |words: &[&str]| coterie(&[words, &["--addr", &first]].concat()).await;
    run(&["set", "key", "value"]).await.exits(0);
    run(&["status", "--exit-when-healthy"]).await.exits(0);
    let said = coterie(&["status", "--addr", &all]).await.exits(0);
    assert_says(
        &said.out,
        &["Can the cluster tolerate a node failure?", "node-0", "node-1", "node-2"],
    );
    let said = coterie(&["members", "--addr", &all, "-o", "json"]).await.exits(0);
    assert_eq!(json(&said).as_array().unwrap().len(), 3);

    // One down: degraded, but everything works.
    cluster.kill(2);
    run(&["set", "key", "with one down"]).await.exits(0);
    let said = run(&["get", "key"]).await.exits(0);
    assert_eq!(said.out, "with one down");
    let to_all = ["set", "key", "v", "--consistency", "all", "--timeout", "3s"];
    assert_says(&run(&to_all).await.exits(4).err, &["cannot write `key`", "node-2"]);
    let said = run(&[&to_all[..], &["--sloppy"]].concat()).await.exits(5);
    assert_says(&said.err, &["the outcome is unknown", "--request-id", "node-2"]);
    run(&["get", "key", "--consistency", "all", "--timeout", "3s"]).await.exits(4);
    // A walk that gets nowhere ends.
    for words in [&["scan", "--keys"][..], &["scan", "--keys", "--pinned"]] {
        let began = Instant::now();
        let limited = [words, &["--consistency", "all", "--timeout", "2s"]].concat();
        run(&limited).await.exits(4);
        assert!(began.elapsed() < Duration::from_secs(20), "{words:?}: {:?}", began.elapsed());
    }
    let said = run(&["status"]).await.exits(4);
    assert_says(&said.out, &["node-2", "DOWN"]);

    // One silent besides: no majority.
    cluster.signal(1, Signal::STOP);
    let said = run(&["set", "key", "unknown", "--sloppy", "--timeout", "3s"]).await.exits(5);
    assert_says(&said.err, &["the outcome is unknown", "--request-id"]);
    run(&["get", "key", "--timeout", "3s"]).await.exits(4);
    run(&["get", "key", "--consistency", "one"]).await.exits(0);
    cluster.signal(1, Signal::CONT);

    // None.
    cluster.kill_at_once(&[0, 1]);
    let said = run(&["get", "key"]).await.exits(4);
    assert_says(&said.err, &["cannot read `key`", &first]);
    let said = run(&["set", "key", "value"]).await.exits(4);
    assert_says(&said.err, &["cannot write `key`"]);
    let said = run(&["status"]).await.exits(4);
    assert_says(&said.err, &["no node responded", &first]);
    run(&["export", "--timeout", "1s"]).await.exits(4);

    cluster.start_nodes(0..3).await;
    run(&["set", "key", "back"]).await.exits(0);
    cluster.wait_without_hints().await;
    run(&["status", "--exit-when-healthy"]).await.exits(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_led_to_a_wrong_port_says_so_and_ends() {
    let mut cluster = Cluster::start(1).await;
    let place = cluster.place(0).clone();
    for port in [place.internal, place.admin] {
        let at = ["--timeout", "3s", "--addr", &port.to_string()];
        let said = coterie(&[&["get", "key"][..], &at].concat()).await.exits(4);
        assert_says(&said.err, &["cannot read `key`", at[3], "client port"]);
        // The outcome is known, because the client reads the node's clock before it sends a write.
        let said = coterie(&[&["set", "key", "v"][..], &at].concat()).await.exits(4);
        assert_says(&said.err, &["cannot write `key`", at[3], "client port"]);
        let said = coterie(&["status", "--addr", at[3]]).await.exits(4);
        assert_says(&said.err, &["no node responded", "client port"]);
    }
    coterie(&["get", "key", "--addr", &place.client.to_string()]).await.exits(3);
    // The node says whom it has turned away.
    until_logged(&place, &["a client was probably given the internal port"]).await;
    cluster.assert_running();
}
