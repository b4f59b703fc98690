//! The JSON of `coterie top` and of the console's Top view, and the sentences that both show.

use coterie_base::ColdSort as _;
use coterie_base::text::{count, put_bytes, some_of};
use coterie_proto::top_key::Kind;
use coterie_proto::{BusyKey, LargeKey, SlowRequest, TopKey, TopResponse};
use serde_json::{Value, json};

use super::keys;
use super::traffic::WINDOW_SECONDS;

pub fn document(top: &TopResponse) -> Value {
    let missing = top.missing.iter().map(|it| json!({"name": it.name, "reason": it.reason}));
    json!({
        "summary": summary(top),
        "warnings": warnings(top),
        "nodes": top.nodes,
        "missing": missing.collect::<Value>(),
        "unmeasured": top.unmeasured,
        "window_seconds": WINDOW_SECONDS,
        "requests_per_second": top.requests_per_second,
        "busiest": top.busiest.iter().map(busy).collect::<Value>(),
        "largest": top.largest.iter().map(large).collect::<Value>(),
        "slow_threshold_micros": top.slow_threshold_micros,
        "slow": top.slow.iter().map(slow).collect::<Value>(),
    })
}

pub fn summary(top: &TopResponse) -> String {
    let (rate, all) = (top.requests_per_second, count(top.nodes.into(), "node"));
    let nodes = match top.missing.len() {
        0 => all,
        missing => format!("{} of {all}", (top.nodes as usize).saturating_sub(missing)),
    };
    let decimals = usize::from(rate < 100.0);
    format!("{rate:.decimals$} requests/s on {nodes}, over the last {WINDOW_SECONDS} s")
}

/// What the figures leave out.
pub fn warnings(top: &TopResponse) -> Vec<String> {
    let mut missing: Vec<_> = top.missing.iter().collect();
    missing.cold_sort_by_key(|it| &it.reason);
    let by_reason = missing.chunk_by(|a, b| a.reason == b.reason).map(|nodes| {
        let names: Vec<String> = nodes.iter().map(|it| it.name.clone()).collect();
        format!("the figures leave out {}: {}", some_of(&names, ", "), nodes[0].reason)
    });
    let unmeasured = (!top.unmeasured.is_empty()).then(|| {
        format!(
            "{} may have missed large keys; `coterie top --scan` finds them",
            some_of(&top.unmeasured, ", ")
        )
    });
    by_reason.chain(unmeasured).collect()
}

pub fn kind(key: Option<&TopKey>) -> &'static str {
    match key.map(TopKey::kind) {
        Some(Kind::Key) => "key",
        Some(Kind::Group) => "group",
        Some(Kind::Register) => "register",
        Some(Kind::Unspecified) | None => "hidden",
    }
}

pub fn large(row: &LargeKey) -> Value {
    let mut fields = json!({"bytes": row.bytes, "at_least": row.at_least});
    if row.items > 0 {
        fields["items"] = row.items.into();
    }
    with_key(row.key.as_ref(), fields)
}

fn busy(row: &BusyKey) -> Value {
    let fields = json!({
        "share": row.share,
        "reads_per_second": row.reads_per_second,
        "writes_per_second": row.writes_per_second,
    });
    with_key(row.key.as_ref(), fields)
}

fn slow(row: &SlowRequest) -> Value {
    let details = row.details.clone().unwrap_or_default();
    let known = |text: &String| Some(text.clone()).filter(|it| !it.is_empty());
    let fields = json!({
        "operation": row.operation,
        "duration_micros": row.duration_micros,
        "age_ms": row.age_ms,
        "outcome": row.outcome,
        "coordinator": row.coordinator,
        "forwarded_to": known(&row.forwarded_to),
        "waited_for": row.waited_for,
        "scope": details.scope().label(),
        "batch_size": details.batch_size.max(1),
        "client": known(&details.client),
        "client_name": known(&details.client_name),
        "library": known(&details.library),
        "user": known(&details.user),
    });
    with_key(row.key.as_ref(), fields)
}

fn with_key(key: Option<&TopKey>, mut fields: Value) -> Value {
    fields["kind"] = kind(key).into();
    let Some(key) = key else { return fields };
    put_bytes(&mut fields, "key", &key.name);
    if key.kind() == Kind::Register {
        fields["database"] = key.database.into();
    }
    if let Some(item) = keys::register_item(key) {
        put_bytes(&mut fields, "group", &item.group);
        put_bytes(&mut fields, "sort", &item.sort);
    }
    if !key.replicas.is_empty() {
        fields["replicas"] = key.replicas.clone().into();
    }
    fields
}
