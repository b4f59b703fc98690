//! The replica's side of scans: serves pages and prefix probes to coordinators on other nodes.

use coterie_base::{Key, Partition};

use super::{answers_reads, is_retired, reply};
use crate::model::{ScanFilter, Sealed, bound_of, oversized};
use crate::step::{Page, ReadFailed, Space};
use crate::wire::{CallId, PeerMessage, ProbeRequest, RangeRequest, ScanAnswer, ScanRequest};
use crate::worker::continuation::{Reading, ReplicaProbe, ReplicaScan};
use crate::worker::services::{Context, RecordId, Sender, page_as_stored, probe_answer};

/// Starts reading a page of a partition.
pub fn on_scan(sender: Sender, partition: Partition, scan: ScanRequest, cx: &mut Context) {
    let ScanRequest { call, after, bytes_max, filter } = scan;
    if !can_answer(sender, partition, cx) {
        let refusal = PeerMessage::ScanReply { call, answer: ScanAnswer::NotMine };
        return reply(sender, partition, refusal, cx);
    }
    let ScanFilter { prefix, omit_values_above } = filter;
    let round = cx.gc.read_round(partition, false);
    let bound = bound_of(bytes_max);
    let scan = ReplicaScan { sender, call, partition, round, omit_values_above, bound };
    let (reading, bytes_max) = (Reading::ReplicaScan(scan), bound.unwrap_or(bytes_max));
    cx.store.scan_prefix(
        (Space::Records, partition),
        &prefix,
        &after,
        bytes_max,
        reading,
        &mut cx.env,
    );
}

/// Starts reading a page of a range.
pub fn on_range(sender: Sender, partition: Partition, request: &RangeRequest, cx: &mut Context) {
    let &RangeRequest { call, ref scan, allowance } = request;
    if !can_answer(sender, partition, cx) {
        let refusal = PeerMessage::ScanReply { call, answer: ScanAnswer::NotMine };
        return reply(sender, partition, refusal, cx);
    }
    let (round, bound) = (cx.gc.read_round(partition, false), Some(allowance.0));
    let waiting = ReplicaScan { sender, call, partition, round, omit_values_above: None, bound };
    cx.store.scan_range(partition, scan, Reading::ReplicaScan(waiting), &mut cx.env);
}

/// Answers a scan. Records are verified and sent as stored, unless their values are left out.
pub fn on_page_read(scan: &ReplicaScan, result: Result<Page, ReadFailed>, cx: &mut Context) {
    let &ReplicaScan { sender, call, partition, round, omit_values_above, bound } = scan;
    let round = round.min(cx.gc.read_round(partition, false));
    // A corrupt record or a moved partition may have been deleted during the read, and must not count as absent.
    let page = result.ok().filter(|_| can_answer(sender, partition, cx)).and_then(page_as_stored);
    let answer = page.map_or(ScanAnswer::NotMine, |(mut entries, done)| {
        let corrupt = entries.iter().find(|(key, sealed)| sealed.verify(partition, key).is_err());
        if let Some((key, _)) = corrupt {
            cx.record_lost(&RecordId::own(partition, key));
            return ScanAnswer::NotMine;
        }
        if let Some(bytes) = omit_values_above {
            omit_values(partition, &mut entries, bytes as usize);
        }
        ScanAnswer::Page { entries, done, round }
    });
    let size = match &answer {
        ScanAnswer::Page { entries, .. } => oversized(entries, bound),
        ScanAnswer::NotMine => None,
    };
    let message = match size {
        Some(size) => PeerMessage::Oversized { call, size },
        None => PeerMessage::ScanReply { call, answer },
    };
    reply(sender, partition, message, cx);
}

/// Starts looking for a prefix in some partitions of the lane of `partition`.
pub fn on_probe(
    sender: Sender,
    partition: Partition,
    call: CallId,
    request: ProbeRequest,
    cx: &mut Context,
) {
    let ProbeRequest { prefix, mut partitions } = request;
    partitions.retain(|&it| cx.env.owns(it) && can_answer(sender, it, cx));
    let probe = ReplicaProbe { sender, call, partition, partitions: partitions.clone() };
    cx.store.seek(&partitions, &prefix, Reading::ReplicaProbe(Box::new(probe)), &mut cx.env);
}

/// Answers a probe, for the partitions that were neither lost nor moved away during the read.
pub fn on_probe_read(probe: ReplicaProbe, result: Result<Page, ReadFailed>, cx: &mut Context) {
    let ReplicaProbe { sender, call, partition, partitions } = probe;
    let valid = partitions.into_iter().filter(|&it| can_answer(sender, it, cx));
    let answer = probe_answer(valid, result);
    reply(sender, partition, PeerMessage::ProbeReply { call, answer }, cx);
}

/// Whether the local copy of a whole partition counts toward the sender's R.
pub(super) fn can_answer(sender: Sender, partition: Partition, cx: &Context) -> bool {
    !is_retired(sender.placement, &cx.env)
        && answers_reads(sender.from, partition, &cx.env)
        && !cx.is_any_rebuilding(partition)
}

/// Removes the values of the records that are larger than `bytes`. A record in a newer format stays
/// as it is.
fn omit_values(partition: Partition, entries: &mut [(Key, Sealed)], bytes: usize) {
    for (key, sealed) in entries {
        if sealed.stored().len() > bytes
            && let Ok(mut record) = sealed.open(partition, key)
        {
            record.omit_values();
            *sealed = record.seal(partition, key);
        }
    }
}
