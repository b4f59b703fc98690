//! The `RegisterGroups` service. Roles are checked against the names of the items' registers, so a user
//! reaches the same registers here as through `Registers`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Request, Response, Status};

use super::kv::{Call, KvService, Leveled, leveled, places, unless_given_up};
use super::page_budget::PageBudget;
use super::register_range::Selection;
use super::registers::state;
use super::steps::{self, Step};
use crate::api::admission::access::Grant;
use crate::api::admission::gate::Gate;
use crate::api::node::NodeApi;
use crate::api::register_error::{register_failed, upgrade_required};
use crate::api::{error, node_clock};
use crate::proto;
use crate::proto::register_groups_server::RegisterGroups;
use crate::protocol::feature::Capability;
use crate::protocol::register::{
    self, Answer, Operation, QueryItem, QueryPage, Refusal, RegisterError, RegisterKey,
    StepResults, Transaction, TransactionBody, Write,
};

pub(crate) struct RegisterGroupService<B>(pub(crate) Arc<KvService<B>>);

leveled!(|_| (proto::Consistency::Quorum.into(), true);
    TransactRequest, RegisterQueryRequest, RegisterCountRequest);

impl<B: NodeApi> RegisterGroupService<B> {
    async fn run_steps(
        &self,
        call: &Call,
        message: proto::TransactRequest,
    ) -> Result<proto::TransactResponse, Status> {
        let steps = steps::parse(message, self.0.settings.value_bytes_max)?;
        steps.iter().try_for_each(|step| check_roles(&call.grant, step))?;
        self.check_level()?;
        let keys = steps.iter().map(|step| step.key.clone()).collect();
        let body = TransactionBody::Steps(steps.iter().map(|step| step.action.clone()).collect());
        let transaction = Transaction::new(keys, body)
            .ok_or_else(|| error::defect("valid steps do not make a transaction"))?;
        let name_bytes: usize = steps.iter().map(|step| step.key.name().len()).sum();
        let count = places(name_bytes + transaction.value_bytes()).max(steps.len());
        let _places = Gate::enter(&self.0.requests, count)?;
        unless_given_up().await;
        let timeout = node_clock::limit(call.timeout, &call.metadata)?;
        for step in &steps {
            self.count_traffic(&step.key, step.action.write.is_some());
        }
        let answer = self.run(call, register::Request::transact(transaction), timeout).await?;
        match StepResults::decode(answer.value) {
            Ok(StepResults::Answers(answers)) if answers.len() == steps.len() => {
                Ok(transact_response(&call.grant, &steps, answers))
            }
            Ok(StepResults::Rejected(index, why)) => {
                Err(error::of_step(index, &register_failed(why, &self.0.backend)))
            }
            Ok(StepResults::Answers(_)) | Err(_) => {
                Err(error::defect("the results do not fit the transaction"))
            }
        }
    }

    async fn read_page(
        &self,
        call: &mut Call,
        message: proto::RegisterQueryRequest,
        timeout: Duration,
    ) -> Result<proto::RegisterQueryResponse, Status> {
        let selection = Selection::parse(&message)?;
        call.grant.query(&selection.common_prefix())?;
        self.check_level()?;
        let (cluster, _) = self.0.cluster()?;
        let Some(query) = selection.query_after(message.page_token, cluster)? else {
            return Ok(proto::RegisterQueryResponse::default());
        };
        let _place = Gate::enter(&self.0.requests, 1)?;
        let group = selection.group().clone();
        self.count_traffic(&group, false);
        let request = register::Request::new(group, Operation::Query(Box::new(query)));
        let answer = self.run(call, request, timeout).await?;
        let QueryPage { items, last } = QueryPage::decode(answer.value)
            .map_err(|_| error::defect("the result of a query is not a page"))?;
        call.traced.details.items = Some(items.len());
        Ok(proto::RegisterQueryResponse {
            items: items.into_iter().map(item).collect(),
            page_token: last.map(|last| selection.token(last, cluster)).unwrap_or_default(),
        })
    }

    /// The proposer is a replica, so the pages of a query for keys move no values between nodes.
    async fn count_items(
        &self,
        call: &mut Call,
        message: proto::RegisterCountRequest,
    ) -> Result<proto::CountResponse, Status> {
        let proto::RegisterCountRequest { group, range, page_token } = message;
        let mut query = proto::RegisterQueryRequest {
            group,
            range,
            page_token,
            keys_only: true,
            ..Default::default()
        };
        let budget = PageBudget::start(call.timeout);
        let mut count = 0;
        loop {
            let page = self.read_page(call, query.clone(), budget.left()).await?;
            count += page.items.len();
            query.page_token = page.page_token;
            if query.page_token.is_empty() || budget.is_spent() {
                break;
            }
        }
        call.traced.details.items = Some(count);
        Ok(proto::CountResponse { count: count as u64, page_token: query.page_token })
    }

    async fn run(
        &self,
        call: &Call,
        request: register::Request,
        timeout: Duration,
    ) -> Result<Answer, Status> {
        let backend = &self.0.backend;
        match backend.registers(vec![(request, call.traced.context())], timeout).await.pop() {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(RegisterError::NotStarted(Refusal::UpgradeRequired))) => {
                Err(self.upgrade_required())
            }
            Some(Err(error)) => Err(register_failed(error, backend)),
            None => Err(error::defect("a request has no result")),
        }
    }

    fn check_level(&self) -> Result<(), Status> {
        match self.0.backend.view() {
            Some(view) if !view.supports(Capability::Transactions) => Err(self.upgrade_required()),
            _ => Ok(()),
        }
    }

    fn upgrade_required(&self) -> Status {
        let what = "transactions and queries of register groups";
        upgrade_required(what, Capability::Transactions, &self.0.backend)
    }

    fn count_traffic(&self, key: &RegisterKey, is_write: bool) {
        if let Some(traffic) = self.0.backend.traffic() {
            traffic.count_register(Instant::now(), key, is_write);
        }
    }
}

#[tonic::async_trait]
impl<B: NodeApi> RegisterGroups for RegisterGroupService<B> {
    async fn transact(
        &self,
        request: Request<proto::TransactRequest>,
    ) -> Result<Response<proto::TransactResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.RegisterGroups/Transact", request);
        call.traced.details.batch_size = Some(message.steps.len());
        let answer = self.run_steps(&call, message).await;
        call.end(answer)
    }

    async fn query(
        &self,
        request: Request<proto::RegisterQueryRequest>,
    ) -> Result<Response<proto::RegisterQueryResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.RegisterGroups/Query", request);
        let timeout = call.timeout;
        let answer = self.read_page(&mut call, message, timeout).await;
        call.end(answer)
    }

    async fn count(
        &self,
        request: Request<proto::RegisterCountRequest>,
    ) -> Result<Response<proto::CountResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.RegisterGroups/Count", request);
        let answer = self.count_items(&mut call, message).await;
        call.end(answer)
    }
}

fn check_roles(grant: &Grant, step: &Step) -> Result<(), Status> {
    let name = step.key.name();
    if step.action.write.is_some() {
        grant.write(&name)?;
    }
    if step.reveals_state() {
        grant.read(&name)?;
    }
    Ok(())
}

fn transact_response(
    grant: &Grant,
    steps: &[Step],
    answers: Vec<Answer>,
) -> proto::TransactResponse {
    let succeeded = answers.iter().all(|it| it.status != register::Status::ConditionFailed);
    let result = |(step, answer): (&Step, Answer)| {
        let may_read = grant.may_read(&step.key.name());
        let is_delete = step.action.write == Some(Write::Delete);
        proto::TransactResult {
            condition_failed: answer.status == register::Status::ConditionFailed,
            deleted: is_delete && answer.status == register::Status::Changed && may_read,
            // Without the read role, a step can only have replaced the whole state.
            state: (succeeded || may_read).then(|| state(answer)),
        }
    };
    proto::TransactResponse { succeeded, results: steps.iter().zip(answers).map(result).collect() }
}

fn item(QueryItem { sort, version, kind, value, ttl_ms }: QueryItem) -> proto::RegisterItem {
    proto::RegisterItem { sort, value, version, ttl_ms: ttl_ms.unwrap_or(0), r#type: kind.into() }
}
