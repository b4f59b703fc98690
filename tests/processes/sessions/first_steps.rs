//! What a new user tries first.

use super::session::{Session, free_port};
use crate::cluster::directory;
use crate::turn;

/// A shell line that runs `local` until every node has joined the cluster, and then stops it.
fn local(nodes: u16, port: u16) -> String {
    format!(
        "coterie local --nodes {nodes} --port {port} > said 2>&1 & \
         until grep -qs '^ready after' said && test -e coterie-data/node-{last}/CLUSTER; do \
         kill -0 $! || {{ cat said >&2; exit 1; }}; sleep 0.1; done; kill -TERM $!; wait $! && rm said",
        last = nodes - 1,
    )
}

#[tokio::test]
async fn bare_serve_points_to_local_and_dev() {
    let directory = directory();
    let session = Session::new(directory.path(), String::new());
    let bare = session.unrecorded("coterie serve").await;
    assert_eq!(bare.code, Some(2));
    assert!(bare.err.contains("coterie local") && bare.err.contains("serve --dev"), "{}", bare.err);
    let configured = session.unrecorded("coterie serve --config absent.toml").await;
    assert_eq!(configured.code, Some(2));
    assert!(!configured.err.contains("--dev"), "{}", configured.err);
}

#[tokio::test]
async fn a_dev_node_serves_put_get_and_del_and_keeps_its_data() {
    let _turn = turn::shared().await;
    let (directory, port) = (directory(), free_port());
    let session = Session::new(directory.path(), format!("127.0.0.1:{port}"));
    let with_node = |commands: &str| {
        format!(
            "coterie serve --dev --set listen.client=127.0.0.1:{port} \
             --set listen.internal=127.0.0.1:{} --set listen.admin=127.0.0.1:{} > log 2>&1 & \
             coterie status --exit-when-healthy --timeout 30s > /dev/null 2>&1 && {commands}; \
             code=$?; kill -TERM $!; wait $!; exit $code",
            port + 1,
            port + 2,
        )
    };
    let first = session.unrecorded(&with_node("coterie put greeting hello")).await;
    assert_eq!((first.code, first.err.as_str()), (Some(0), ""));
    assert!(directory.path().join("coterie-dev-data").is_dir());
    let commands = "coterie get greeting && coterie del greeting >&2 && coterie get greeting";
    let second = session.unrecorded(&with_node(commands)).await;
    assert_eq!((second.code, second.out.as_str()), (Some(3), "hello"), "{}", second.err);
}

#[tokio::test]
async fn the_environment_and_flags_override_dev_settings() {
    let (directory, port) = (directory(), free_port());
    let session = Session::new(directory.path(), String::new());
    let line = format!(
        "COTERIE__NODE__DATA=elsewhere coterie serve --dev --check -o json --set cluster.name=mine \
         --set listen.client=127.0.0.1:{port} --set listen.internal=127.0.0.1:{} \
         --set listen.admin=127.0.0.1:{}",
        port + 1,
        port + 2,
    );
    let said = session.unrecorded(&line).await;
    let found: serde_json::Value = serde_json::from_str(&said.out).expect(&said.err);
    assert_eq!((&found["data"], &found["cluster"]), (&"elsewhere".into(), &"mine".into()));
    assert_eq!(found["replicas"], 1);
}

#[tokio::test]
async fn rm_suggests_delete_and_not_remove() {
    let directory = directory();
    let said =
        Session::new(directory.path(), String::new()).unrecorded("coterie rm greeting").await;
    assert_eq!(said.code, Some(2));
    assert!(said.err.contains("'delete'") && !said.err.contains("remove"), "{}", said.err);
}

#[tokio::test]
async fn local_refuses_a_size_that_does_not_fit_its_directory() {
    let _turn = turn::shared().await;
    for (made, asked) in [(1, 3), (3, 1)] {
        let (directory, port) = (directory(), free_port());
        let session = Session::new(directory.path(), String::new());
        let said = session.unrecorded(&local(made, port)).await;
        assert_eq!(said.code, Some(0), "{}", said.err);
        let config = || std::fs::read(directory.path().join("coterie-data/node-0.toml")).unwrap();
        let before = config();

        let said =
            session.unrecorded(&format!("coterie local --nodes {asked} --port {port}")).await;
        assert_eq!(said.code, Some(1));
        assert!(said.err.contains(&format!("Use --nodes {made},")), "{}", said.err);
        assert_eq!(config(), before);
    }
}

#[tokio::test]
async fn a_copy_of_the_binary_runs_the_demo_from_any_directory() {
    let _turn = turn::shared().await;
    let (directory, port) = (directory(), free_port());
    let session = Session::new(directory.path(), String::new());
    let line = format!(
        "mkdir bin empty && cp \"$(command -v coterie)\" bin && cd empty && PATH=../bin \
         coterie demo --nodes 3 --seconds 5 --records 200 --port {port} -o json"
    );
    let said = session.unrecorded(&line).await;
    assert_eq!(said.code, Some(0), "{}\n{}", said.out, said.err);
    let report: serde_json::Value = serde_json::from_str(&said.out).unwrap();
    assert_eq!(report["verdict"], "nothing lost");
    let [offered, peak] = ["offered_per_second", "peak_per_second"].map(|it| report[it].as_f64());
    let (offered, peak) = (offered.unwrap(), peak.unwrap());
    assert!(offered <= (peak / 4.0).max(100.0), "{report}");
    // At the edges of a phase, each of the 32 writers may exceed its share by two requests.
    let before = |field: &str| report["phases"][0][field].as_f64().unwrap();
    assert!(before("requests_per_second") <= offered + 64.0 / before("seconds"), "{report}");
    assert!(report["outage"]["hints_replayed"].as_u64() > Some(0), "{report}");
    for count in ["acknowledged", "retried", "reads"] {
        assert!(report["plain_writes"][count].as_u64() > Some(0), "{count}: {report}");
    }
    assert_eq!(std::fs::read_dir(directory.path().join("empty")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_local_cluster_in_three_zones_can_lose_one() {
    let _turn = turn::shared().await;
    let (directory, port) = (directory(), free_port());
    let session = Session::new(directory.path(), format!("127.0.0.1:{port}"));
    let line = format!(
        "coterie local --zones 3 --port {port} > log 2>&1 & \
         coterie status --exit-when-healthy; coterie can-restart --zone b; \
         coterie can-restart --zone d 2>&1; kill -TERM $!; wait $!; \
         coterie local --zones 2 --port {port} 2>&1"
    );
    let said = session.unrecorded(&line).await;
    for part in [
        "zone failure? Yes",
        "two zones? Yes",
        "yes: without zone b",
        "are a, b, c",
        "with 3 zones",
    ] {
        assert!(said.out.contains(part), "{part}: {}\n{}", said.out, said.err);
    }
}
