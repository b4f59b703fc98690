//! Builds the parts of a node's report from what its cores know. The simulator uses the same code.

use coterie_base::{NodeName, Now, SmallMap};
use coterie_proto as proto;
use coterie_proto::gc_pause::Reason;
use coterie_protocol::control::{
    Cause, ChangeReport, Control, GaveWay, HealingStatus, MemberReport, MemberState,
    MembershipReport, NotReady, Waits,
};
use coterie_protocol::model::ClockFault;
use coterie_protocol::ring::Placement;
use coterie_protocol::ring::capacity::DiskUse;
use coterie_protocol::step::{RepairReport, Stats};
use coterie_protocol::wire::PlacementTag;
use coterie_protocol::worker;
use coterie_protocol::worker::ReplicaLag;

/// A status in which only the fields about readiness are set.
#[must_use]
pub fn readiness(not_ready: Option<NotReady>) -> proto::StatusResponse {
    let Some(NotReady { cause, text }) = not_ready else {
        return proto::StatusResponse { ready: true, ..proto::StatusResponse::default() };
    };
    let cause = match cause {
        Cause::DiskFull => proto::NotReadyCause::DiskFull,
        Cause::RingChange => proto::NotReadyCause::RingChange,
        Cause::Replacing => proto::NotReadyCause::Replacing,
        Cause::NeedsRollbackConsent => proto::NotReadyCause::NeedsRollbackConsent,
        Cause::NeedsLossConsent => proto::NotReadyCause::NeedsLossConsent,
        Cause::Other => proto::NotReadyCause::Other,
    };
    proto::StatusResponse {
        not_ready_because: text,
        not_ready_cause: cause.into(),
        ..proto::StatusResponse::default()
    }
}

/// The hints and the lag that the workers know of. `hints` has a target, a count and bytes.
#[must_use]
pub fn observations(
    hints: Vec<(NodeName, u64, u64)>,
    lag: Vec<ReplicaLag>,
) -> proto::PeerObservations {
    let mut targets: SmallMap<NodeName, proto::TargetHints> = SmallMap::new();
    for (target, count, bytes) in hints {
        let sum = targets.entry(target.clone()).or_default();
        (sum.target, sum.hints, sum.bytes) =
            (target.to_string(), sum.hints + count, sum.bytes + bytes);
    }
    let mut peers: SmallMap<_, proto::PeerLag> = SmallMap::new();
    for ReplicaLag { peer, partition, is_missed } in lag {
        let lag = peers.entry(peer).or_default();
        // A peer has either missed a write for certain, or is unverified: it has yet to be compared with this node.
        let list = match (is_missed, partition.holds_registers()) {
            (true, true) => &mut lag.missed_registers,
            (true, false) => &mut lag.missed_keys,
            (false, true) => &mut lag.unverified_registers,
            (false, false) => &mut lag.unverified_keys,
        };
        list.push(partition.ordinary().0.into());
    }
    let lag = peers.into_iter().map(|(id, lag)| proto::PeerLag { node_id: id.to_string(), ..lag });
    proto::PeerObservations {
        hints: targets.into_values().collect(),
        lag: lag.collect(),
        ..proto::PeerObservations::default()
    }
}

/// Adds what the control core knows about healing and membership.
pub fn add_control(report: &mut proto::NodeReport, control: &Control, now: Now) {
    let silent = |(name, silent_ms): (NodeName, u64)| proto::SilentMember {
        name: name.to_string(),
        silent_ms,
    };
    let peers = report.peers.get_or_insert_default();
    peers.silent = control.silent_members(now).into_iter().map(silent).collect();
    peers.namesake = control.namesake(now).map_or_default(|it| it.to_string());
    if let Some(replica) = &mut report.replica {
        replica.awaited_witnesses = awaited_witnesses(control);
        replica.rollback_found_ms = control.late_rollback().map(|at| at.0);
    }
    let status = control.healing_status(now);
    // A node without a placement knows nothing of healing, except why a join waits.
    let is_known = control.view().is_some() || !status.waiting_joins.is_empty();
    report.healing = is_known.then(|| healing(status));
    report.membership = control.membership_report().map(membership);
}

pub fn awaited_witnesses(control: &Control) -> Vec<String> {
    control.awaited_witnesses().iter().map(ToString::to_string).collect()
}

fn healing(status: HealingStatus) -> proto::HealingProgress {
    let HealingStatus { after_ms, hold_ms, activity, waiting_joins, removed, gc_pause_ms } = status;
    let activity = activity.map(|it| proto::HealingActivity {
        state: it.state.name().to_owned(),
        guard: it.guard,
        text: it.text,
    });
    let removed = removed.into_iter();
    let removed =
        removed.map(|it| proto::RemovedMember { name: it.name, ago_ms: it.ago_ms }).collect();
    proto::HealingProgress { after_ms, hold_ms, activity, waiting_joins, removed, gc_pause_ms }
}

fn membership(report: MembershipReport) -> proto::MembershipState {
    let (blocking_removal, removal_needs_its_vote) = report.blocking_removal.unwrap_or_default();
    proto::MembershipState {
        voters: narrow(report.voters),
        has_majority: report.has_majority,
        baseline: narrow(report.baseline),
        out: report.out,
        joins_by_itself: report.joins_by_itself,
        blocking_removal,
        removal_needs_its_vote,
    }
}

/// A small number, such as a count of partitions or nodes, as the API carries it.
pub(crate) fn narrow(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

pub fn clock_problem(fault: Option<ClockFault>) -> proto::ClockProblem {
    match fault {
        None => proto::ClockProblem::None,
        Some(ClockFault::Unconfirmed) => proto::ClockProblem::Unconfirmed,
        Some(ClockFault::Stepped) => proto::ClockProblem::Stepped,
        Some(ClockFault::Disputed) => proto::ClockProblem::Disputed,
    }
}

#[must_use]
pub fn placement_version(PlacementTag { number, hash }: PlacementTag) -> proto::PlacementVersion {
    proto::PlacementVersion { number, hash }
}

pub fn disk_use(disk: proto::DiskUsage) -> DiskUse {
    let proto::DiskUsage { used, free, data, min_free, file_system, .. } = disk;
    DiskUse { data, used, free, min_free, file_system }
}

#[must_use]
pub fn disk_usage(
    DiskUse { data, used, free, min_free, file_system }: DiskUse,
) -> proto::DiskUsage {
    proto::DiskUsage { used, free, tables: 0, data, min_free, file_system }
}

#[must_use]
pub fn member_status(member: MemberReport) -> proto::MemberStatus {
    let state = match member.state {
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
        MemberState::Unknown => "unknown",
    };
    proto::MemberStatus {
        name: member.name,
        node_id: member.id,
        state: state.to_owned(),
        reachable: member.reachable,
        internal_address: member.internal_address,
        client_address: member.client_address,
        admin_address: member.admin_address,
        generation: member.generation,
        incarnation: member.incarnation.into(),
        since_ms: member.since_ms,
        home: member.home,
        relay: member.relay,
        zone: member.zone,
        weight: member.weight,
    }
}

#[must_use]
pub fn repair(report: &RepairReport) -> proto::Repair {
    proto::Repair {
        partitions: report.partitions,
        rebuilding: report.rebuilding,
        waits_for: report.waits_for.keys().map(ToString::to_string).collect(),
        waiting_partitions: report.waits_for.values().copied().collect(),
        whole: report.whole,
        whole_since_ms: report.whole_since.unwrap_or_default().0,
        unverified: report.unverified,
    }
}

#[must_use]
pub fn change(report: ChangeReport) -> proto::Change {
    let gave_way = |GaveWay { version, over, given_up }| {
        let given_up = given_up.unwrap_or_default();
        proto::GaveWay { version, over, given_up }
    };
    let wait = |Waits { name, stage, version, since_ms, reachable, remedy }| proto::Wait {
        name,
        stage,
        version,
        since_ms,
        reachable,
        remedy,
    };
    proto::Change {
        live: report.live,
        reads: report.reads,
        all_acked: report.all_acked,
        members: narrow(report.members),
        acked: narrow(report.acked),
        synced: narrow(report.synced),
        reading: narrow(report.reading),
        waits: report.waits.into_iter().map(wait).collect(),
        left: Some(proto::Left {
            operations: report.left.ops,
            reads: report.left.reads,
            partitions: report.left.exchanges,
            hints: report.left.hints,
        }),
        gave_way: report.gave_way.map(gave_way),
        replicas: report.replicas.into(),
    }
}

#[must_use]
pub fn counters(stats: &Stats) -> proto::Counters {
    proto::Counters {
        gets: stats.gets,
        puts: stats.puts,
        failures: stats.failures,
        hints_written: stats.hints_written,
        hints_replayed: stats.hints_replayed,
        hints_held: stats.hints_held,
        hint_bytes: stats.hint_bytes,
        hint_bytes_max: stats.hint_bytes_max,
        hints_refused: stats.hints_refused,
        repairs_sent: stats.repairs_sent,
        hedges: stats.hedges,
        passed: stats.passed,
        records_lost: stats.records_lost,
        store_reads_failed: stats.store_reads_failed,
        in_flight: stats.in_flight,
        partitions_lost: stats.partitions_rebuilding,
        messages_refused: stats.messages_refused,
    }
}

pub fn gc_pause(pause: worker::GcPause) -> proto::GcPause {
    let of = |reason: Reason| proto::GcPause { reason: reason.into(), ..proto::GcPause::default() };
    match pause {
        worker::GcPause::Disabled => of(Reason::Disabled),
        worker::GcPause::Unreachable(members) => proto::GcPause {
            nodes: members.iter().map(ToString::to_string).collect(),
            ..of(Reason::Unreachable)
        },
        worker::GcPause::Healing { until } => {
            proto::GcPause { until_ms: Some(until.0), ..of(Reason::Healing) }
        }
        worker::GcPause::RingChange => of(Reason::RingChange),
    }
}

pub fn ring(name: String, placement: &Placement) -> proto::RingResponse {
    let members = placement.members.iter().zip(placement.loads());
    let members = members.map(|(member, load)| proto::RingMember {
        name: member.name.to_string(),
        zone: member.zone.clone(),
        weight: member.weight,
        partitions: load.partitions,
        primaries: load.primaries,
    });
    proto::RingResponse {
        name,
        number: placement.tag.number,
        hash: format!("{:016x}", placement.tag.hash),
        replicas: placement.replicas.into(),
        partitions: placement.partitions.into(),
        members: members.collect(),
        homes: placement.table.iter().map(|&replica| replica.into()).collect(),
    }
}
