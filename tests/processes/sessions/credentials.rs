//! Commands against a secured cluster.

use std::time::Duration;

use coterie_cli::harness::cluster::{Cluster, Durability, Plan};

use super::session::{Session, free_port};
use crate::cluster::{address, directory};
use crate::process::PROGRAM;
use crate::turn;

const CA: &str = "--ca-file security/ca.crt";
const ADMIN: &str = "--ca-file security/ca.crt --token-file security/clients/admin.token";

const FILTERS: &[(&str, &str)] = &[
    (r"127\.0\.0\.1:\d+", "[host]:[port]"),
    (r"--port \d+", "--port [port]"),
    (r" -p \d+", " -p [port]"),
    (r"valid for .*, not", "valid for [names], not"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_take_credentials_and_name_what_is_wrong_with_them() {
    let (_turn, directory) = (turn::shared().await, directory());
    let mut plan = Plan::new(1, directory.path().to_owned(), 7400, Durability::Buffered).unwrap();
    (plan.first, plan.program, plan.secure) = (address(1), PROGRAM.into(), true);
    let mut cluster = Cluster::new(plan).unwrap();
    let mut session = Session::new(directory.path(), cluster.address(0));
    let contexts = format!(
        "[contexts.app]\naddr = [\"{0}\"]\nca_file = \"security/ca.crt\"\n\
         cert_file = \"security/clients/app.crt\"\nkey_file = \"security/clients/app.key\"\n\
         [contexts.old]\naddr = [\"{0}\"]\nca_file = \"security/ca.crt\"\ntoken = \"hunter2\"\n",
        cluster.address(0)
    );
    std::fs::write(directory.path().join("client.toml"), contexts).unwrap();
    let users = "coterie security add-client app --dir security --role read:app/ && \
                 coterie security init --dir foreign";
    session.unrecorded(users).await.exits(0);
    cluster.spawn(0).unwrap();
    cluster.wait_ready(Duration::from_secs(60)).await.unwrap();

    let host = cluster.place(0).client.ip();
    for line in [
        format!("coterie set app/greeting hello {ADMIN}").as_str(),
        "COTERIE_CLIENT_CONFIG=client.toml coterie get app/greeting --context app",
        "COTERIE_CLIENT_CONFIG=client.toml coterie set app/greeting hi --context app",
        "COTERIE_CLIENT_CONFIG=client.toml coterie status --exit-when-healthy --context old",
        "COTERIE_CLIENT_CONFIG=client.toml coterie config contexts",
        "COTERIE_CLIENT_CONFIG=client.toml coterie config contexts -o json | grep -e _file -e token",
        "COTERIE_TOKEN=hunter2 coterie get --help | grep hunter2",
        "coterie set key value",
        &format!("coterie set key value {CA}"),
        "coterie set key value --ca-file foreign/ca.crt",
        &format!("coterie set key value {ADMIN} --server-name other.example"),
        &format!("coterie set key value {ADMIN} --addr {host}:7401"),
        &format!("coterie set key value {CA} --token-file absent.token"),
        "coterie probe",
        "COTERIE_TOKEN_FILE=absent.token coterie probe",
        &format!("coterie probe --addr {host}:7409"),
    ] {
        session.run(line).await;
    }
    let commands = "status; members; ring; hints; locate k; explain app/greeting; scan; repair; \
                    export all.ndjson; import all.ndjson; backup copy; \
                    restore copy --overwrite; bench --workload get --keys 10 --duration 1s";
    for command in commands.split("; ") {
        session.unrecorded(&format!("coterie {command} {ADMIN}")).await.exits(0);
    }
    session.filtered_is("credentials", FILTERS);
}

#[tokio::test]
async fn a_secured_local_cluster_prints_how_to_connect() {
    let (_turn, directory) = (turn::shared().await, directory());
    let mut session = Session::new(directory.path(), String::new());
    let line = format!(
        "coterie local --secure --nodes 1 --port {} > said 2>&1 & \
         until grep -qs Ctrl-C said; do kill -0 $! || break; sleep 0.1; done; \
         eval \"$(grep '^  export' said)\"; coterie set greeting hello; \
         kill -TERM $!; wait $!; cat said",
        free_port()
    );
    session.run(&line).await;
    session.filtered_is("local-secure", FILTERS);
}
