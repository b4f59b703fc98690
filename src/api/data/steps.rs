//! Parses the steps of a `Transact` request.

use std::collections::BTreeMap;

use tonic::Status;

use crate::api::request::Fields;
use crate::proto;
use crate::proto::transact_step::{self, Action};
use crate::protocol::register::{RegisterKey, Transaction, TransactionStep, Value, Write};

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

/// The steps are within the limits of a [`Transaction`], and name distinct registers of one slot.
pub(super) fn parse(
    message: proto::TransactRequest,
    value_bytes_max: usize,
) -> Result<Vec<Step>, Status> {
    let proto::TransactRequest { group, steps } = message;
    let mut fields = Fields::default();
    fields.register_item(&group, b"");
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
    check_distinct(&mut fields, &steps);
    let mut parsed = Vec::with_capacity(steps.len());
    for (index, step) in steps.into_iter().enumerate() {
        let parse = |fields: &mut Fields| parse_step(fields, &group, step, value_bytes_max);
        parsed.extend(fields.in_element("steps", index, parse));
    }
    let bytes: usize = parsed.iter().map(|step| step.action.value_bytes()).sum();
    if bytes > Transaction::BYTES_MAX {
        let why = format!(
            "the values of a transaction are limited to {} bytes in total, but these have {bytes}",
            Transaction::BYTES_MAX
        );
        fields.refuse::<()>("steps", why);
    }
    if fields.any_refused() { Err(fields.into_status()) } else { Ok(parsed) }
}

fn check_distinct(fields: &mut Fields, steps: &[proto::TransactStep]) {
    let mut seen = BTreeMap::new();
    for (index, step) in steps.iter().enumerate() {
        if let Some(earlier) = seen.insert(&step.sort, index) {
            let why = format!("an item can have only one step, and steps[{earlier}] has this one");
            fields.refuse::<()>(&format!("steps[{index}].sort"), why);
        }
    }
}

/// The result is valid only if no field was refused.
fn parse_step(
    fields: &mut Fields,
    group: &[u8],
    step: proto::TransactStep,
    value_bytes_max: usize,
) -> Option<Step> {
    let key = fields.register_item(group, &step.sort);
    let condition = step.condition.and_then(|it| fields.condition(it, value_bytes_max));
    let write = match step.action {
        Some(Action::Get(_)) => None,
        Some(Action::Set(transact_step::Set { value, ttl_ms, keep_ttl })) => {
            let value = fields.value(value, value_bytes_max);
            let ttl_ms = fields.ttl(ttl_ms)?;
            Some(Write::Set { kind: Value::PLAIN, value: value?, ttl_ms, keep_ttl })
        }
        Some(Action::Delete(_)) => Some(Write::Delete),
        Some(Action::Increment(transact_step::Increment { delta, ttl_ms })) => {
            Some(Write::Increment { delta, ttl_ms: fields.ttl(ttl_ms)? })
        }
        Some(Action::Expire(transact_step::Expire { ttl_ms })) => {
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
        let refused = parse(proto::TransactRequest { group: "g".into(), steps }, 1 << 20).err();
        refused.map(|status| status.message().to_owned()).unwrap_or_default()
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
