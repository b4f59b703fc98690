//! Carries capacity in the metadata of the `Health` call, whose messages cannot grow.
//!
//! A client accepts 16 KiB of metadata, so every value has a bound. Figures for each node travel as
//! rows of varints, which start with the node's position in the response's view. Older builds ignore
//! the request, and the CLI then knows of no disks.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use tonic::Response;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::outlook::Preview;
use super::{Capacity, Proposal};
use crate::collections::ColdSort as _;
use crate::health::advice::Known;
use crate::health::vitals::Vitals;
use crate::proto::{ClusterHealth, ClusterView, RingChange};
use crate::protocol::capacity::{DiskUse, Forecast, Sharing};
use crate::protocol::codec::{Reader, Write as _};
use crate::protocol::control::Outlook;
use crate::protocol::placement::View;
use crate::types::NodeName;

/// Request metadata that asks about capacity, and the response metadata with the findings as JSON.
pub(crate) const CAPACITY: &str = "coterie-capacity-bin";
/// Request metadata with a proposal: an encoded `RingChange`, or the name of a member to remove.
const CHANGE: &str = "coterie-change-bin";
const REMOVAL: &str = "coterie-removal-bin";
/// Response metadata with a row for each node: the outlooks of a proposal, or else the disks.
const OUTLOOKS: &str = "coterie-outlooks-bin";
const DISKS: &str = "coterie-disks-bin";
/// Response metadata with a row for each outlook of a node that shares its file system.
const SHARING: &str = "coterie-sharing-bin";

const FINDINGS_BYTES_MAX: usize = 3_400;
/// Enough for 140 nodes with terabytes. `status` also gets zones and refusals with them.
const DISKS_BYTES_MAX: usize = 3_500;
/// Enough for 160 such nodes.
const OUTLOOKS_BYTES_MAX: usize = 6_000;
const SHARING_BYTES_MAX: usize = 1_000;

/// Makes a request ask about capacity, and about what `proposal` would do.
pub(crate) fn ask(request: &mut MetadataMap, proposal: Option<&Proposal>) {
    put(request, CAPACITY, b"1");
    match proposal {
        Some(Proposal::Change(change)) => put(request, CHANGE, &change.encode_to_vec()),
        Some(Proposal::Removal(name)) => put(request, REMOVAL, name.as_bytes()),
        None => {}
    }
}

/// Adds what the request asks for to a response. It may compute placements, which takes milliseconds.
pub(crate) fn answer(
    request: &MetadataMap,
    mut response: Response<ClusterHealth>,
    ring: Option<&View>,
    vitals: &BTreeMap<String, Vitals>,
) -> Response<ClusterHealth> {
    if let Some(view) = &response.get_ref().view
        && request.get_bin(CAPACITY).is_some()
    {
        for (key, value) in values(request, view, ring, vitals) {
            put(response.metadata_mut(), key, &value);
        }
    }
    response
}

/// The capacity in a response. It is empty if an older build has answered.
pub(crate) fn capacity(response: &Response<ClusterHealth>) -> Capacity {
    let json = value(response.metadata(), CAPACITY).unwrap_or_default();
    let disks = rows(response, DISKS, |view, [at, data, used, free, min_free]| {
        let node = view.nodes.get(usize::try_from(at).ok()?)?;
        Some((
            node.member().node_id.clone(),
            DiskUse { data, used, free, min_free, file_system: None },
        ))
    });
    let findings: Capacity = serde_json::from_slice(&json).unwrap_or_default();
    Capacity { disks: disks.into_iter().collect(), ..findings }
}

/// The outlooks in a response, sorted by name.
pub(crate) fn outlooks(response: &Response<ClusterHealth>) -> Vec<Outlook> {
    let shared =
        rows(response, SHARING, |_, [at, nodes, gained]| Some((at, Sharing { nodes, gained })));
    let mut outlooks =
        rows(response, OUTLOOKS, |view, [at, data, used, free, min_free, gained, freed, flag]| {
            let node = view.nodes.get(usize::try_from(at).ok()?)?;
            let name = NodeName::new(&node.member().name).ok()?;
            let now = DiskUse { data, used, free, min_free, file_system: None };
            let sharing = shared.iter().find(|it| it.0 == at).map(|it| it.1).unwrap_or_default();
            Some(Outlook {
                forecast: Forecast { name, now, gained, freed, sharing },
                is_refused: flag == 1,
            })
        });
    outlooks.cold_sort_by(|a, b| a.forecast.name.cmp(&b.forecast.name));
    outlooks
}

fn values(
    request: &MetadataMap,
    view: &ClusterView,
    ring: Option<&View>,
    vitals: &BTreeMap<String, Vitals>,
) -> [(&'static str, Vec<u8>); 3] {
    let proposed =
        proposal(request).zip(ring).map(|(it, ring)| (it, Known::new(view, ring, vitals)));
    let mut capacity = match &proposed {
        Some((_, known)) => Capacity::of_reports(view, Some(known), vitals),
        None => Capacity::new(view, ring, vitals),
    };
    let members = || (0_u64..).zip(view.nodes.iter().map(crate::proto::NodeView::member));
    let mut shared = Vec::new();
    let table = if let Some((proposal, known)) = &proposed {
        let Preview { mut outlooks, unchecked, advice } =
            Preview::new(proposal, known).unwrap_or_default();
        (capacity.unchecked, capacity.advice) = (unchecked, advice.into_iter().collect());
        // The refusals must survive the cut.
        outlooks.cold_sort_by_key(|it| !it.is_refused);
        let rows = outlooks.iter().filter_map(|Outlook { forecast, is_refused }| {
            let (at, _) = members().find(|(_, it)| it.name == forecast.name.as_str())?;
            let DiskUse { data, used, free, min_free, .. } = forecast.now;
            let Sharing { nodes, gained } = forecast.sharing;
            shared.extend((nodes > 0).then_some([at, nodes, gained]));
            let flag = u64::from(*is_refused);
            Some([at, data, used, free, min_free, forecast.gained, forecast.freed, flag])
        });
        (OUTLOOKS, encode(rows, OUTLOOKS_BYTES_MAX))
    } else {
        let rows = members().filter_map(|(at, member)| {
            let DiskUse { data, used, free, min_free, .. } =
                *capacity.disks.get(&member.node_id)?;
            Some([at, data, used, free, min_free])
        });
        (DISKS, encode(rows, DISKS_BYTES_MAX))
    };
    [
        (CAPACITY, findings(capacity)),
        table,
        (SHARING, encode(shared.into_iter(), SHARING_BYTES_MAX)),
    ]
}

fn proposal(request: &MetadataMap) -> Option<Proposal> {
    match value(request, REMOVAL) {
        Some(name) => String::from_utf8(name.to_vec()).ok().map(Proposal::Removal),
        None => RingChange::decode(value(request, CHANGE)?).ok().map(Proposal::Change),
    }
}

/// Shortens the lists until the JSON fits, starting with what matters least.
fn findings(mut capacity: Capacity) -> Vec<u8> {
    loop {
        let json = serde_json::to_vec(&capacity).unwrap_or_default();
        if json.len() <= FINDINGS_BYTES_MAX {
            return json;
        }
        let harmless = capacity.returned.iter().rfind(|(_, it)| it.refused_path.is_none());
        let harmless = harmless.map(|(name, _)| name.clone());
        let is_shorter = harmless.and_then(|name| capacity.returned.remove(&name)).is_some()
            || capacity.healing.as_mut().and_then(|it| it.waiting_joins.pop()).is_some()
            || capacity.healing.as_mut().and_then(|it| it.removed.pop()).is_some()
            || capacity.returned.pop_last().is_some()
            || capacity.unchecked.pop().is_some()
            || capacity.receivers_low_on_space.pop().is_some()
            || capacity.refused_removals.pop_last().is_some()
            || capacity.advice.pop().is_some();
        if !is_shorter {
            return Vec::new();
        }
    }
}

/// As many rows as fit, and one more.
fn encode<const WIDTH: usize>(
    rows: impl Iterator<Item = [u64; WIDTH]>,
    bytes_max: usize,
) -> Vec<u8> {
    let mut out = Vec::new();
    for row in rows {
        if out.len() >= bytes_max {
            break;
        }
        for number in row {
            out.varint(number);
        }
    }
    out
}

fn rows<const WIDTH: usize, T>(
    response: &Response<ClusterHealth>,
    key: &'static str,
    parse: impl Fn(&ClusterView, [u64; WIDTH]) -> Option<T>,
) -> Vec<T> {
    let Some(view) = &response.get_ref().view else { return Vec::new() };
    let mut reader = Reader::new(value(response.metadata(), key).unwrap_or_default());
    let numbers: Vec<u64> = std::iter::from_fn(|| reader.varint().ok()).collect();
    numbers.as_chunks::<WIDTH>().0.iter().filter_map(|row| parse(view, *row)).collect()
}

fn put(metadata: &mut MetadataMap, key: &'static str, value: &[u8]) {
    metadata.insert_bin(key, MetadataValue::from_bytes(value));
}

fn value(metadata: &MetadataMap, key: &'static str) -> Option<Bytes> {
    metadata.get_bin(key)?.to_bytes().ok()
}
