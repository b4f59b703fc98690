//! The healing policy: showing it and changing it.

use super::session::Session;
use crate::cluster::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_policy_is_shown_and_changed() {
    let cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    session.until("coterie heal | grep -q 'is on'").await;
    for line in [
        "coterie heal",
        "coterie heal --after 1s",
        "coterie heal --after 1h --off",
        "coterie heal --after 1h -o json",
        "coterie heal --hold 4h | grep -c 'A hold suspends it'",
        "coterie heal --resume",
        "coterie heal --off",
    ] {
        session.run(line).await;
    }
    session.is("heal");
}
