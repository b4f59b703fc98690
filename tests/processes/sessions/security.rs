//! The `security` commands, which need no cluster.

use super::session::Session;
use crate::cluster::directory;

#[tokio::test]
async fn security_files_are_created_rotated_and_revoked() {
    let directory = directory();
    let mut session = Session::new(directory.path(), String::new());
    for line in [
        "coterie security list",
        "coterie security list -o json",
        "coterie security init --host db.example.org:7400",
        "coterie security init --nodes 2 --host db.example.org",
        "coterie security init",
        "coterie security add-node node-2",
        "coterie security add-node node-2",
        "coterie security add-token app --role reed",
        "coterie security add-token app --role read:orders/ --role write:orders/",
        "coterie security add-client reports",
        "coterie security add-client reports --role read",
        "coterie security renew",
        "coterie security renew --node node-7",
        "coterie security revoke nobody",
        "coterie security revoke --client reports",
        "coterie security renew --client reports",
        "coterie security revoke --node node-2",
        "coterie serve --check --set node.name=node-2 --set security.dir=coterie-security \
         --set node.data=$PWD/data",
        "coterie serve --set node.name=node-7 --set security.dir=coterie-security \
         --set node.data=$PWD/data",
    ] {
        session.run(line).await;
    }
    for command in ["rotate-gossip-key", "rotate-ca", "rotate-token app"] {
        for step in ["use", "add", "use", "remove"] {
            session.run(&format!("coterie security {command} {step}")).await;
        }
    }
    session.run("coterie security list").await;
    session.run("coterie security list -o json | head -12").await;
    let varying = [(r"\d{4}-\d\d-\d\dT[\d:]+Z", "[date]"), (r"\b[0-9A-F]{32,40}\b", "[serial]")];
    session.filtered_is("security", &varying);
}
