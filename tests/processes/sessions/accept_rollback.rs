//! Consent where none is needed. `witnesses` tests the other cases.

use super::session::Session;
use crate::cluster::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_healthy_cluster_has_nothing_to_accept() {
    let cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    session.run("coterie accept-rollback").await;
    session.run("coterie accept-rollback -o json").await;
    session.is("accept-rollback");
}
