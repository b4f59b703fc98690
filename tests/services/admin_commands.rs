//! Admin commands: what reaches the core, and how its refusals are told.

use std::time::Duration;

use coterie::client::{Client, Error, ErrorKind, Options};
use coterie::proto::{
    ApplyRequest, MemberStatus, PlanRequest, RemoveRequest, RingChange, StatusResponse,
};
use coterie_base::NodeName;
use coterie_health::from_core;
use coterie_protocol::control::{AdminCommand, Agreed, ChangeReport, GaveWay, Refusal, Waits};
use coterie_protocol::ring::{PlanRefused, Waiting};
use coterie_protocol::wire::PlacementTag;
use tonic::Code;

use crate::fake::{Fake, Server};
use crate::ports::{SPAWNING, until_spawned};

fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

const MADE: PlacementTag = PlacementTag { number: 2, hash: 0xab };

/// A node that has heard of node-4, which is no member, and agrees to everything.
fn willing() -> Fake {
    let node = Fake::default();
    let member = |weight| MemberStatus {
        name: "node-4".to_owned(),
        zone: "zone-node-0".to_owned(),
        weight,
        ..MemberStatus::default()
    };
    let mut state = node.state();
    state.command_ends = Some(Ok(Agreed { placement: Some(MADE) }));
    let members = vec![member(2)];
    state.status =
        Some(StatusResponse { name: "node-0".to_owned(), members, ..StatusResponse::default() });
    drop(state);
    node
}

/// The plan that node-4 joins, as it is applied.
async fn plan(client: &Client, server: &Server) -> ApplyRequest {
    let change = Some(RingChange { joins: vec!["node-4".to_owned()], ..RingChange::default() });
    let asked = PlanRequest { change: change.clone(), ..PlanRequest::default() };
    let plan = client.plan(&server.address, asked).await.unwrap();
    ApplyRequest { change, parent: plan.parent, tag: plan.tag }
}

#[tokio::test]
async fn a_plan_is_requested_on_the_version_that_it_was_made_on() {
    let node = willing();
    let (server, client) = node.serve_client().await;
    let asked = plan(&client, &server).await;
    let agreed = client.apply(&server.address, asked.clone()).await.unwrap();
    assert_eq!((agreed.name.as_str(), agreed.tag.as_str()), ("node-0", "2:00000000000000ab"));
    let command = node.state().admin_commands.remove(0);
    let AdminCommand::Apply { expected, change } = command else { panic!("{command:?}") };
    assert_eq!(format!("{}:{:016x}", expected.number, expected.hash), asked.parent);
    assert_eq!((change.joins[0].name.as_str(), change.joins[0].weight), ("node-4", 2));
}

#[tokio::test]
async fn a_plan_of_another_version_or_with_another_outcome_is_not_requested() {
    let node = willing();
    let (server, client) = node.serve_client().await;
    let asked = plan(&client, &server).await;
    let stale = ApplyRequest { parent: "1:00000000000000aa".to_owned(), ..asked.clone() };
    let refused = client.apply(&server.address, stale).await.unwrap_err();
    assert_eq!((refused.code(), refused.reason()), (Code::Aborted, "PLAN_STALE"));
    assert!(refused.message().contains("create a new plan"), "{refused}");
    // Meanwhile who joins has been started with another weight.
    node.state().status.as_mut().unwrap().members[0].weight = 3;
    let refused = client.apply(&server.address, asked.clone()).await.unwrap_err();
    assert_eq!((refused.code(), refused.reason()), (Code::Aborted, "PLAN_STALE"));
    assert!(refused.message().contains("the zone or weight of a joining node"), "{refused}");
    for wrong in ["", "1", "one:00", "1:xyz"] {
        let nonsense = ApplyRequest { parent: wrong.to_owned(), ..asked.clone() };
        let refused = client.apply(&server.address, nonsense).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{wrong}");
    }
    let nothing = ApplyRequest { change: None, tag: String::new(), ..asked };
    let refused = client.apply(&server.address, nothing).await.unwrap_err();
    assert_eq!((refused.code(), refused.reason()), (Code::FailedPrecondition, "PLAN_REFUSED"));
    assert!(node.state().admin_commands.is_empty());
}

#[tokio::test]
async fn a_removal_has_no_version_yet_and_says_what_it_accepts() {
    let node = willing();
    node.state().command_ends = Some(Ok(Agreed { placement: None }));
    let (server, client) = node.serve_client().await;
    let asked =
        RemoveRequest { name: "node-3".to_owned(), force: true, ..RemoveRequest::default() };
    let agreed = client.remove(&server.address, asked).await.unwrap();
    assert_eq!(agreed.tag, "");
    let want = AdminCommand::Remove { name: name("node-3"), force: true, accept_loss: false };
    assert_eq!(node.state().admin_commands, [want]);
    let refused = client.decommission(&server.address, "Not A Name").await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn every_refusal_is_told_with_a_code_a_name_and_what_to_do() {
    let node = willing();
    let (server, client) = node.serve_client().await;
    let gone = || name("node-3");
    let tag = |number| PlacementTag { number, hash: 1 };
    let under_way = Refusal::UnderWay { newest: 2, waits: "; start node-2".to_owned() };
    let earlier = vec![name("node-2")];
    for (refusal, code, reason, says) in [
        (Refusal::NotReady("x".into()), Code::Unavailable, "NOT_READY", "a member that is ready"),
        (Refusal::Busy, Code::Aborted, "ORDER_UNDER_WAY", "another admin command"),
        (under_way, Code::FailedPrecondition, "CHANGE_UNDER_WAY", "start node-2"),
        (
            Refusal::Stale { expected: tag(1), newest: tag(2) },
            Code::Aborted,
            "PLAN_STALE",
            "create a new plan",
        ),
        (Refusal::Absent(gone()), Code::FailedPrecondition, "NODE_ABSENT", "start it"),
        (
            Refusal::OldNodeId(gone()),
            Code::FailedPrecondition,
            "DISK_HAS_LEFT",
            "empty data directory",
        ),
        (
            Refusal::Plan(PlanRefused::MemberUnknown(gone())),
            Code::NotFound,
            "NO_SUCH_MEMBER",
            "`coterie ring` lists",
        ),
        (
            Refusal::Plan(PlanRefused::TooFew { wanted: 3, left: 2 }),
            Code::FailedPrecondition,
            "PLAN_REFUSED",
            "add nodes first",
        ),
        (
            Refusal::Unreachable(gone()),
            Code::FailedPrecondition,
            "MEMBER_UNREACHABLE",
            "advice of `coterie status`",
        ),
        (Refusal::NeedsForce(gone()), Code::InvalidArgument, "NEEDS_FORCE", "decommission node-3"),
        (Refusal::Lives(gone()), Code::FailedPrecondition, "MEMBER_LIVES", "or stop it"),
        (
            Refusal::NotRepaired { name: gone(), earlier },
            Code::FailedPrecondition,
            "REMOVAL_NOT_OVER",
            "--accept-loss",
        ),
        (
            Refusal::NoMajority { name: gone(), there: 1, members: 3 },
            Code::Unavailable,
            "NO_MAJORITY",
            "start more members",
        ),
    ] {
        node.state().command_ends = Some(Err(refusal));
        let told = client.decommission(&server.address, "node-3").await.unwrap_err();
        assert_eq!((told.code(), told.reason()), (code, reason), "{told}");
        assert!(told.message().contains(says) && told.outcome_is_known(), "{told}");
    }
}

/// A node that says that it did not hear in time, and one that says nothing.
#[tokio::test]
async fn a_command_without_an_answer_may_have_been_carried_out() {
    let node = willing();
    let server = node.serve().await;
    let options = Options { timeout: Duration::from_secs(2), ..Options::default() };
    let client = Client::connect([&server.address], options).unwrap();
    let unknown = |told: &Error| {
        assert_eq!((told.kind(), told.outcome_is_known()), (ErrorKind::Timeout, false), "{told}");
        assert!(told.to_string().contains("outcome unknown"), "{told}");
    };
    let said = Refusal::NoAnswer(" (node-1 hears it)".to_owned());
    node.state().command_ends = Some(Err(said));
    let told = client.decommission(&server.address, "node-3").await.unwrap_err();
    unknown(&told);
    assert!(told.message().contains("node-1 hears it") && told.is_an_answer(), "{told}");
    node.state().command_ends = None;
    unknown(&client.decommission(&server.address, "node-3").await.unwrap_err());
    drop(server.stop);
    server.ended.await.unwrap();
    until_spawned().await;
    let told = client.decommission(&server.address, "node-3").await.unwrap_err();
    assert!(told.outcome_is_known(), "it was never sent: {told}");
}

#[tokio::test]
async fn the_status_tells_how_far_a_change_is() {
    let node = willing();
    let wait = Waits {
        name: "node-3".to_owned(),
        stage: "sync".to_owned(),
        version: "2:ab".to_owned(),
        since_ms: 7,
        reachable: false,
        remedy: "start node-3".to_owned(),
    };
    let change = ChangeReport {
        live: vec!["1:aa".to_owned(), "2:ab".to_owned()],
        reads: "1:aa".to_owned(),
        all_acked: "2:ab".to_owned(),
        replicas: 3,
        members: 4,
        acked: 4,
        synced: 2,
        reading: 0,
        waits: vec![wait],
        left: Waiting { ops: 1, reads: 2, exchanges: 3, hints: 4 },
        gave_way: None,
    };
    node.state().status.as_mut().unwrap().change = Some(from_core::change(change));
    let (server, client) = node.serve_client().await;
    let change = client.status(&server.address).await.unwrap().change.unwrap();
    assert_eq!((change.live.len(), change.reads.as_str()), (2, "1:aa"));
    assert_eq!((change.members, change.acked, change.synced, change.reading), (4, 4, 2, 0));
    assert_eq!(
        (change.waits[0].remedy.as_str(), change.waits[0].reachable),
        ("start node-3", false)
    );
    let left = change.left.unwrap();
    assert_eq!((left.operations, left.reads, left.partitions, left.hints), (1, 2, 3, 4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_waits_for_a_command_that_was_given_up_is_told_why_at_once() {
    let node = willing();
    let given_up = Some("add nodes first".to_owned());
    let gave_way = Some(GaveWay { version: MADE.to_string(), over: true, given_up });
    let change = ChangeReport { gave_way, ..ChangeReport::default() };
    node.state().status.as_mut().unwrap().change = Some(from_core::change(change));
    let server = node.serve().await;
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_coterie"));
    command.args(["decommission", "node-3", "--wait", "--timeout", "30s"]);
    command.args(["--addr", &server.address]);
    let _spawning = SPAWNING.read().await;
    let said = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let told = String::from_utf8(said.stderr).unwrap();
    assert_eq!(said.status.code(), Some(1), "{told}");
    assert!(told.contains("abandoned because it is no longer valid: add nodes first"), "{told}");
}
