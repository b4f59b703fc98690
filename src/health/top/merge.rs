//! Merges the reports of all nodes into what one caller may see.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use coterie_base::ColdSort as _;
use coterie_proto::request_details::Scope;
use coterie_proto::top_key::Kind;
use coterie_proto::{
    BusyKey, LargeKey, MissingNode, RequestDetails, SlowRequest, TopKey, TopResponse,
};
use coterie_protocol::ring::View;

use super::keys;
use super::report::{NodeTop, Sampled};

/// Fewer samples of a key may be chance.
const SAMPLES_MIN: u32 = 5;
/// A key with this share is always listed. It leaves a key with 5% a margin for the sampling error.
const SHARE_ALWAYS: f64 = 0.035;
/// A key with this share is listed if it is also much busier than the typical key.
const SHARE_MIN: f64 = 0.01;

/// The name of each node, and its report or why it has none.
pub type Reports = Vec<(String, Result<NodeTop, String>)>;

pub fn merge(
    all: &Reports,
    limit: usize,
    view: Option<&View>,
    may_read: impl Fn(&[u8]) -> bool,
) -> TopResponse {
    let shown = |key: &TopKey| may_read(&keys::guarded_name(key)).then(|| with_replicas(key, view));
    let mut top =
        TopResponse { nodes: all.len().try_into().unwrap_or(u32::MAX), ..TopResponse::default() };
    let mut reports = Vec::new();
    for (name, report) in all {
        match report {
            Ok(report) => {
                top.unmeasured.extend((!report.is_measured).then(|| name.clone()));
                top.requests_per_second += report.requests_per_second;
                top.slow_threshold_micros =
                    top.slow_threshold_micros.max(report.slow_threshold_micros);
                reports.push(report);
            }
            Err(why) => top.missing.push(MissingNode { name: name.clone(), reason: why.clone() }),
        }
    }
    top.busiest = busiest(&reports, top.requests_per_second, limit, shown);
    // Shares leave these out, so that a flood of pings hides no busy key.
    top.requests_per_second += reports.iter().map(|it| it.keyless_per_second).sum::<f64>();
    // Keys that the caller may not read must not crowd out those that it may. Only the largest key and the largest
    // group of those are listed, without their names.
    let is_readable =
        |key: &Option<TopKey>| key.as_ref().is_some_and(|it| may_read(&keys::guarded_name(it)));
    let all_large = reports.iter().flat_map(|it| it.largest.clone());
    let (own, hidden) = all_large.partition(|it| is_readable(&it.key));
    top.largest = [largest(own, limit), largest(hidden, 1)].concat();
    top.largest.cold_sort_by_key(|it| Reverse(it.bytes));
    for row in &mut top.largest {
        row.key = row.key.as_ref().and_then(shown);
    }
    for mut request in slow(&reports, limit, is_readable) {
        // A prefix, a pattern or a channel belongs to no one partition, so it has no replicas to show.
        request.key = match request.details.as_ref().map_or(Scope::Key, RequestDetails::scope) {
            Scope::Key => request.key.as_ref().and_then(shown),
            _ => request.key.filter(|key| may_read(&keys::guarded_name(key))),
        };
        top.slow.push(request);
    }
    top
}

/// The largest `limit` keys and as many groups. Of several copies, the largest counts.
pub fn largest(mut all: Vec<LargeKey>, limit: usize) -> Vec<LargeKey> {
    all.sort_by_cached_key(|it| (Reverse(it.bytes), it.at_least, it.key.as_ref().map(TopKey::id)));
    let (mut seen, mut counts) = (BTreeSet::new(), [0; 2]);
    all.retain(|row| {
        row.key.as_ref().filter(|key| seen.insert(key.id())).is_some_and(|key| {
            let count = &mut counts[usize::from(key.kind() == Kind::Group || row.items > 0)];
            *count += 1;
            *count <= limit
        })
    });
    all
}

fn busiest(
    reports: &[&NodeTop],
    total: f64,
    limit: usize,
    shown: impl Fn(&TopKey) -> Option<TopKey>,
) -> Vec<BusyKey> {
    let all = Sampled::sum(reports.iter().flat_map(|it| it.sampled.iter().cloned()));
    // Under uniform traffic, the counts are Poisson distributed around their median. A key stands out from that if it
    // is four standard deviations above the median, and also at least twice as busy.
    let typical = all.get(all.len() / 2).map_or(0.0, |it| f64::from(it.samples));
    let by_chance = (typical + 4.0 * typical.sqrt()).max(2.0 * typical);
    let stands_out = |it: &&Sampled| {
        let share_min = if f64::from(it.samples) >= by_chance { SHARE_MIN } else { SHARE_ALWAYS };
        it.samples >= SAMPLES_MIN && it.rate() >= share_min * total
    };
    // The keys that the caller may not read are summed into one row without a name, beyond the limit.
    let (mut rows, mut hidden) = (Vec::new(), BusyKey::default());
    for one in all.iter().filter(stands_out) {
        let mut row = BusyKey { key: shown(&one.key), ..BusyKey::default() };
        let sum = if row.key.is_some() { &mut row } else { &mut hidden };
        sum.reads_per_second += one.reads_per_second;
        sum.writes_per_second += one.writes_per_second;
        sum.share += one.rate() / total;
        rows.extend(row.key.is_some().then_some(row));
    }
    rows.truncate(limit);
    rows.extend((hidden.share > 0.0).then_some(hidden));
    rows.cold_sort_by(|a, b| b.share.total_cmp(&a.share));
    rows
}

/// The replica that ran a forwarded request knows better what it waited for.
fn slow(
    reports: &[&NodeTop],
    limit: usize,
    is_readable: impl Fn(&Option<TopKey>) -> bool,
) -> Vec<SlowRequest> {
    let served = reports.iter().flat_map(|it| &it.served);
    let served: HashMap<u64, _> = served.filter_map(|it| Some((it.call?, &it.request))).collect();
    let mut all: Vec<_> = reports.iter().flat_map(|it| &it.slow).collect();
    // Requests that the caller may read get the places first. The rows are then ordered by age alone.
    all.sort_by_cached_key(|it| (!is_readable(&it.request.key), it.request.age_ms));
    all.truncate(limit);
    all.cold_sort_by_key(|it| it.request.age_ms);
    let newest = all.into_iter().map(|slow| {
        let there = slow.call.and_then(|call| served.get(&call).copied());
        let best = there.filter(|it| !it.waited_for.is_empty()).unwrap_or(&slow.request);
        let (waited_for, details) = (best.waited_for.clone(), slow.details.clone());
        SlowRequest { waited_for, details, ..slow.request.clone() }
    });
    newest.collect()
}

fn with_replicas(key: &TopKey, view: Option<&View>) -> TopKey {
    let names = view.and_then(|view| {
        let partition = keys::partition(key, view.partitions())?;
        Some(view.reads().replica_names(partition).map(ToString::to_string))
    });
    TopKey { replicas: names.into_iter().flatten().collect(), ..key.clone() }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::{Duration, Instant};

    use coterie_protocol::model::register::RegisterKey;

    use super::*;
    use crate::top::traffic::Traffic;

    /// The names and shares of the busiest keys, after requests that go to the nodes in turn.
    fn busy(nodes: u32, rate: u32, seconds: u32, key: impl Fn(u32) -> u32) -> Vec<(u32, f64)> {
        let start = Instant::now();
        let traffic: Vec<_> = (0..nodes).map(|_| Traffic::new(start)).collect();
        let time = |request| start + Duration::from_secs(1) * request / rate;
        for request in 0..rate * seconds {
            let key = RegisterKey::new(&key(request).to_le_bytes()).unwrap();
            traffic[(request % nodes) as usize].count_register(time(request), &key, false);
        }
        let report = |it: &Traffic| it.report(time(rate * seconds)).cut(nodes as usize);
        let reports = traffic.iter().map(|it| (String::new(), Ok(report(it)))).collect();
        let top = merge(&reports, 10, None, |_| true);
        assert!((top.requests_per_second - f64::from(rate)).abs() < 0.01);
        let name = |key: TopKey| u32::from_le_bytes(key.name[..].try_into().unwrap());
        top.busiest.into_iter().map(|it| (name(it.key.unwrap()), it.share)).collect()
    }

    #[test]
    fn a_periodic_key_with_a_twentieth_of_the_traffic_is_found_at_any_rate() {
        for (nodes, rate) in [(1, 20), (97, 20), (3, 50_000)] {
            let found = busy(nodes, rate, 10, |at| if at % 20 == 0 { 0 } else { at });
            assert_matches!(found[..], [(0, 0.035..0.065)], "{nodes} {rate}: {found:?}");
        }
    }

    #[test]
    fn requests_without_a_key_count_in_the_rate_and_hide_no_busy_key() {
        let now = Instant::now();
        let (traffic, key) = (Traffic::new(now), RegisterKey::new(b"hot").unwrap());
        (0..10).for_each(|_| traffic.count_register(now, &key, false));
        (0..990).for_each(|_| traffic.count_keyless(now));
        let reports = vec![(String::new(), Ok(traffic.report(now)))];
        let top = merge(&reports, 10, None, |_| true);
        assert!((top.requests_per_second - 1000.0).abs() < 0.01);
        assert!((top.busiest[0].share - 1.0).abs() < 0.01);
    }

    #[test]
    fn neither_uniform_traffic_nor_a_key_that_has_cooled_is_listed() {
        for (rate, keys) in [(20, 100), (5_000, 100), (5_000, 1_000_000)] {
            assert_eq!(busy(1, rate, 10, |at| at % keys), [], "{rate} {keys}");
        }
        assert_eq!(busy(1, 100, 30, |at| if at < 2_000 { 0 } else { at }), []);
    }
}
