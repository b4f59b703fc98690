//! Parses the JSON steps of `register transact`.
//!
//! It refuses whatever it does not use, and `null`: a misspelt or missing condition must not turn into
//! an unconditional write.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::register_item;
use coterie_client::registers::{Condition, Query, Step};
use coterie_protocol::model::register::Transaction;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::args::bounds;
use super::output::Verb;
use super::query::range_of;
use crate::data::name::shown_bytes;
use crate::data::range::Bound;
use crate::data::transfer::syntax::Fields;
use crate::support::args;

/// Programs such as jq round a JSON number from this size on.
const INEXACT_MIN: u64 = 1 << 53;
const OPS: &str =
    "get, set, delete, increment, expire, require_empty, require_unchanged or delete_range";

/// A step, and what the output needs to know about it.
#[derive(Debug)]
pub(super) struct ParsedStep {
    /// The item's sort key. A step on a range has none, so its `op` labels it in the output instead.
    pub(super) sort: Bytes,
    pub(super) is_on_range: bool,
    /// `None` for a get, and for a condition on a range.
    pub(super) verb: Option<Verb>,
    pub(super) step: Step,
}

/// The fields of a step that have not been used yet, with their JSON text.
struct Unused<'a>(BTreeMap<Cow<'a, str>, &'a str>);

/// # Errors
/// A sentence that names the first mistake.
pub(super) fn parse(group: &[u8], json: &[u8]) -> Result<Vec<ParsedStep>, String> {
    if !json.trim_ascii_start().starts_with(b"[") {
        return Err(r#"the steps must be a JSON array, such as [{"op":"get","sort":"a"}]"#.into());
    }
    let all: Vec<&RawValue> = serde_json::from_slice(json)
        .map_err(|error| format!("the steps are not valid JSON: {error}"))?;
    if !(1..=Transaction::KEYS_MAX).contains(&all.len()) {
        return Err(format!(
            "a transaction must have 1 to {} steps, but this one has {}",
            Transaction::KEYS_MAX,
            all.len()
        ));
    }
    let mut steps: Vec<ParsedStep> = Vec::new();
    for (index, json) in all.into_iter().enumerate() {
        let step = parse_step(group, json.get()).map_err(|why| format!("steps[{index}]: {why}"))?;
        if let Some(first) = steps
            .iter()
            .position(|other| other.sort == step.sort && !other.is_on_range && !step.is_on_range)
        {
            return Err(format!(
                "steps[{first}] and steps[{index}] have the same sort key, {}; an item can have \
                 only one step",
                shown_bytes(&step.sort)
            ));
        }
        steps.push(step);
    }
    Ok(steps)
}

fn parse_step(group: &[u8], json: &str) -> Result<ParsedStep, String> {
    let mut fields = Unused::of(json)?;
    let op: String =
        fields.take("op", OPS)?.ok_or_else(|| format!("`op` is missing; use {OPS}"))?;
    let on_range =
        |verb, step| ParsedStep { sort: op.clone().into(), is_on_range: true, verb, step };
    let parsed = match op.as_str() {
        "require_empty" => on_range(None, Step::require_empty(range(&mut fields)?)),
        "delete_range" => on_range(Some(Verb::Delete), Step::delete_range(range(&mut fields)?)),
        "require_unchanged" => {
            let version: String =
                fields.take("range_version", "a string")?.ok_or("`range_version` is missing")?;
            let version =
                args::base64(&version).map_err(|why| format!("`range_version`: {why}"))?;
            on_range(None, Step::require_unchanged(version.into()))
        }
        _ => on_item(group, &op, &mut fields)?,
    };
    match fields.0.keys().next() {
        Some(name) => Err(format!(
            "`{op}` has no field {}; see `coterie register transact --help`",
            shown_bytes(name.as_bytes())
        )),
        None => Ok(parsed),
    }
}

fn range(fields: &mut Unused) -> Result<Query, String> {
    let mut given = Vec::new();
    for (name, bound) in [
        ("prefix", Bound::Prefix),
        ("gte", Bound::Gte),
        ("gt", Bound::Gt),
        ("lte", Bound::Lte),
        ("lt", Bound::Lt),
    ] {
        given.extend(fields.bytes(name)?.map(|sort| (bound, sort)));
    }
    if given.is_empty() != fields.flag("all")? {
        return Err("give either `all`, or any of `prefix`, `gte`, `gt`, `lte` and `lt`".to_owned());
    }
    Ok(range_of(given.into_iter())?)
}

fn on_item(group: &[u8], op: &str, fields: &mut Unused) -> Result<ParsedStep, String> {
    let sort = fields.bytes("sort")?.ok_or("`sort` is missing")?;
    register_item::encode(group, &sort).map_err(|why| why.to_string())?;
    let (verb, step) = match op {
        "get" => (None, Step::get(sort.clone())),
        "set" => (Some(Verb::Set), set(sort.clone(), fields)?),
        "delete" => (Some(Verb::Delete), Step::delete(sort.clone())),
        "increment" => (Some(Verb::Increment), increment(sort.clone(), fields)?),
        "expire" => (Some(Verb::Expire), expire(sort.clone(), fields)?),
        _ => return Err(format!("`op` must be {OPS}, but is {}", shown_bytes(op.as_bytes()))),
    };
    let step = condition(fields)?.into_iter().fold(step, Step::when);
    Ok(ParsedStep { sort, is_on_range: false, verb, step })
}

fn set(sort: Bytes, fields: &mut Unused) -> Result<Step, String> {
    let value = fields.bytes("value")?.ok_or("`set` needs `value` or `value_b64`")?;
    let step = fields.ttl()?.into_iter().fold(Step::set(sort, value), Step::ttl);
    let keeps_ttl = fields.take("keep_ttl", "true or false")?.unwrap_or(false);
    Ok(if keeps_ttl { step.keep_ttl() } else { step })
}

fn increment(sort: Bytes, fields: &mut Unused) -> Result<Step, String> {
    let delta = fields.take("delta", "a 64-bit integer")?.unwrap_or(1);
    Ok(fields.ttl()?.into_iter().fold(Step::increment(sort, delta), Step::ttl))
}

fn expire(sort: Bytes, fields: &mut Unused) -> Result<Step, String> {
    let ttl = fields.ttl()?;
    if ttl.is_some() == fields.flag("never")? {
        return Err("`expire` needs either `ttl` or `never`".to_owned());
    }
    Ok(Step::expire(sort, ttl))
}

fn condition(fields: &mut Unused) -> Result<Option<Condition>, String> {
    let conditions = [
        fields.flag("if_absent")?.then_some(Condition::Absent),
        fields.flag("if_present")?.then_some(Condition::Present),
        fields.0.remove("if_version").map(version).transpose()?.map(Condition::Version),
        fields.bytes("if_value")?.map(Condition::Value),
        bounds(
            fields.take("if_at_least", "a 64-bit integer")?,
            fields.take("if_at_most", "a 64-bit integer")?,
        ),
    ];
    let mut given = conditions.into_iter().flatten();
    let first = given.next();
    if given.next().is_some() {
        return Err("a step can have only one condition".to_owned());
    }
    Ok(first)
}

fn version(json: &str) -> Result<u64, String> {
    let version = match serde_json::from_str::<String>(json) {
        Ok(digits) => digits.parse().ok(),
        Err(_) => json.parse().ok().filter(|number| *number < INEXACT_MIN),
    };
    version.ok_or_else(|| "`if_version` must be a version in a string, as -o json prints it".into())
}

impl<'a> Unused<'a> {
    fn of(json: &'a str) -> Result<Self, String> {
        let fields: Fields =
            serde_json::from_str(json).map_err(|_| "a step must be a JSON object")?;
        let mut unused = BTreeMap::new();
        for (name, json) in fields.into_pairs() {
            if unused.insert(name.clone(), json).is_some() {
                return Err(format!("{} is given twice", shown_bytes(name.as_bytes())));
            }
        }
        Ok(Self(unused))
    }

    fn take<T: DeserializeOwned>(&mut self, name: &str, wanted: &str) -> Result<Option<T>, String> {
        let parsed = self.0.remove(name).map(serde_json::from_str).transpose();
        parsed.map_err(|_| format!("`{name}` must be {wanted}"))
    }

    /// `false` is refused, because `"if_present": false` could mean absent or no condition.
    fn flag(&mut self, name: &str) -> Result<bool, String> {
        match self.0.remove(name) {
            None => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(format!("`{name}` must be true, or be left out")),
        }
    }

    /// Text under `name`, or base64 under `name_b64`.
    fn bytes(&mut self, name: &str) -> Result<Option<Bytes>, String> {
        let encoded_name = format!("{name}_b64");
        let text: Option<String> = self.take(name, "a string")?;
        let encoded: Option<String> = self.take(&encoded_name, "a string")?;
        match (text, encoded) {
            (text, None) => Ok(text.map(Bytes::from)),
            (None, Some(encoded)) => {
                args::base64(&encoded).map(Some).map_err(|why| format!("`{encoded_name}`: {why}"))
            }
            (Some(_), Some(_)) => Err(format!("give `{name}` or `{encoded_name}`, but not both")),
        }
    }

    fn ttl(&mut self) -> Result<Option<Duration>, String> {
        let text: Option<String> = self.take("ttl", r#"a duration in a string, such as "30m""#)?;
        text.map(|text| args::some_time(&text)).transpose().map_err(|why| format!("`ttl`: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(json: &str) -> Result<Vec<Step>, String> {
        Ok(parse(b"g", json.as_bytes())?.into_iter().map(|it| it.step).collect())
    }

    #[test]
    fn every_field_reaches_its_step() {
        let json = r#"[
            {"op": "get", "sort": "", "if_version": "18446744073709551615"},
            {"op": "set", "sort": "a", "value": "\u0000ä", "ttl": "1m", "keep_ttl": true},
            {"op": "set", "sort_b64": "/w==", "value_b64": "/gA=", "if_absent" : true },
            {"op": "delete", "sort": "b", "if_value_b64": "/w=="},
            {"op": "increment", "sort": "c", "if_version": 0},
            {"op": "increment", "sort": "d", "delta": -3, "ttl": "1m", "if_present": true},
            {"op": "expire", "sort": "e", "ttl": "1m", "if_value": ""},
            {"op": "expire", "sort": "f", "never": true}
        ]"#;
        let minute = Duration::from_secs(60);
        let expected = vec![
            Step::get("").when(Condition::Version(u64::MAX)),
            Step::set("a", "\0ä").ttl(minute).keep_ttl(),
            Step::set(vec![0xff], vec![0xfe, 0]).when(Condition::Absent),
            Step::delete("b").when(Condition::Value(vec![0xff].into())),
            Step::increment("c", 1).when(Condition::Version(0)),
            Step::increment("d", -3).ttl(minute).when(Condition::Present),
            Step::expire("e", Some(minute)).when(Condition::Value(Bytes::new())),
            Step::expire("f", None),
        ];
        assert_eq!(parsed(json), Ok(expected));
    }

    #[test]
    fn a_mistake_in_a_step_is_named() {
        for (fields, expected) in [
            (r#""value":"v""#, "`op` is missing"),
            (
                r#""op":"put""#,
                "`op` must be get, set, delete, increment, expire, require_empty, require_unchanged or delete_range, but is `put`",
            ),
            (r#""op":"get","sort":"b""#, "`sort` is given twice"),
            (r#""op":"get","sort_b64":"YQ==""#, "give `sort` or `sort_b64`"),
            (r#""op":"set""#, "`set` needs `value`"),
            (r#""op":"set","value":1"#, "`value` must be a string"),
            (r#""op":"set","value_b64":"!""#, "`value_b64`: invalid base64"),
            (r#""op":"set","value":"v","ttl":60"#, "`ttl` must be a duration"),
            (r#""op":"set","value":"v","ttl":"0s""#, "`ttl`: the duration must be greater"),
            (r#""op":"delete","ttl":"1m""#, "`delete` has no field `ttl`"),
            (r#""op":"delete","if_absnet":true"#, "`delete` has no field `if_absnet`"),
            (r#""op":"delete","if_present":false"#, "`if_present` must be true"),
            (r#""op":"delete","if_value":null"#, "`if_value` must be a string"),
            (r#""op":"delete","if_version":null"#, "`if_version` must be"),
            (r#""op":"delete","if_version":"""#, "`if_version` must be"),
            (r#""op":"delete","if_version":9007199254740992"#, "`if_version` must be"),
            (r#""op":"delete","if_absent":true,"if_value":"v""#, "a step can have only one"),
            (r#""op":"increment","delta":1.5"#, "`delta` must be a 64-bit integer"),
            (r#""op":"expire""#, "`expire` needs either"),
            (r#""op":"expire","ttl":"1m","never":true"#, "`expire` needs either"),
        ] {
            let json = format!(r#"[{{"op":"get","sort":"z"}},{{"sort":"a",{fields}}}]"#);
            let why = parsed(&json).unwrap_err();
            assert!(why.starts_with(&format!("steps[1]: {expected}")), "{fields}: {why}");
        }
    }

    #[test]
    fn the_steps_must_be_an_array_of_up_to_256_different_items() {
        let gets = |sorts: Vec<String>| {
            let steps = sorts.iter().map(|sort| format!(r#"{{"op":"get","sort":"{sort}"}}"#));
            format!("[{}]", steps.collect::<Vec<_>>().join(","))
        };
        let numbered = |count: u32| gets((0..count).map(|it| it.to_string()).collect());
        assert_eq!(parsed(&numbered(256)).unwrap().len(), 256);
        for (json, expected) in [
            (numbered(257), "1 to 256 steps, but this one has 257"),
            (numbered(0), "1 to 256 steps, but this one has 0"),
            (gets(vec!["a".into(), "a".into()]), "steps[0] and steps[1] have the same sort key"),
            (gets(vec!["a".repeat(4092)]), "steps[0]: a sort key in this group is limited"),
            (numbered(1) + "[]", "not valid JSON: trailing characters"),
            (r#"[["get","a"]]"#.into(), "steps[0]: a step must be a JSON object"),
            (r#"{"op":"get","sort":"a"}"#.into(), "must be a JSON array"),
            (String::new(), "must be a JSON array"),
        ] {
            let why = parsed(&json).unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }
}
