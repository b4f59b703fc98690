//! The documented JSON of the messages whose fields cannot be printed as they are.

use coterie_proto::{Advice, ClusterHealth, ReturnedData, WayOut};
use serde_json::{Map, Value, json};

/// The fields about disk space and healing in the document of `status`.
pub(super) fn capacity(health: &ClusterHealth) -> Map<String, Value> {
    let capacity = health.capacity();
    let refused = capacity.refused_removals.iter().map(|it| (it.name.clone(), json!(it.reason)));
    let returned = health.returned().map(|(name, data)| (name.to_owned(), returned_data(data)));
    without_empty(json!({
        "headroom_warning": capacity.headroom_warning,
        "healing_note": capacity.healing_note,
        "receivers_low_on_space": capacity.receivers_low_on_space,
        "further_changes": capacity.further_changes,
        "refused_removals": refused.collect::<Map<_, _>>(),
        "healing": capacity.healing,
        "is_healing": capacity.is_healing,
        "returned": returned.collect::<Map<_, _>>(),
        "advice": advice(&capacity.advice),
    }))
}

/// `ACT_ADD_NODES` with the prefix `ACT_` becomes `add_nodes`.
pub(super) fn enum_name(protobuf_name: &str, prefix: &str) -> String {
    protobuf_name.trim_start_matches(prefix).to_lowercase()
}

pub fn advice(all: &[Advice]) -> Value {
    let document = |advice: &Advice| {
        let problem = enum_name(advice.problem().as_str_name(), "PROBLEM_");
        let ways_out: Vec<Value> = advice.ways_out.iter().map(way_out).collect();
        json!({ "problem": problem, "goal": advice.goal, "ways_out": ways_out })
    };
    all.iter().map(document).collect()
}

fn returned_data(data: &ReturnedData) -> Value {
    let directories = || data.quarantined.iter();
    let deletable = directories().filter(|it| it.is_deletable).map(|it| json!(it.path));
    json!({
        "is_delivering": data.is_delivering,
        "holds_join": data.holds_join,
        "delivered": data.delivered,
        "refused": data.refused,
        "refused_path": data.refused_path,
        "quarantined": directories().map(|it| json!([it.path, it.bytes])).collect::<Value>(),
        "deletable": deletable.collect::<Value>(),
    })
}

fn way_out(way: &WayOut) -> Value {
    Value::Object(without_empty(json!({
        "act": enum_name(way.act().as_str_name(), "ACT_"),
        "nodes": way.nodes,
        "command": way.command,
        "flags": way.flags,
        "bytes": way.bytes,
        "new_nodes": way.new_nodes,
        "text": way.text,
    })))
}

pub(super) fn without_empty(object: Value) -> Map<String, Value> {
    let Value::Object(mut fields) = object else { return Map::new() };
    fields.retain(|_, value| match value {
        Value::Null => false,
        Value::Bool(is_set) => *is_set,
        Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    });
    fields
}
