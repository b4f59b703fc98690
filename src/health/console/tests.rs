use coterie_base::{Actor, Dot, Stamp};
use coterie_proto::stored_sibling::Kind;
use coterie_proto::{
    ClusterView, MemberStatus, MembershipEvent, NodeReport, StatusResponse, StoredCopy,
    StoredSibling, Workload, stored_copy,
};
use serde_json::{Value, json};

use super::key::Read;
use super::*;
use crate::explain::held::{Held, Holding};
use crate::explain::judge::{Elsewhere, Findings, Replica};
use crate::judge;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The view of node a. `cut` lists who cannot reach whom, and `silent` who did not answer.
fn view(cut: &[(&str, &str)], silent: &[&str]) -> ClusterView {
    let status = |observer: &str| {
        let member = |name: &&str| MemberStatus {
            name: (*name).into(),
            node_id: format!("id-{name}"),
            state: "alive".into(),
            reachable: !cut.contains(&(observer, name)),
            home: true,
            ..MemberStatus::default()
        };
        let members = NAMES.iter().map(member).collect();
        StatusResponse { name: observer.into(), members, ..StatusResponse::default() }
    };
    let mut view = ClusterView::pending(status("a"));
    for (node, name) in view.nodes.iter_mut().zip(NAMES).filter(|(_, it)| !silent.contains(it)) {
        node.report = Some(NodeReport {
            status: Some(status(name)),
            workload: Some(Workload::default()),
            ..NodeReport::default()
        });
    }
    view
}

fn state(mut view: ClusterView, events: &[(&str, u64, &str, &str)], differences: Value) -> Value {
    for &(observer, at_ms, member, kind) in events {
        let node = view.nodes.iter_mut().find(|it| it.member().name == observer).unwrap();
        let peers = node.report.as_mut().unwrap().peers.get_or_insert_default();
        peers.events.push(MembershipEvent { at_ms, member: member.into(), kind: kind.into() });
    }
    let differences: Vec<Difference> = serde_json::from_value(differences).unwrap();
    json!(ConsoleState::new(&judge(view, &[]), &differences, None, &[]))
}

fn column(state: &Value, field: &str) -> Value {
    state["nodes"].as_array().unwrap().iter().map(|node| node[field].clone()).collect()
}

#[test]
fn each_row_of_the_matrix_is_the_view_of_one_node() {
    let state = state(view(&[("b", "c")], &[]), &[], json!([]));
    let all = ["alive"; 3];
    assert_eq!(column(&state, "sees"), json!([all, ["alive", "alive", "unreachable"], all]));
}

#[test]
fn a_silent_node_shows_what_gossip_relayed_and_no_old_counters() {
    let says =
        json!({ "node": "c", "state": "down", "incarnation": 0, "reachable": false, "age_ms": 9 });
    let differences = json!([{ "member": "a", "id": "id-a", "says": [says] }]);
    let state = state(view(&[("a", "c")], &["c"]), &[], differences);
    assert_eq!(column(&state, "sees")[2], json!(["down", null, null]));
    let vitals = column(&state, "vitals");
    assert!(vitals[1].is_object() && vitals[2].is_null(), "{vitals}");
}

#[test]
fn a_member_whose_id_is_not_known_here_is_matched_by_name() {
    let mut view = view(&[], &["c"]);
    view.nodes[2].member.as_mut().unwrap().node_id.clear();
    assert_eq!(column(&state(view, &[], json!([])), "sees")[1][2], "alive");
}

#[test]
fn a_downtime_is_the_longest_that_any_node_has_seen() {
    // How a and b see c: its state, the time in that state, and their own uptime.
    let downtime = |sights: [(&str, u64, u64); 2]| {
        let mut view = view(&[], &["c"]);
        for (node, (state, since_ms, uptime_ms)) in view.nodes.iter_mut().zip(sights) {
            let status = node.report.as_mut().unwrap().status.as_mut().unwrap();
            status.uptime_ms = uptime_ms;
            (status.members[2].state, status.members[2].since_ms) = (state.into(), since_ms);
        }
        column(&state(view, &[], json!([])), "downtime")[2].clone()
    };
    let restarted = ("unknown", 0, 5_000);
    let (exact, bound) = (
        |ms| json!({ "ms": ms, "is_lower_bound": false }),
        |ms| json!({ "ms": ms, "is_lower_bound": true }),
    );
    assert_eq!(downtime([restarted, ("down", 60_000, 900_000)]), exact(60_000));
    assert_eq!(downtime([restarted, ("down", 60_000, 61_000)]), bound(60_000));
    assert_eq!(downtime([restarted, restarted]), bound(5_000));
    assert_eq!(downtime([restarted, ("alive", 60_000, 900_000)]), Value::Null);
}

#[test]
fn a_get_returns_the_last_live_sibling_of_the_copies_that_a_read_uses() {
    let dot = |actor, stamp| format!("{:?}", Dot::new(Actor(actor), Stamp(stamp)));
    let copy = |siblings: &[(u64, u64, Kind)]| {
        let mut copy =
            StoredCopy { state: stored_copy::State::Record.into(), ..Default::default() };
        for &(actor, stamp, kind) in siblings {
            copy.seen.push(coterie_proto::Seen { actor, stamp });
            copy.siblings.push(StoredSibling {
                actor,
                stamp,
                kind: kind.into(),
                ..Default::default()
            });
        }
        Held::of(Some(&copy)).unwrap()
    };
    let replica = |name: &str, held| Replica {
        name: name.into(),
        own: Ok(Holding { held, rebuilding: false }),
    };
    let current = copy(&[(1, 20, Kind::Value), (2, 30, Kind::Value), (3, 40, Kind::Expired)]);
    let hint = copy(&[(4, 50, Kind::Value)]);
    let mut findings = Findings {
        homes: vec![
            replica("a", copy(&[(1, 10, Kind::Value)])),
            replica("b", current),
            replica("c", Held::Nothing),
        ],
        elsewhere: vec![Elsewhere { holder: "d".into(), target: Some("c".into()), held: hint }],
        silent: vec![],
    };
    let read = json!(Read::of(&findings));
    let (values, superseded) = ([dot(1, 20), dot(2, 30)], [dot(1, 10)]);
    assert_eq!(read, json!({ "values": values, "conflict": false, "superseded": superseded }));

    findings.homes[2].own = Err("it is down".into());
    assert_eq!(json!(Read::of(&findings))["values"], json!([dot(1, 20), dot(2, 30), dot(4, 50)]));
    findings.homes.drain(..2);
    findings.elsewhere.clear();
    assert!(Read::of(&findings).is_none());
}

#[test]
fn the_timeline_merges_observers_and_corrects_their_clocks() {
    let mut view = view(&[], &[]);
    view.nodes[1].clock_offset_ms = Some(60_004);
    let events = [
        ("a", 1_000, "c", "down"),
        ("b", 61_200, "c", "down"),
        ("a", 2_000, "c", "back"),
        ("a", 3_000, "c", "down"),
        ("b", 99_000, "c", "down"),
    ];
    let entry = |at_ms, kind, seen_by: &[&str]| json!({ "at_ms": at_ms, "member": "c", "kind": kind, "seen_by": seen_by });
    let expected = [
        entry(39_000, "down", &["b"]),
        entry(3_000, "down", &["a"]),
        entry(2_000, "back", &["a"]),
        entry(1_000, "down", &["a", "b"]),
    ];
    assert_eq!(state(view, &events, json!([]))["events"], json!(expected));
}
