//! `set` and `delete` when only a sloppy quorum is available.

use serde_json::Value;

use super::session::Session;
use crate::cluster::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sloppy_write_without_a_majority_of_replicas_succeeds_with_a_warning() {
    let mut cluster = Cluster::start(5).await;
    let mut session = Session::of(&cluster);
    let located = session.unrecorded("coterie locate key -o json").await;
    let located: Value = serde_json::from_str(&located.out).unwrap();
    let replicas = [0, 1, 2].map(|at| {
        let name = located["homes"][at]["name"].as_str().unwrap();
        name.trim_start_matches("node-").parse::<usize>().unwrap()
    });
    session.only(&cluster, replicas[0]);
    let healthy = session.unrecorded("coterie set key first --pinned").await;
    assert_eq!((healthy.code, healthy.err.as_str()), (Some(0), ""));

    cluster.kill_at_once(&replicas[1..]);
    session.until("test $(coterie members | grep -c ' NO ') = 2").await;
    for line in [
        "coterie set key second --sloppy --pinned -o json",
        "coterie delete key --sloppy --pinned -o json",
    ] {
        let said = session.unrecorded(line).await;
        assert_eq!(said.code, Some(0), "{}", said.err);
        assert!(said.err.starts_with("warning: this write is unchecked"), "{}", said.err);
        assert_eq!(serde_json::from_str::<Value>(&said.out).unwrap()["unchecked"], true);
    }
}
