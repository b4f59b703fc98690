//! The `Healing` service, which shows and changes when the cluster removes a member that is down.

use std::time::Duration;

use coterie_base::majority;
use coterie_proto::healing_server::Healing;
use coterie_proto::{CollectRequest, GetPolicyRequest, HealingReport, SetPolicyRequest};
use coterie_protocol::control::{PolicyChange, PolicyRefused};
use tonic::{Code, Request, Response, Status};

use crate::config::{HEALING_TIME_MAX, is_heal_after};
use crate::ports::admission::access::Grant;
use crate::ports::error;
use crate::ports::node::{Administration, ClusterState, PolicyFailure};
use crate::ports::request::Fields;

pub(crate) struct HealingService<B>(pub(crate) B);

#[tonic::async_trait]
impl<B: Administration> Healing for HealingService<B> {
    async fn get_policy(
        &self,
        _: Request<GetPolicyRequest>,
    ) -> Result<Response<HealingReport>, Status> {
        report(&self.0).await.map(Response::new)
    }

    async fn set_policy(
        &self,
        request: Request<SetPolicyRequest>,
    ) -> Result<Response<HealingReport>, Status> {
        Grant::of(&request).describe(request.get_ref());
        let change = parse(request.get_ref())?;
        match self.0.change_policy(change).await {
            Ok(()) => report(&self.0).await.map(Response::new),
            Err(PolicyFailure::Refused(why)) => Err(refusal(why)),
            Err(PolicyFailure::Undecided) => {
                Err(error::command_unknown("no majority of the members has agreed in time"))
            }
        }
    }
}

fn refusal(why: PolicyRefused) -> Status {
    let (reason, code) = match why {
        PolicyRefused::NoMajority => ("NO_MAJORITY", Code::Unavailable),
        PolicyRefused::NotConfirmed | PolicyRefused::NoClusterTime => {
            ("NOT_READY", Code::Unavailable)
        }
    };
    error::not_begun(reason, code, why.to_string())
}

fn parse(request: &SetPolicyRequest) -> Result<PolicyChange, Status> {
    let SetPolicyRequest { after_ms, hold_ms } = *request;
    let (field, why) = if after_ms.is_none() && hold_ms.is_none() {
        ("after_ms", "set after_ms, hold_ms or both")
    } else if after_ms.is_some_and(|it| !is_heal_after(Duration::from_millis(it))) {
        ("after_ms", "the delay must be from 5 s to 365 days, or 0 to turn healing off")
    } else if hold_ms.is_some_and(|it| Duration::from_millis(it) > HEALING_TIME_MAX) {
        ("hold_ms", "a hold can last at most 365 days")
    } else {
        return Ok(PolicyChange { after_ms, hold_ms });
    };
    let mut fields = Fields::default();
    fields.refuse::<()>(field, why.to_owned());
    Err(fields.into_status())
}

/// The policy as this node knows it, and the activity that the membership coordinator reports.
async fn report(backend: &impl Administration) -> Result<HealingReport, Status> {
    if backend.view().is_none() {
        let message = "this node has not bootstrapped or joined a cluster yet: a new cluster \
                       waits for `coterie init`";
        return Err(error::not_begun("NOT_READY", Code::Unavailable, message));
    }
    let view = backend.cluster_view(CollectRequest::default(), None).await;
    let own = view.own_report().and_then(|report| report.healing.as_ref());
    let fresh = || view.reports().filter_map(|(_, report)| report.healing.as_ref());
    let activity = fresh().find_map(|status| status.activity.as_ref());
    Ok(HealingReport {
        supported: true,
        has_majority: has_majority(backend),
        after_ms: own.map_or(0, |it| it.after_ms),
        hold_ms: own.map_or(0, |it| it.hold_ms),
        state: activity.map_or_default(|it| it.state.clone()),
        guard: activity.map_or_default(|it| it.guard.clone()),
        activity: activity.map_or_default(|it| it.text.clone()),
        removed: own.iter().flat_map(|it| &it.removed).map(|it| it.name.clone()).collect(),
        waiting_joins: fresh().flat_map(|status| status.waiting_joins.clone()).collect(),
    })
}

fn has_majority(backend: &impl ClusterState) -> bool {
    let mut members = backend.status().members;
    members.retain(|member| member.home);
    members.iter().filter(|member| member.reachable).count() >= majority(members.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_must_set_something_within_its_range() {
        let is_valid = |after_ms, hold_ms| parse(&SetPolicyRequest { after_ms, hold_ms }).is_ok();
        assert!(
            is_valid(Some(0), None) && is_valid(Some(5000), Some(1)) && is_valid(None, Some(0))
        );
        assert!(!is_valid(None, None) && !is_valid(Some(4999), None));
        assert!(!is_valid(Some(u64::MAX), None) && !is_valid(None, Some(u64::MAX)));
    }
}
