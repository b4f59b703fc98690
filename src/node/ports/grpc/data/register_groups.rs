//! The `RegisterGroups` service. Roles are checked against the names of the items' registers, so a user
//! reaches the same registers here as through `Registers`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coterie_base::ColdSort as _;
use coterie_proto as proto;
use coterie_proto::commit_step::{Bounded, Kind};
use coterie_proto::register_groups_server::RegisterGroups;
use coterie_proto::transact_step::Action;
use coterie_protocol::model::register;
use coterie_protocol::model::register::{
    Answer, Form, RangeAction, RegisterKey, StepResults, Write, integer,
};
use tonic::{Request, Response, Status};

use super::kv::{CallContext, KvService, Leveled, leveled, places, unless_given_up};
use super::page_budget::PageBudget;
use super::range_steps::OnRange;
use super::register_range::Selection;
use super::registers::state;
use super::steps::{self, Steps};
use super::{register_dump, register_pages};
use crate::ports::admission::access::Grant;
use crate::ports::admission::gate::Gate;
use crate::ports::error;
use crate::ports::grpc::node_clock;
use crate::ports::node::NodeApi;
use crate::ports::register_error::register_failed;
use crate::ports::request::Fields;

pub(crate) struct RegisterGroupService<B>(pub(crate) Arc<KvService<B>>);

leveled!(|_| (proto::Consistency::Quorum.into(), true);
    TransactRequest, CommitRequest, RegisterGroupLoadRequest, RegisterDumpRequest, RegisterQueryRequest,
    RegisterCountRequest);

impl<B: NodeApi> RegisterGroupService<B> {
    /// Returns an answer for each item, and then for each range.
    async fn run_steps(
        &self,
        call: &CallContext,
        steps: &Steps,
        deadline: Option<proto::NodeTime>,
    ) -> Result<Vec<Answer>, Status> {
        check_roles(&call.grant, steps)?;
        let transaction = steps
            .transaction()
            .ok_or_else(|| error::defect("valid steps do not make a transaction"))?;
        let name_bytes: usize = steps.items.iter().map(|it| it.1.key.name().len()).sum();
        // It counts toward `limits.in_flight` by its bytes or by its items, whichever is more. A load can have more
        // items than `KEYS_MAX`, but counts no more of them than an ordinary transaction.
        let count = steps.items.len().min(register::Transaction::KEYS_MAX);
        let count = places(name_bytes + transaction.value_bytes()).max(count);
        let request = register::Request::transact(transaction);
        let _places = Gate::enter(&self.0.requests, count)?;
        unless_given_up().await;
        let timeout = node_clock::limit(call.timeout, deadline, &self.0.backend)?;
        for (_, step) in &steps.items {
            self.count_traffic(&step.key, step.action.write.is_some());
        }
        for (_, range) in &steps.ranges {
            self.count_traffic(&request.key, range.step.action.is_write());
        }
        let backend = &self.0.backend;
        let answer =
            match backend.registers(vec![(request, call.traced.context())], timeout).await.pop() {
                Some(Ok(answer)) => answer,
                Some(Err(error)) => return Err(register_failed(error, backend)),
                None => return Err(error::defect("a request has no result")),
            };
        match StepResults::decode(answer.value) {
            Ok(StepResults::Answers(answers))
                if answers.len() == steps.items.len() + steps.ranges.len() =>
            {
                Ok(answers)
            }
            Ok(StepResults::Rejected(index, why)) if index < steps.items.len() => {
                Err(error::of_step(steps.items[index].0, &register_failed(why, backend)))
            }
            Ok(_) | Err(_) => Err(error::defect("the results do not fit the transaction")),
        }
    }

    async fn respond(
        &self,
        call: &CallContext,
        steps: Result<Steps, Status>,
        deadline: Option<proto::NodeTime>,
    ) -> Result<proto::TransactResponse, Status> {
        let steps = steps?;
        let answers = self.run_steps(call, &steps, deadline).await?;
        Ok(transact_response(&call.grant, &steps, answers, self.0.reading()))
    }

    /// Turns the time at which a step's item is to expire into its TTL.
    fn resolve_expiry(&self, step: &mut proto::TransactStep) -> Result<(), Status> {
        let (ttl_ms, expires_ms) = match &mut step.action {
            Some(Action::Set(it)) => (&mut it.ttl_ms, it.expires_ms),
            Some(Action::Expire(it)) => (&mut it.ttl_ms, it.expires_ms),
            Some(Action::Get(_) | Action::Delete(_) | Action::Increment(_)) | None => return Ok(()),
        };
        *ttl_ms = node_clock::ttl_ms(*ttl_ms, expires_ms, &self.0.backend)?;
        Ok(())
    }

    fn parse_transact(&self, mut message: proto::TransactRequest) -> Result<Steps, Status> {
        message.steps.iter_mut().try_for_each(|step| self.resolve_expiry(step))?;
        steps::parse(message, self.0.settings.value_bytes_max)
    }

    fn parse_commit(&self, mut message: proto::CommitRequest) -> Result<Steps, Status> {
        for step in &mut message.steps {
            if let Some(Kind::Item(step) | Kind::Bounded(Bounded { step: Some(step), .. })) =
                &mut step.kind
            {
                self.resolve_expiry(step)?;
            }
        }
        steps::parse_commit(message, self.0.settings.value_bytes_max)
    }

    async fn load_registers(
        &self,
        call: &CallContext,
        mut message: proto::RegisterGroupLoadRequest,
    ) -> Result<proto::RegisterGroupLoadResponse, Status> {
        for entry in &mut message.registers {
            entry.ttl_ms = node_clock::ttl_ms(entry.ttl_ms, entry.expires_ms, &self.0.backend)?;
        }
        let deadline = message.deadline;
        let steps = steps::parse_load(message, self.0.settings.value_bytes_max)?;
        let answers = self.run_steps(call, &steps, deadline).await?;
        let (of_items, of_ranges) = answers.split_at(steps.items.len());
        let written = of_items.iter().filter(|it| it.status == register::Status::Changed);
        let ranges = steps.ranges.iter().zip(of_ranges);
        Ok(proto::RegisterGroupLoadResponse {
            succeeded: has_succeeded(&answers),
            written: written.count() as u64,
            deleted: ranges.map(|((_, range), it)| deleted_items(&call.grant, range, it)).sum(),
            clock: Some(self.0.reading()),
        })
    }

    async fn dump_register(
        &self,
        call: &CallContext,
        message: proto::RegisterDumpRequest,
    ) -> Result<proto::RegisterDumpResponse, Status> {
        call.grant.read(&message.key)?;
        let mut fields = Fields::default();
        let Some(key) = fields.register_key(message.database, &message.key) else {
            return Err(fields.into_status());
        };
        let _place = Gate::enter(&self.0.requests, 1)?;
        self.count_traffic(&key, false);
        register_dump::read(&self.0.backend, &key, call.traced.context(), call.timeout).await
    }

    async fn read_page(
        &self,
        call: &mut CallContext,
        message: proto::RegisterQueryRequest,
        timeout: Duration,
    ) -> Result<proto::RegisterQueryResponse, Status> {
        let backend = &self.0.backend;
        let form = if message.large_page { Form::LargePage } else { Form::Page };
        let selection = Selection::parse(&message, form)?;
        call.grant.query(&selection.common_prefix())?;
        let (cluster, _) = self.0.cluster()?;
        let _place = Gate::enter(&self.0.requests, 1)?;
        self.count_traffic(selection.group(), false);
        let trace = call.traced.context();
        let page =
            register_pages::read(backend, (&selection, cluster), &message, trace, timeout).await?;
        call.traced.details.items = Some(page.items.len());
        Ok(page)
    }

    /// The proposer is a replica, so the pages of a query for keys move no values between nodes.
    async fn count_items(
        &self,
        call: &mut CallContext,
        message: proto::RegisterCountRequest,
    ) -> Result<proto::CountResponse, Status> {
        let proto::RegisterCountRequest { group, range, page_token, allow_torn } = message;
        let mut query = proto::RegisterQueryRequest {
            group,
            range,
            page_token,
            allow_torn,
            keys_only: true,
            large_page: true,
            ..Default::default()
        };
        let budget = PageBudget::start(call.timeout);
        let (mut count, mut is_same_instant) = (0, true);
        loop {
            let page = self.read_page(call, query.clone(), budget.left()).await?;
            count += page.items.len();
            is_same_instant &= page.is_same_instant;
            query.page_token = page.page_token;
            if query.page_token.is_empty() || budget.is_spent() {
                break;
            }
        }
        call.traced.details.items = Some(count);
        Ok(proto::CountResponse {
            count: count as u64,
            page_token: query.page_token,
            is_same_instant,
        })
    }

    fn count_traffic(&self, key: &RegisterKey, is_write: bool) {
        self.0.backend.traffic().count_register(Instant::now(), key, is_write);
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
        let deadline = message.deadline;
        let answer = self.respond(&call, self.parse_transact(message), deadline).await;
        call.end(answer)
    }

    async fn commit(
        &self,
        request: Request<proto::CommitRequest>,
    ) -> Result<Response<proto::TransactResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.RegisterGroups/Commit", request);
        call.traced.details.batch_size = Some(message.steps.len());
        let deadline = message.deadline;
        let answer = self.respond(&call, self.parse_commit(message), deadline).await;
        call.end(answer)
    }

    async fn load_many(
        &self,
        request: Request<proto::RegisterGroupLoadRequest>,
    ) -> Result<Response<proto::RegisterGroupLoadResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.RegisterGroups/LoadMany", request);
        call.traced.details.batch_size = Some(message.registers.len());
        let answer = self.load_registers(&call, message).await;
        call.end(answer)
    }

    async fn dump(
        &self,
        request: Request<proto::RegisterDumpRequest>,
    ) -> Result<Response<proto::RegisterDumpResponse>, Status> {
        let (call, message) = self.0.begin("coterie.v1.RegisterGroups/Dump", request);
        let answer = self.dump_register(&call, message).await;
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

fn check_roles(grant: &Grant, steps: &Steps) -> Result<(), Status> {
    for (_, step) in &steps.items {
        let name = step.key.name();
        if step.action.write.is_some() {
            grant.write(&name)?;
        }
        if step.reveals_state() {
            grant.read(&name)?;
        }
    }
    for (_, range) in &steps.ranges {
        match range.step.action {
            RangeAction::Delete | RangeAction::Close(_) | RangeAction::Reopen(_) => {
                grant.write(&range.name_prefix)?;
            }
            RangeAction::Require(_) | RangeAction::RequireNoOthers => {
                grant.query(&range.name_prefix)?;
            }
        }
    }
    Ok(())
}

fn has_succeeded(answers: &[Answer]) -> bool {
    answers.iter().all(|it| it.status != register::Status::ConditionFailed)
}

/// Zero for a user who may not read the range.
fn deleted_items(grant: &Grant, range: &OnRange, answer: &Answer) -> u64 {
    let deleted = integer(&answer.value).filter(|_| grant.may_read(&range.name_prefix));
    deleted.map_or(0, i64::unsigned_abs)
}

fn transact_response(
    grant: &Grant,
    steps: &Steps,
    answers: Vec<Answer>,
    clock: proto::NodeTime,
) -> proto::TransactResponse {
    let succeeded = has_succeeded(&answers);
    let (mut answers, mut results) = (answers.into_iter(), Vec::new());
    for ((index, step), answer) in steps.items.iter().zip(&mut answers) {
        let may_read = grant.may_read(&step.key.name());
        let is_delete = step.action.write == Some(Write::Delete);
        let result = proto::TransactResult {
            condition_failed: answer.status == register::Status::ConditionFailed,
            deleted: is_delete && answer.status == register::Status::Changed && may_read,
            // A step without the read role is a blind write. After a success, its state shows only what it wrote.
            state: (succeeded || may_read).then(|| state(answer)),
            deleted_items: 0,
        };
        results.push((*index, result));
    }
    for ((index, range), answer) in steps.ranges.iter().zip(answers) {
        let result = proto::TransactResult {
            condition_failed: answer.status == register::Status::ConditionFailed,
            deleted_items: deleted_items(grant, range, &answer),
            ..proto::TransactResult::default()
        };
        results.push((*index, result));
    }
    if !steps.ranges.is_empty() {
        results.cold_sort_by_key(|it| it.0);
    }
    let results = results.into_iter().map(|it| it.1).collect();
    proto::TransactResponse { succeeded, results, clock: Some(clock) }
}
