//! Parses the steps of `Transact`, `Commit` and `LoadMany` requests.

use std::collections::BTreeMap;

use coterie_proto as proto;
use coterie_proto::commit_step::{Bounded, Kind};
use coterie_proto::transact_step;
use coterie_proto::transact_step::Action;
use coterie_protocol::model::register::{
    Condition, RangeAction, RangeStep, Ranges, RegisterKey, SortRange, Transaction,
    TransactionBody, TransactionStep, TurnLimit, Value, Write,
};
use tonic::Status;

use super::range_steps::OnRange;
use super::registers::checked_kind;
use crate::ports::request::Fields;

/// Validated steps. They are within the limits of a [`Transaction`], and name distinct registers of one slot.
#[derive(Default)]
pub(super) struct Steps {
    /// Each with its index in the request.
    pub(super) items: Vec<(usize, Step)>,
    pub(super) ranges: Vec<(usize, OnRange)>,
    /// A key of the slot, unless the steps are those of a `Transact`.
    group: Option<RegisterKey>,
}

pub(super) struct Step {
    pub(super) key: RegisterKey,
    pub(super) action: TransactionStep,
}

impl Step {
    /// Whether its result depends on the register's state.
    pub(super) fn reveals_state(&self) -> bool {
        let TransactionStep { condition, write } = &self.action;
        let replaces = matches!(write, Some(Write::Delete | Write::Set { keep_ttl: false, .. }));
        condition.is_some() || !replaces
    }
}

impl Steps {
    pub(super) fn transaction(&self) -> Option<Transaction> {
        let (keys, steps) =
            self.items.iter().map(|(_, it)| (it.key.clone(), it.action.clone())).unzip();
        let Some(group) = self.group.clone() else {
            return Transaction::new(keys, TransactionBody::Steps(steps));
        };
        let on_ranges = self.ranges.iter().map(|(_, it)| it.step.clone()).collect();
        Transaction::with_ranges(keys, steps, Ranges { group, steps: on_ranges })
    }

    fn check(self, mut fields: Fields, list: &str) -> Result<Self, Status> {
        let mut seen = BTreeMap::new();
        for (index, step) in &self.items {
            if let Some(earlier) = seen.insert(&step.key, index) {
                let why =
                    format!("an item can have only one step, and {list}[{earlier}] has this one");
                fields.refuse::<()>(&format!("{list}[{index}].sort"), why);
            }
        }
        let bytes: usize = self.items.iter().map(|it| it.1.action.value_bytes()).sum();
        if bytes > Transaction::BYTES_MAX {
            let why = format!(
                "the values of a transaction are limited to {} bytes in total, but these have {bytes}",
                Transaction::BYTES_MAX
            );
            fields.refuse::<()>(list, why);
        }
        if self.ranges.len() > Ranges::STEPS_MAX {
            let why = format!("at most {} steps can be on ranges", Ranges::STEPS_MAX);
            fields.refuse::<()>(list, why);
        }
        if fields.any_refused() { Err(fields.into_status()) } else { Ok(self) }
    }
}

pub(super) fn parse(
    message: proto::TransactRequest,
    value_bytes_max: usize,
) -> Result<Steps, Status> {
    let mut fields = Fields::default();
    if fields.register_item(&message.group, b"").is_none() {
        return Err(fields.into_status());
    }
    let steps =
        message.steps.into_iter().map(|it| proto::CommitStep { kind: Some(Kind::Item(it)) });
    let message =
        proto::CommitRequest { group: message.group, steps: steps.collect(), deadline: None };
    // A `Transact` is parsed as a `Commit` that has only steps on items. Without a group, `Steps::transaction` builds
    // the plain form of a transaction, which has no ranges.
    Ok(Steps { group: None, ..parse_commit(message, value_bytes_max)? })
}

pub(super) fn parse_commit(
    message: proto::CommitRequest,
    value_bytes_max: usize,
) -> Result<Steps, Status> {
    let proto::CommitRequest { group: name, steps, .. } = message;
    let mut fields = Fields::default();
    let is_on_item =
        |it: &proto::CommitStep| matches!(it.kind, Some(Kind::Item(_) | Kind::Bounded(_)));
    // A single step on an item may go without a group. Its sort key is then the whole name of a register.
    let is_alone = name.is_empty() && matches!(&steps[..], [only] if is_on_item(only));
    let group = if is_alone { None } else { fields.register_item(&name, b"") };
    if !(1..=Transaction::KEYS_MAX).contains(&steps.len()) {
        let why = format!(
            "a transaction must have 1 to {} steps, but this one has {}",
            Transaction::KEYS_MAX,
            steps.len()
        );
        fields.refuse::<()>("steps", why);
    }
    if fields.any_refused() {
        return Err(fields.into_status());
    }
    let mut parsed = Steps::default();
    for (index, step) in steps.into_iter().enumerate() {
        fields.in_element("steps", index, |fields| {
            let on_range = match (step.kind, &group) {
                (Some(Kind::Item(step)), _) => {
                    let step = parse_step(fields, &name, step, value_bytes_max);
                    return parsed.items.extend(step.map(|it| (index, it)));
                }
                (Some(Kind::Bounded(step)), _) => {
                    let step = parse_bounded(fields, &name, step, value_bytes_max);
                    return parsed.items.extend(step.map(|it| (index, it)));
                }
                (Some(Kind::RequireEmpty(range)), Some(group)) => {
                    // `Require` takes the digest of the range's items, and that of an empty range is 0.
                    Some(OnRange::parse(fields, group, &range, RangeAction::Require(0)))
                }
                (Some(Kind::RequireUnchanged(version)), Some(group)) => {
                    OnRange::unchanged(fields, group, version)
                }
                (Some(Kind::DeleteRange(range)), Some(group)) => {
                    Some(OnRange::parse(fields, group, &range, RangeAction::Delete))
                }
                // It may be a kind that only a later release knows, so the others must not run without it.
                (None, _) | (_, None) => {
                    fields.refuse("kind", "set a kind that this node knows".to_owned())
                }
            };
            parsed.ranges.extend(on_range.map(|it| (index, it)));
        });
    }
    parsed.group = group.or_else(|| Some(parsed.items.first()?.1.key.clone()));
    parsed.check(fields, "steps")
}

pub(super) fn parse_load(
    message: proto::RegisterGroupLoadRequest,
    value_bytes_max: usize,
) -> Result<Steps, Status> {
    let proto::RegisterGroupLoadRequest {
        registers,
        group,
        sort_prefixes,
        missing_only,
        close,
        reopen,
        owner,
        ..
    } = message;
    let (mut fields, mut parsed) = (Fields::default(), Steps::default());
    let is_alone = registers.is_empty() && sort_prefixes.is_empty();
    match (close, reopen) {
        (None, None) => {}
        (Some(name), None) if is_alone => {
            return on_unit(&name, "close", RangeAction::Close(owner));
        }
        (None, Some(name)) if is_alone => {
            return on_unit(&name, "reopen", RangeAction::Reopen(owner));
        }
        (_, _) => {
            fields.refuse::<()>("close", "set close or reopen, and no other field".to_owned());
            return Err(fields.into_status());
        }
    }
    if !(1..=TurnLimit::ITEMS_MAX).contains(&registers.len()) {
        fields.refuse::<()>("registers", format!("give 1 to {}", TurnLimit::ITEMS_MAX));
        return Err(fields.into_status());
    }
    for (index, register) in registers.into_iter().enumerate() {
        let parse =
            |fields: &mut Fields| parse_register(fields, register, missing_only, value_bytes_max);
        parsed.items.extend(fields.in_element("registers", index, parse).map(|it| (index, it)));
    }
    let group = (!sort_prefixes.is_empty()).then(|| fields.register_item(&group, b"")).flatten();
    // The loaded items replace the ranges of `sort_prefixes`. With `missing_only`, nothing may be deleted, so any other
    // item in them fails the transaction instead.
    let action = if missing_only { RangeAction::RequireNoOthers } else { RangeAction::Delete };
    for (prefix, group) in sort_prefixes.into_iter().zip(group.iter().cycle()) {
        let range = proto::SortRange { prefix, ..proto::SortRange::default() };
        let index = parsed.items.len() + parsed.ranges.len();
        parsed.ranges.push((index, OnRange::parse(&mut fields, group, &range, action)));
    }
    parsed.group = group.or_else(|| Some(parsed.items.first()?.1.key.clone()));
    let slot = parsed.group.as_ref().map(RegisterKey::own_slot);
    if parsed.items.iter().any(|it| Some(it.1.key.own_slot()) != slot) {
        fields.refuse::<()>(
            "registers",
            "they must share a hash slot with each other and the group".to_owned(),
        );
    }
    parsed.check(fields, "registers")
}

/// The only step of a request that closes or reopens a *unit* for a restore. A unit is a register group, or all other
/// registers with one hash tag.
fn on_unit(name: &[u8], field: &str, action: RangeAction) -> Result<Steps, Status> {
    let Some(unit) = RegisterKey::new(name).and_then(|key| key.unit()) else {
        let mut fields = Fields::default();
        fields.refuse::<()>(field, "give the name of a register with a hash tag".to_owned());
        return Err(fields.into_status());
    };
    // The keys of a hash tag can start with anything, so the caller needs the write role for all keys.
    let name_prefix = if unit.name().starts_with(b"{") { Vec::new() } else { unit.name().into() };
    let step = RangeStep { range: SortRange::default(), action };
    Ok(Steps {
        items: Vec::new(),
        ranges: vec![(0, OnRange { name_prefix, step })],
        group: Some(unit),
    })
}

fn parse_register(
    fields: &mut Fields,
    register: proto::RegisterLoadRequest,
    missing_only: bool,
    value_bytes_max: usize,
) -> Option<Step> {
    if register.condition.is_some() {
        return fields.refuse("condition", "it must not be set".to_owned());
    }
    let key = fields.register_key(register.database, &register.key)?;
    let value = fields.value(register.value, value_bytes_max)?;
    let kind = checked_kind(fields, register.r#type, &value)? as u8;
    let ttl_ms = (register.ttl_ms != 0).then_some(register.ttl_ms);
    let write = if missing_only {
        Write::Fill { kind, value, ttl_ms }
    } else {
        Write::Set { kind, value, ttl_ms, keep_ttl: false }
    };
    Some(Step { key, action: TransactionStep { condition: None, write: Some(write) } })
}

fn parse_bounded(
    fields: &mut Fields,
    group: &[u8],
    bounded: Bounded,
    value_bytes_max: usize,
) -> Option<Step> {
    let Bounded { step, at_least, at_most } = bounded;
    let mut step = parse_step(fields, group, step.unwrap_or_default(), value_bytes_max)?;
    if step.action.condition.is_some() || at_least.or(at_most).is_none() {
        return fields
            .refuse("bounded", "set at_least or at_most, and no other condition".to_owned());
    }
    step.action.condition = Some(Condition::within(at_least, at_most));
    Some(step)
}

/// The result is valid only if no field was refused. Without a group, the sort key is a whole name.
fn parse_step(
    fields: &mut Fields,
    group: &[u8],
    step: proto::TransactStep,
    value_bytes_max: usize,
) -> Option<Step> {
    let key = if group.is_empty() {
        fields.register_key(0, &step.sort)
    } else {
        fields.register_item(group, &step.sort)
    };
    let condition = step.condition.and_then(|it| fields.condition(it, value_bytes_max));
    let write = match step.action {
        Some(Action::Get(_)) => None,
        Some(Action::Set(transact_step::Set { value, ttl_ms, keep_ttl, .. })) => {
            let value = fields.value(value, value_bytes_max);
            let ttl_ms = fields.ttl(ttl_ms)?;
            Some(Write::Set { kind: Value::PLAIN, value: value?, ttl_ms, keep_ttl })
        }
        Some(Action::Delete(_)) => Some(Write::Delete),
        Some(Action::Increment(transact_step::Increment { delta, ttl_ms })) => {
            Some(Write::Increment { delta, ttl_ms: fields.ttl(ttl_ms)? })
        }
        Some(Action::Expire(transact_step::Expire { ttl_ms, .. })) => {
            Some(Write::Expire { ttl_ms: fields.ttl(ttl_ms)? })
        }
        // It may be an action that only a later release knows, so the others must not run without it.
        None => {
            let why = "set one of get, set, delete, increment and expire".to_owned();
            return fields.refuse("action", why);
        }
    };
    Some(Step { key: key?, action: TransactionStep { condition, write } })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn set(sort: impl Into<Bytes>, bytes: usize) -> proto::TransactStep {
        let set = transact_step::Set { value: vec![0; bytes].into(), ..Default::default() };
        proto::TransactStep { sort: sort.into(), condition: None, action: Some(Action::Set(set)) }
    }

    fn refusal(steps: Vec<proto::TransactStep>) -> String {
        let refused =
            parse(proto::TransactRequest { group: "g".into(), steps, deadline: None }, 1 << 20)
                .err();
        refused.map_or_default(|status| status.message().to_owned())
    }

    #[test]
    fn a_step_with_an_unknown_action_or_condition_refuses_the_transaction() {
        let no_action = proto::TransactStep { action: None, ..set("b", 0) };
        assert!(refusal(vec![set("a", 0), no_action]).starts_with("steps[1].action: set one of"));
        let condition = Some(proto::RegisterCondition { kind: None });
        let no_kind = proto::TransactStep { condition, ..set("a", 0) };
        assert!(refusal(vec![no_kind]).starts_with("steps[0].condition: set one of"));
    }

    #[test]
    fn the_values_may_fill_the_limit_exactly() {
        let mut steps: Vec<_> = (0..4).map(|it| set(it.to_string(), 1 << 20)).collect();
        assert_eq!(refusal(steps.clone()), "");
        steps.push(set("more", 1));
        assert!(refusal(steps).ends_with("4194304 bytes in total, but these have 4194305"));
    }
}
