//! Recovery from a lost majority: `export --allow-partial` and `salvage`.

use super::session::Session;
use crate::cluster::{Cluster, FULL_SIZE};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_of_three_nodes_is_exported_and_salvaged() {
    let mut cluster = Cluster::start_with(3, FULL_SIZE).await;
    let mut session = Session::of(&cluster);
    session.only(&cluster, 0);
    session.run("coterie set greeting hello --consistency all > /dev/null").await;
    session.run("coterie export all.ndjson --allow-partial").await;
    cluster.kill_at_once(&[1, 2]);
    session.note("node-1 and node-2 are gone");
    session.run("coterie export --allow-partial").await;
    session.run("coterie salvage node-0 --to rescue").await;
    cluster.kill_at_once(&[0]);
    session.note("node-0 is stopped");
    for line in [
        "coterie export all.ndjson --allow-partial --overwrite",
        "coterie salvage node-0 --to rescue",
        "coterie salvage node-0 --to node-0/rescue --accept-loss",
        "coterie salvage node-0 --to rescue --accept-loss",
        "coterie backup --verify rescue",
        "coterie restore rescue",
        "coterie salvage node-0 node-1 --to complete -o json",
        "coterie salvage . --to other -o json",
    ] {
        session.run(line).await;
    }
    let filters = [
        (r"(?m)^2> +(checking|salvage|verify): \d.*\n", ""),
        (r"\d{4}-\d\d-\d\dT[\d:]+Z", "[date]"),
        (r#""stored_bytes": \d+"#, r#""stored_bytes": [n]"#),
    ];
    session.filtered_is("recovery", &filters);
}
