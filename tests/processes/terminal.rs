//! What commands print on a real terminal, which `script` from util-linux provides.

use std::process::Command;

use crate::cluster::Cluster;
use crate::common::assert_says;
use crate::process::{PROGRAM, coterie, run};

const CONTROLS: &str = "\x1b]0;title\x07\x7f\u{9b}\u{202e}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_characters_are_escaped_on_a_terminal_and_unchanged_in_a_pipe() {
    if Command::new("script").arg("--version").output().is_err() {
        eprintln!("NOT TESTED: `script` is not installed");
        return;
    }
    let cluster = Cluster::start(1).await;
    let address = cluster.addresses().join(",");
    let piped = async |words: &[&str]| coterie(&[words, &["--addr", &address]].concat()).await;
    piped(&["set", CONTROLS, CONTROLS]).await.exits(0);
    assert_eq!(piped(&["get", CONTROLS]).await.out, CONTROLS);
    assert_eq!(piped(&["scan"]).await.out, format!("{CONTROLS}\t{CONTROLS}\n"));

    for (words, code) in [
        ("get \"$KEY\"", 0),
        ("get \"$KEY\" -o json", 0),
        ("get \"$KEY\" --all-siblings", 0),
        ("get \"missing$KEY\"", 3),
        ("get surplus \"$KEY\"", 2),
        ("scan", 0),
        ("scan -o json", 0),
        ("explain \"$KEY\" -o json", 0),
    ] {
        let mut script = Command::new("script");
        script.args(["-qec", &format!("\"$PROGRAM\" {words} --addr {address}"), "/dev/null"]);
        script.env("SHELL", "/bin/sh").env("PROGRAM", PROGRAM).env("KEY", CONTROLS);
        let shown = run(script, |script| script).await.exits(code).out;
        assert_says(&shown, &[r"\u001b]0;title\u0007\u007f\u009b\u202e"]);
        assert!(!shown.contains(['\x07', '\x7f', '\u{9b}', '\u{202e}']), "{words}: {shown:?}");
    }
}
