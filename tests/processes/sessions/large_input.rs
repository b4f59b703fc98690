//! Input that is longer than a value may be.

use super::session::Session;
use crate::cluster::Cluster;
use crate::common::assert_says;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_input_is_refused_and_a_value_at_the_limit_is_stored() {
    let mut cluster = Cluster::start(1).await;
    let session = Session::of(&cluster);
    session.until("coterie register set k old").await;
    for (write, read) in [
        ("| coterie set k -", "get"),
        ("| coterie register set k -", "register get"),
        ("> value; coterie register update k -- cat value", "register get"),
    ] {
        session.unrecorded(&format!("head -c 1048576 /dev/zero {write}")).await.exits(0);
        let said = session.unrecorded(&format!("head -c 1048577 /dev/zero {write}")).await;
        assert_says(&said.exits(1).err, &["a value is limited to"]);
        let stored = session.unrecorded(&format!("coterie {read} k | wc -c")).await;
        assert_eq!(stored.out.trim(), "1048576");
    }
    for line in [
        "yes | coterie set k -",
        "yes | coterie register set k -",
        "coterie register update k -- yes",
        "yes | coterie apply -",
    ] {
        assert_says(&session.unrecorded(line).await.exits(1).err, &["is limited to"]);
    }
    cluster.assert_running();
}
