//! Sends a transaction.

use bytes::Bytes;
use coterie_proto::{CommitRequest, TransactRequest, TransactResponse};

use super::call::{Answered, Call, Kind};
use super::condition::Condition;
use super::handle::Registers;
use super::step::{OnRange, Step, TransactionOutcome};
use crate::error::Error;

/// Uses `Transact` if that can carry the steps, and otherwise `Commit`.
pub(super) async fn commit(
    registers: &Registers,
    group: Bytes,
    steps: Vec<Step>,
) -> Result<TransactionOutcome, Error> {
    if let Some(why) = steps.iter().find_map(|step| step.mistake) {
        return Err(Error::invalid(why.to_owned()));
    }
    let names_expiry = steps.iter().any(|step| step.expires_ms.is_some());
    let answered = if steps.iter().all(Step::is_basic) {
        let message = TransactRequest {
            group,
            steps: steps.iter().map(Step::to_proto).collect::<Result<_, _>>()?,
            deadline: None,
        };
        let call = Call::on_group(registers, "coterie.v1.RegisterGroups/Transact", kind(&steps));
        call.naming_expiry(names_expiry)
            .run(|mut stub, request| {
                let request =
                    request.map(|deadline| TransactRequest { deadline, ..message.clone() });
                async move { stub.transact(request).await }
            })
            .await
    } else {
        let message = CommitRequest {
            group,
            steps: steps.iter().map(Step::to_commit_step).collect::<Result<_, _>>()?,
            deadline: None,
        };
        let call = Call::on_group(registers, "coterie.v1.RegisterGroups/Commit", kind(&steps));
        call.naming_expiry(names_expiry)
            .run(|mut stub, request| {
                let request = request.map(|deadline| CommitRequest { deadline, ..message.clone() });
                async move { stub.commit(request).await }
            })
            .await
    };
    match answered? {
        // The earlier attempt may be what has made the condition fail.
        Answered { response, doubt: Some(error) } if !response.succeeded => Err(error),
        Answered { response: TransactResponse { succeeded, results, .. }, .. } => {
            let outcome = |(step, result): (Step, _)| step.outcome(result, succeeded);
            let steps = steps.into_iter().zip(results).map(outcome).collect();
            Ok(TransactionOutcome { succeeded, steps })
        }
    }
}

/// Only a step that writes can guard a transaction: a get leaves its condition true for a second attempt.
fn kind(steps: &[Step]) -> Kind {
    let mut writes = steps.iter().filter(|step| step.operation.is_some()).peekable();
    let deletes = |step: &Step| matches!(step.on_range.as_deref(), Some(OnRange::Delete(_)));
    if writes.peek().is_none() && !steps.iter().any(deletes) {
        Kind::Read
    } else if writes.any(|step| step.condition.as_ref().is_some_and(Condition::holds_only_once)) {
        Kind::GuardedWrite
    } else {
        Kind::Write
    }
}

#[cfg(test)]
mod tests {
    use coterie_proto::SortRange;

    use super::*;

    #[test]
    fn a_transaction_is_resent_only_if_it_cannot_take_effect_twice() {
        let add = || Step::increment("sum", 1);
        for (first, second, expected) in [
            (Step::get("a"), Step::get("b").when(Condition::Absent), Kind::Read),
            (add(), Step::delete("a").when(Condition::Version(7)), Kind::GuardedWrite),
            (Step::get("a"), Step::on_range(OnRange::Delete(SortRange::default())), Kind::Write),
            (add(), Step::get("a").when(Condition::Version(7)), Kind::Write),
            (add(), Step::set("a", "v").when(Condition::Version(0)), Kind::Write),
            (add(), Step::set("a", "v").when(Condition::Absent), Kind::Write),
        ] {
            assert_eq!(kind(&[first, second.clone()]), expected, "{second:?}");
        }
    }
}
