//! Everything that `health` needs only to work beside release 0.1.5. Delete this file, and its
//! callers, once rolling upgrades no longer come from that release.
//!
//! A node of 0.1.5 knows only the first six fields of a report. It sends and expects the others as
//! JSON beside the report, and judges a node without that JSON to be confirmed and in sync. It states
//! its verdict, and why it is not ready, only in sentences.

use serde_json::{Map, Value, json};
use tonic::Response;
use tonic::metadata::MetadataMap;

use super::from_core::narrow;
use super::json::enum_name;
use crate::proto::identity::FINGERPRINT;
use crate::proto::{
    self, CanRestartResponse, ClockProblem, ClusterHealth, NodeReport, NotReadyCause,
    StatusResponse, Verdict,
};

/// The JSON that a node of 0.1.5 expects with every answer.
pub(crate) fn vitals(report: &NodeReport) -> Vec<u8> {
    let absent = StatusResponse::default();
    let (status, peers) = (report.status.as_ref().unwrap_or(&absent), report.peers());
    let (replica, counters) =
        (report.replica.clone().unwrap_or_default(), status.counters.unwrap_or_default());
    let ports = report.ports.clone().unwrap_or_default();
    let hints = peers.hints.iter();
    let hints = hints.map(|it| (it.target.clone(), json!({"count": it.hints, "bytes": it.bytes})));
    let lag = peers.lag.iter().map(|it| {
        let lag = json!({
            "missed": ([&it.missed_registers[..], &it.missed_keys].concat()),
            "unverified": ([&it.unverified_registers[..], &it.unverified_keys].concat()),
            "missed_keys": it.missed_keys.len(),
            "unverified_keys": it.unverified_keys.len(),
        });
        (it.node_id.clone(), lag)
    });
    let silent = peers.silent.iter().map(|it| (it.name.clone(), json!(it.silent_ms)));
    let fault = replica.is_disk_unreadable.then_some("unreadable");
    let fault = fault.or(replica.is_disk_full.then_some("full"));
    let cause = enum_name(status.not_ready_cause().as_str_name(), "NOT_READY_CAUSE_");
    let clock = enum_name(replica.clock().as_str_name(), "CLOCK_PROBLEM_");
    let security = report.security.as_ref().map(|it| {
        let certificates = it.certificates.iter().map(|it| json!([it.name, it.expires_seconds]));
        json!({"certificates": certificates.collect::<Value>(), "rejected": it.rejected})
    });
    let membership = report.membership.as_ref().map(|it| {
        let is_blocked = !it.blocking_removal.is_empty();
        json!({
            "voters": it.voters, "has_majority": it.has_majority, "baseline": it.baseline,
            "out": it.out, "joins_by_itself": it.joins_by_itself,
            "blocking_removal": is_blocked.then(|| json!([it.blocking_removal, it.removal_needs_its_vote])),
        })
    });
    let some = json!({
        "uptime_ms": status.uptime_ms, "disk": report.disk, "has_unlimited_log": true,
        "hints_replayed": counters.hints_replayed, "read_repairs": counters.repairs_sent,
        "hints": hints.collect::<Map<_, _>>(), "register_lag": lag.collect::<Map<_, _>>(),
        "silent": silent.collect::<Map<_, _>>(), "hears": peers.hears, "slow": peers.slow,
        "events": peers.events, "namesake": Some(&peers.namesake).filter(|it| !it.is_empty()),
    });
    let more = json!({
        "replica": {"rebuilding": replica.rebuilding, "is_confirmed": replica.is_confirmed, "disk": fault},
        "needs_two_zones": replica.needs_two_zones,
        "copied": replica.copied.map(|it| json!([it.number, it.hash])),
        "clock_fault": (replica.clock() != ClockProblem::None).then_some(clock),
        "not_ready": (!status.ready).then(|| json!({"cause": cause, "text": status.not_ready_because})),
        "redis": report.redis_address(), "refusals": ports.redis_refusals, "full_ports": ports.full,
        "commit": Some(&report.commit).filter(|it| !it.is_empty()), "security": security,
        "healing": report.healing, "membership": membership, "returned": report.returned,
    });
    let mut all = Map::new();
    for part in [some, more, json!(report.workload)] {
        if let Value::Object(fields) = part {
            all.extend(fields);
        }
    }
    Value::Object(all).to_string().into_bytes()
}

/// Completes the report of a node of 0.1.5 from the JSON that came with it.
pub(crate) fn add_vitals(
    report: &mut NodeReport,
    json: &[u8],
    is_permissive: bool,
) -> Result<(), String> {
    let all: Value = serde_json::from_slice(json).map_err(|_| "its report is invalid")?;
    report.status.iter_mut().for_each(add_cause);
    report.commit = text(&all["commit"]);
    report.disk = present(&all["disk"], |it| proto::DiskUsage {
        used: number(&it["used"]),
        free: number(&it["free"]),
        tables: number(&it["tables"]),
        data: number(&it["data"]),
        min_free: number(&it["min_free"]),
        file_system: it["file_system"].as_u64(),
    });
    let clock = format!("CLOCK_PROBLEM_{}", text(&all["clock_fault"]).to_uppercase());
    report.replica = present(&all["replica"], |it| proto::ReplicaState {
        rebuilding: list(&it["rebuilding"], small),
        is_confirmed: it["is_confirmed"] == true,
        is_disk_full: it["disk"] == "full",
        is_disk_unreadable: it["disk"] == "unreadable",
        clock: ClockProblem::from_str_name(&clock).unwrap_or_default().into(),
        needs_two_zones: all["needs_two_zones"] == true,
        copied: present(&all["copied"], |it| proto::PlacementVersion {
            number: small(&it[0]),
            hash: number(&it[1]),
        }),
        ..proto::ReplicaState::default()
    });
    report.security = present(&all["security"], |it| proto::SecurityState {
        certificates: list(&it["certificates"], |it| proto::CertificateExpiry {
            name: text(&it[0]),
            expires_seconds: it[1].as_i64().unwrap_or(0),
        }),
        rejected: present(&it["rejected"], text),
        is_permissive,
    });
    report.membership = present(&all["membership"], |it| proto::MembershipState {
        voters: small(&it["voters"]),
        has_majority: it["has_majority"] == true,
        baseline: small(&it["baseline"]),
        out: list(&it["out"], text),
        joins_by_itself: it["joins_by_itself"].as_bool(),
        blocking_removal: text(&it["blocking_removal"][0]),
        removal_needs_its_vote: it["blocking_removal"][1] == true,
    });
    report.healing = present(&all["healing"], healing);
    report.returned = present(&all["returned"], returned);
    (report.peers, report.ports) = (Some(peers(&all)), Some(ports(&all)));
    report.workload = Some(workload(&all));
    Ok(())
}

/// Sets why a node of 0.1.5 is not ready, from its sentence.
pub(crate) fn add_cause(status: &mut StatusResponse) {
    let text = status.not_ready_because.as_str();
    let after_name = text.strip_prefix(&status.name).unwrap_or_default();
    let moves = [" is not a member yet", " is joining", " has left the ring", " was removed"];
    let cause = if status.ready {
        NotReadyCause::Unspecified
    } else if text == "storage is rejecting writes: the disk is too full" {
        NotReadyCause::DiskFull
    } else if moves.iter().any(|phrase| after_name.starts_with(phrase)) {
        NotReadyCause::RingChange
    } else if !text.starts_with("waiting to replace ") {
        NotReadyCause::Other
    } else if text.contains("set recovery.accept_rollback") {
        NotReadyCause::NeedsRollbackConsent
    } else if text.contains("set recovery.accept_loss") {
        NotReadyCause::NeedsLossConsent
    } else {
        NotReadyCause::Replacing
    };
    status.set_not_ready_cause(cause);
}

/// The verdict in a response. If a node of 0.1.5 has sent it, it has no capacity.
pub(crate) fn health(response: Response<ClusterHealth>) -> ClusterHealth {
    let (metadata, mut health, _) = response.into_parts();
    if health.verdict() != Verdict::Unspecified {
        return health;
    }
    let header = |name: &str| metadata.get(name)?.to_str().ok();
    let count = |name: &str| header(&format!("coterie-{name}-partitions"))?.parse().ok();
    health.partitions = count("unavailable").map(|unavailable| proto::PartitionCounts {
        under_replicated: count("under-replicated").unwrap_or(0),
        unavailable,
        lagging_registers: count("lagging-register").unwrap_or(0),
    });
    header(FINGERPRINT).unwrap_or_default().clone_into(&mut health.cluster_fingerprint);
    let permissive = health.nodes.iter().filter(|it| it.note.ends_with("security is permissive"));
    health.permissive = permissive.map(|it| it.name.clone()).collect();
    let (word, cause) = health.summary.split_once(": ").unwrap_or_default();
    let (verdict, cause) = match (word, cause.split_once("UNAVAILABLE; ")) {
        ("OK", _) => (Verdict::Ok, cause),
        ("CHANGING", _) => (Verdict::Changing, cause),
        ("NOT BOOTSTRAPPED", _) => (Verdict::NotBootstrapped, cause),
        (_, Some((_, cause))) => (Verdict::Unavailable, cause),
        (_, None) => (Verdict::Degraded, cause),
    };
    health.conclude(verdict, cause.to_owned());
    health
}

/// The response to a `Health` request with this metadata. Unless the CLI of 0.1.5 finds the counts of
/// partitions in the metadata, it judges the view itself, and overlooks full, slow and lagging nodes.
pub(crate) fn health_response(
    request: &MetadataMap,
    health: ClusterHealth,
) -> Response<ClusterHealth> {
    let counts = health.partitions.filter(|_| request.contains_key("coterie-zones-bin"));
    let mut response = Response::new(health);
    if let Some(counts) = counts {
        let metadata = response.metadata_mut();
        metadata.insert("coterie-under-replicated-partitions", counts.under_replicated.into());
        metadata.insert("coterie-unavailable-partitions", counts.unavailable.into());
    }
    response
}

/// The zone that the CLI of 0.1.5 asks about in the metadata of a `CanRestart` request.
pub(crate) fn zone(request: &MetadataMap) -> Option<String> {
    let name = request.get_bin("coterie-zone-bin")?.to_bytes().ok()?;
    Some(String::from_utf8_lossy(&name).into_owned())
}

/// The response to a `CanRestart` request with this metadata. The CLI of 0.1.5 accepts the answer about
/// a zone if the metadata says whether a majority remains. Otherwise it judges the view itself, by the
/// fields that it knows. Without a placement, it cannot turn a no into a yes.
pub(crate) fn can_restart_response(
    request: &MetadataMap,
    mut answer: CanRestartResponse,
) -> Response<CanRestartResponse> {
    if answer.is_member && !answer.can_restart {
        answer.view.iter_mut().flat_map(|view| &mut view.ring).for_each(|ring| ring.homes.clear());
    }
    let keeps_majority = answer.keeps_majority.filter(|_| zone(request).is_some());
    let mut response = Response::new(answer);
    if let Some(keeps) = keeps_majority {
        response.metadata_mut().insert("coterie-keeps-majority", u32::from(keeps).into());
    }
    response
}

fn peers(all: &Value) -> proto::PeerObservations {
    // Each list has the register partitions first, and then so many ordinary ones.
    let split = |partitions: &Value, keys: &Value| {
        let mut registers = list(partitions, small);
        let keys = registers.split_off(registers.len().saturating_sub(small(keys) as usize));
        (registers, keys)
    };
    proto::PeerObservations {
        hints: entries(&all["hints"], |target, it| proto::TargetHints {
            target,
            hints: number(&it["count"]),
            bytes: number(&it["bytes"]),
            ..proto::TargetHints::default()
        }),
        lag: entries(&all["register_lag"], |node_id, it| {
            let (missed_registers, missed_keys) = split(&it["missed"], &it["missed_keys"]);
            let (unverified_registers, unverified_keys) =
                split(&it["unverified"], &it["unverified_keys"]);
            proto::PeerLag {
                node_id,
                missed_keys,
                unverified_keys,
                missed_registers,
                unverified_registers,
            }
        }),
        slow: list(&all["slow"], text),
        hears: list(&all["hears"], text),
        silent: entries(&all["silent"], |name, it| proto::SilentMember {
            name,
            silent_ms: number(it),
        }),
        namesake: text(&all["namesake"]),
        events: list(&all["events"], |it| proto::MembershipEvent {
            at_ms: number(&it["at_ms"]),
            member: text(&it["member"]),
            kind: text(&it["kind"]),
        }),
    }
}

fn ports(all: &Value) -> proto::PortState {
    proto::PortState {
        redis_host: text(&all["redis"][0]),
        redis_port: small(&all["redis"][1]),
        redis_refusals: list(&all["refusals"], |it| proto::RedisRefusal {
            reason: text(&it["reason"]),
            command: text(&it["command"]),
            count: number(&it["count"]),
            age_ms: number(&it["age_ms"]),
            message: text(&it["message"]),
            setting: present(&it["setting"], text),
            client: text(&it["client"]),
            name: text(&it["name"]),
            library: text(&it["library"]),
            user: text(&it["user"]),
            is_probe: it["is_probe"] == true,
        }),
        full: list(&all["full_ports"], |it| proto::FullPort {
            port: text(&it["port"]),
            connections_max: number(&it["connections_max"]),
        }),
        is_redis_closed: false,
    }
}

fn workload(all: &Value) -> proto::Workload {
    let requests = |it: &Value| proto::RequestCounts {
        buckets: list(&it["buckets"], number),
        failed: number(&it["failed"]),
    };
    proto::Workload {
        reads: Some(requests(&all["reads"])),
        writes: Some(requests(&all["writes"])),
        sync_sessions: number(&all["sync_sessions"]),
        sync_records: number(&all["sync_records"]),
        gc_rounds_open: number(&all["gc_rounds_open"]),
        gc_round_age_ms: number(&all["gc_round_age_ms"]),
        gc_records: number(&all["gc_records"]),
    }
}

fn healing(it: &Value) -> proto::HealingProgress {
    proto::HealingProgress {
        after_ms: number(&it["after_ms"]),
        hold_ms: number(&it["hold_ms"]),
        activity: present(&it["activity"], |it| proto::HealingActivity {
            state: text(&it["state"]),
            guard: text(&it["guard"]),
            text: text(&it["text"]),
        }),
        waiting_joins: list(&it["waiting_joins"], text),
        removed: list(&it["removed"], |it| proto::RemovedMember {
            name: text(&it["name"]),
            ago_ms: number(&it["ago_ms"]),
        }),
        gc_pause_ms: number(&it["gc_pause_ms"]),
    }
}

fn returned(it: &Value) -> proto::ReturnedData {
    let deletable = list(&it["deletable"], text);
    proto::ReturnedData {
        is_delivering: it["is_delivering"] == true,
        holds_join: it["holds_join"] == true,
        delivered: number(&it["delivered"]),
        refused: number(&it["refused"]),
        refused_path: present(&it["refused_path"], text),
        quarantined: list(&it["quarantined"], |it| proto::QuarantinedDirectory {
            path: text(&it[0]),
            bytes: number(&it[1]),
            is_deletable: deletable.contains(&text(&it[0])),
        }),
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

fn small(value: &Value) -> u32 {
    narrow(number(value))
}

fn present<T>(value: &Value, read: impl FnOnce(&Value) -> T) -> Option<T> {
    (!value.is_null()).then(|| read(value))
}

fn list<T>(value: &Value, read: impl Fn(&Value) -> T) -> Vec<T> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter().map(read).collect()
}

fn entries<T>(value: &Value, read: impl Fn(String, &Value) -> T) -> Vec<T> {
    let entries = value.as_object().into_iter().flatten();
    entries.map(|(key, value)| read(key.clone(), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every field that a node of 0.1.5 reads, with the names and shapes of that release.
    const VITALS: &str = r#"{
        "uptime_ms": 1, "hints_replayed": 0, "read_repairs": 0, "has_unlimited_log": true,
        "disk": {"used": 2, "free": 3, "tables": 4, "data": 5, "min_free": 6, "file_system": 7},
        "reads": {"buckets": [8], "failed": 9}, "writes": {"buckets": [10], "failed": 11},
        "sync_sessions": 12, "sync_records": 13, "gc_rounds_open": 14, "gc_round_age_ms": 15,
        "gc_records": 16, "hints": {"b": {"count": 17, "bytes": 18}}, "hears": ["c"], "slow": ["id"],
        "register_lag": {"id": {"missed": [1, 2, 3], "unverified": [4], "missed_keys": 1, "unverified_keys": 0}},
        "security": {"certificates": [["own", 19]], "rejected": "bad"},
        "replica": {"rebuilding": [20], "is_confirmed": true, "disk": "full"},
        "not_ready": {"cause": "ring_change", "text": "a is joining"}, "redis": ["host", 21],
        "refusals": [{"reason": "r", "command": "c", "count": 22, "age_ms": 23, "message": "m",
            "setting": "s", "client": "k", "name": "n", "library": "l", "user": "u", "is_probe": true}],
        "full_ports": [{"port": "redis", "connections_max": 24}], "commit": "0123abc",
        "needs_two_zones": true, "clock_fault": "stepped", "namesake": "127.0.0.1:25",
        "silent": {"d": 26}, "copied": [27, 18446744073709551615],
        "healing": {"after_ms": 28, "hold_ms": 29, "waiting_joins": ["w"], "gc_pause_ms": 30,
            "activity": {"state": "blocked", "guard": "hold", "text": "t"},
            "removed": [{"name": "e", "ago_ms": 31}]},
        "membership": {"voters": 32, "has_majority": true, "baseline": 33, "out": ["f"],
            "joins_by_itself": false, "blocking_removal": ["g", true]},
        "returned": {"is_delivering": true, "holds_join": true, "delivered": 34, "refused": 35,
            "refused_path": "/r", "quarantined": [["/p", 36], ["/q", 37]], "deletable": ["/q"]},
        "events": [{"at_ms": 38, "member": "h", "kind": "down"}]
    }"#;

    fn not_ready(name: &str, text: &str) -> StatusResponse {
        let (name, not_ready_because) = (name.to_owned(), text.to_owned());
        StatusResponse { name, not_ready_because, uptime_ms: 1, ..StatusResponse::default() }
    }

    #[test]
    fn the_json_of_the_previous_release_is_read_and_written_whole() {
        let status = Some(not_ready("a", "a is joining"));
        let mut report = NodeReport { status, ..NodeReport::default() };
        add_vitals(&mut report, VITALS.as_bytes(), false).unwrap();
        let lag = &report.peers().lag[0];
        assert_eq!((&lag.missed_registers[..], &lag.missed_keys[..]), (&[1, 2][..], &[3][..]));
        let written: Value = serde_json::from_slice(&vitals(&report)).unwrap();
        assert_eq!(written, serde_json::from_str::<Value>(VITALS).unwrap());
        assert!(add_vitals(&mut report, b"{", false).is_err());
    }

    #[test]
    fn its_sentences_have_their_causes() {
        use NotReadyCause as Cause;
        let replacing = |text| format!("waiting to replace a (node ID 1): {text}");
        for (name, text, cause) in [
            ("a", "storage is rejecting writes: the disk is too full".into(), Cause::DiskFull),
            ("a", "a is not a member yet: membership.auto_join is off".into(), Cause::RingChange),
            ("a", "a has left the ring and is handing off its data".into(), Cause::RingChange),
            ("a", "a was removed under another node ID".into(), Cause::RingChange),
            ("the", "the node is shutting down".into(), Cause::Other),
            ("a", replacing("1 of 2 required members have agreed"), Cause::Replacing),
            ("a", replacing("`--set recovery.accept_rollback=true`"), Cause::NeedsRollbackConsent),
            ("a", replacing("`--set recovery.accept_loss=1`"), Cause::NeedsLossConsent),
        ] {
            let mut status = not_ready(name, &text);
            add_cause(&mut status);
            assert_eq!(status.not_ready_cause(), cause, "{text}");
        }
    }

    #[test]
    fn only_its_cli_gets_counts_as_metadata() {
        let partitions = Some(proto::PartitionCounts::default());
        let mut request = MetadataMap::new();
        let names = |request: &MetadataMap| {
            health_response(request, ClusterHealth { partitions, ..Default::default() })
                .metadata()
                .len()
        };
        assert_eq!(names(&request), 0);
        request.insert_bin("coterie-zones-bin", tonic::metadata::MetadataValue::from_bytes(b"1"));
        assert_eq!(names(&request), 2);
    }

    #[test]
    fn its_cli_gets_the_answer_about_a_zone_and_no_placement_to_overrule_a_no() {
        let ring = Some(proto::RingResponse { homes: vec![0], ..Default::default() });
        let refusal = CanRestartResponse {
            is_member: true,
            keeps_majority: Some(true),
            view: Some(proto::ClusterView { ring, ..Default::default() }),
            ..Default::default()
        };
        let mut request = MetadataMap::new();
        assert!(can_restart_response(&request, refusal.clone()).metadata().is_empty());
        request.insert_bin("coterie-zone-bin", tonic::metadata::MetadataValue::from_bytes(b"east"));
        assert_eq!(zone(&request).as_deref(), Some("east"));
        let response = can_restart_response(&request, refusal);
        assert_eq!(response.metadata().get("coterie-keeps-majority").unwrap(), "1");
        assert!(response.into_inner().view.unwrap().ring.unwrap().homes.is_empty());
    }

    #[test]
    fn its_summary_of_an_outage_becomes_that_verdict() {
        let summary = "DEGRADED: 2 partitions UNAVAILABLE; down: b, c".to_owned();
        let mut response = Response::new(ClusterHealth { summary, ..ClusterHealth::default() });
        response.metadata_mut().insert("coterie-unavailable-partitions", 2.into());
        let line = "UNAVAILABLE: 0 under-replicated and 2 unavailable partitions; down: b, c";
        assert_eq!(health(response).headline(), line);
    }
}
