//! `coterie status`, from the reports of a cluster to the output of the CLI.

use std::sync::Arc;

use coterie::proto::{
    Change, ClusterView, DiskUsage, HealingProgress, MemberStatus, MembershipState, NodeReport,
    NodeView, QuarantinedDirectory, RemovedMember, Repair, ReplicaState, ReturnedData,
    StatusResponse,
};
use coterie_base::{Boot, NodeId, NodeName};
use coterie_protocol::ring::{Member, Placement, View};
use serde_json::Value;

use crate::common::assert_says;
use crate::fake::{CLUSTER, Fake, Server};

const TIB: u64 = 1 << 40;
const DEAD: u32 = 1;
const FULL: u32 = 2;

fn name(at: u32) -> NodeName {
    NodeName::new(&format!("node-{at}")).unwrap()
}

fn id(at: u32) -> NodeId {
    NodeId(u128::from(at) + 1)
}

/// Every node keeps a quarantined directory, and healing has removed a former member.
fn report(at: u32, members: &[MemberStatus]) -> NodeReport {
    let size = members.len().try_into().unwrap();
    let path = format!("/var/lib/coterie/forgotten-{at}");
    let quarantined = vec![QuarantinedDirectory { path, bytes: TIB, is_deletable: false }];
    let removed = vec![RemovedMember { name: "former".to_owned(), ago_ms: 60_000 }];
    let (data, free) = (TIB + u64::from(at), if at == FULL { 0 } else { 3 * TIB });
    NodeReport {
        status: Some(StatusResponse {
            name: name(at).to_string(),
            node_id: id(at).to_string(),
            ready: true,
            placement_number: 1,
            members: members.to_vec(),
            repair: Some(Repair { partitions: 1, ..Repair::default() }),
            ..StatusResponse::default()
        }),
        disk: Some(DiskUsage { used: data, data, free, min_free: 1 << 30, ..DiskUsage::default() }),
        replica: Some(ReplicaState {
            is_confirmed: true,
            is_disk_full: at == FULL,
            ..ReplicaState::default()
        }),
        membership: Some(MembershipState {
            voters: size,
            baseline: size,
            has_majority: true,
            ..MembershipState::default()
        }),
        healing: Some(HealingProgress { removed, ..HealingProgress::default() }),
        returned: Some(ReturnedData { quarantined, ..ReturnedData::default() }),
        ..NodeReport::default()
    }
}

/// A node of a cluster in which one member is dead and another is full.
async fn serve(size: u32) -> Server {
    let listed = |at| MemberStatus {
        name: name(at).to_string(),
        node_id: id(at).to_string(),
        state: if at == DEAD { "down" } else { "alive" }.to_owned(),
        reachable: at != DEAD,
        home: true,
        ..MemberStatus::default()
    };
    let members: Vec<MemberStatus> = (0..size).map(listed).collect();
    let node = |at| NodeView {
        member: Some(listed(at)),
        report: (at != DEAD).then(|| report(at, &members)),
        ..NodeView::default()
    };
    let member = |at| Member { name: name(at), zone: String::new(), weight: 100 };
    let placement = Arc::new(Placement::bootstrap((0..size).map(member).collect(), 3, 512));
    let change = Some(Change { live: vec![placement.tag.to_string()], ..Change::default() });
    let status = report(0, &members).status.map(|own| StatusResponse { change, ..own });
    let nodes = (0..size).map(node).collect();
    let ids = (0..size).map(|at| (name(at), id(at))).collect();
    let fake = Fake::default();
    fake.state().ring = Some(Arc::new(View::new(id(0), name(0), Boot(1), CLUSTER, placement, ids)));
    fake.state().status.clone_from(&status);
    fake.state().cluster_view = Some(ClusterView { status, nodes, ..ClusterView::default() });
    fake.serve().await
}

/// The output of `coterie status`, which must find the cluster unhealthy.
async fn status(server: &Server, flags: &[&str]) -> String {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_coterie"));
    command.args(["status", "--addr", &server.address]).args(flags);
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    assert_eq!(output.status.code(), Some(4), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn the_status_of_300_members_has_every_disk_and_all_advice() {
    let server = serve(300).await;
    let json: Value = serde_json::from_str(&status(&server, &["-o", "json"]).await).unwrap();
    let text = status(&server, &["--all"]).await;
    assert!(json["under_replicated_partitions"].as_u64() > Some(0), "{}", json["summary"]);
    let members = json["members"].as_array().unwrap();
    for at in (0..300).filter(|&at| at != DEAD) {
        let name = name(at).to_string();
        let member = members.iter().find(|it| it["name"] == name).unwrap();
        assert_eq!(member["disk"]["data_bytes"], TIB + u64::from(at));
        assert_eq!(json["returned"][&name]["quarantined"][0][1], TIB);
        let row = text.lines().find(|it| it.starts_with(&format!(" {name} "))).unwrap();
        assert!(row.contains("1.00 TiB"), "{row}");
    }
    assert_eq!(text.matches("has quarantined data in").count(), 299);
    let advice = json["advice"].as_array().unwrap();
    let problems: Vec<&Value> = advice.iter().map(|it| &it["problem"]).collect();
    assert_eq!(problems, ["down", "disk_space", "healed"]);
    for way in advice.iter().flat_map(|it| it["ways_out"].as_array().unwrap()) {
        assert_says(&text, &[way["text"].as_str().unwrap()]);
    }
}

#[tokio::test]
async fn with_a_node_down_the_status_fits_100_columns_and_starts_with_its_verdict() {
    let server = serve(4).await;
    let text = status(&server, &[]).await;
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    assert_says(&text, &["node-1: down in gossip; node-0 cannot reach it"]);
    let json: Value = serde_json::from_str(&status(&server, &["-o", "json"]).await).unwrap();
    assert_eq!(json["verdict"], "unavailable");
    assert_eq!(json["summary"], "UNAVAILABLE: down: node-1; warnings on node-2");
    assert!(text.starts_with("UNAVAILABLE: "), "{text}");
}
