//! The state of a connection. It checks each command, and answers it or adds it to the pipeline.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use super::exclusive::{Exclusive, check_flush_mode, several_keys};
use super::hello::{self, Client};
use super::login::Login;
use super::node::Node;
use super::pipeline::{Pipeline, Request, Returned};
use super::plan::{Plan, Shape, array_header, names_several_keys};
use super::sentinel::{self, Subscriptions};
use super::transaction::{self, Transaction, Watch, aborted, not_atomic};
use crate::api::admission::access::{Grant, Rule};
use crate::api::admission::usage::Usage;
use crate::api::backend::Backend;
use crate::protocol::register::{self, Answer, Operation, RegisterKey, Time};
use crate::redis::commands::{Entry, check_size};
use crate::redis::reply::{Error, OK, Outcome, Protocol, Reply, SYNTAX, integer, is};
use crate::redis::table::{
    Access, Command, ConnectionCommand, ExclusiveCommand, Keys, Run, TransactionCommand,
    script_keys,
};

pub(super) struct Session<'a, B> {
    node: &'a Node<B>,
    usage: Arc<Usage>,
    login: Login,
    client: Client,
    database: u8,
    subscriptions: Subscriptions,
    watch: Watch,
    transaction: Option<Transaction>,
    /// The rest of a transaction that runs like a pipeline.
    replay: VecDeque<Vec<Bytes>>,
    pipeline: Pipeline,
    /// It runs once the pipeline is empty. No command is admitted meanwhile.
    exclusive: Option<Exclusive>,
    is_closing: bool,
}

impl<'a, B: Backend> Session<'a, B> {
    pub(super) fn new(node: &'a Node<B>, usage: Arc<Usage>) -> Self {
        Self {
            node,
            login: Login::new(node.backend.security(), usage.remote()),
            usage,
            client: Client::new(),
            database: 0,
            subscriptions: Subscriptions::default(),
            watch: Watch::Off,
            transaction: None,
            replay: VecDeque::new(),
            pipeline: Pipeline::new(if node.settings.ordered_pipelines {
                1
            } else {
                node.in_flight_max
            }),
            exclusive: None,
            is_closing: false,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.exclusive.is_none() && self.pipeline.has_room()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.exclusive.is_none() && self.pipeline.is_empty()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub(super) fn is_known(&mut self) -> bool {
        self.login.is_known()
    }

    /// The memory of the commands that have not run.
    pub(super) fn held_bytes(&self) -> usize {
        self.pipeline.held_bytes() + self.transaction.as_ref().map_or(0, Transaction::held_bytes)
    }

    /// Without `has_memory`, a transaction takes no further command.
    pub(super) fn admit(&mut self, args: Vec<Bytes>, has_memory: bool) {
        let mut plan = Plan::new(self.client.protocol);
        let named = Command::named(&args[0]);
        let run = named.map(|command| command.run);
        let is_watch = matches!(run, Some(Run::Exclusive(ExclusiveCommand::Watch)));
        let watched = if is_watch { args[1..].to_vec() } else { Vec::new() };
        plan.counted = named.map(|command| (command, Instant::now()));
        plan.shape = match self.dispatch(named, args, has_memory, &mut plan) {
            Ok(Some(shape)) => shape,
            Ok(None) => return,
            Err(error) => Shape::Failed(self.note_refusal(run, &watched, error).into()),
        };
        self.pipeline.push(plan);
    }

    /// Admits the next command of a transaction that runs like a pipeline, if there is one.
    pub(super) fn replay_next(&mut self) -> bool {
        self.replay.pop_front().map(|args| self.admit(args, true)).is_some()
    }

    /// Answers a request that could not be parsed.
    pub(super) fn refuse(&mut self, error: Error) {
        let mut plan = Plan::new(self.client.protocol);
        plan.shape = Shape::Failed(self.note_refusal(None, &[], error).into());
        self.pipeline.push(plan);
    }

    pub(super) fn close_with(&mut self, error: Error) {
        self.refuse(error);
        self.is_closing = true;
    }

    pub(super) fn take_replies(&mut self, out: &mut BytesMut) {
        self.pipeline.take_replies(out, |plan, result| {
            if let Some((command, began)) = plan.counted {
                self.node.meters.record(command.number(), result, began.elapsed());
            }
        });
    }

    /// Runs the next round, or else the exclusive command.
    pub(super) async fn advance(&mut self) {
        if !self.pipeline.is_empty() {
            let round = self.pipeline.next_round();
            let returned = self.run(&round).await;
            self.pipeline.end_round(round, returned);
        } else if let Some(exclusive) = self.exclusive.take() {
            let mut plan = Plan::new(self.client.protocol);
            plan.counted = Some((exclusive.command, exclusive.began));
            let reply = Box::pin(exclusive.run(self.node, &self.usage, &mut self.watch)).await;
            plan.shape = reply.map_or_else(Shape::Failed, |reply| self.encoded(&reply));
            self.pipeline.push(plan);
        }
    }

    /// Hands the requests of a round to the node together. Scripts without a key run here.
    async fn run(&self, round: &[Request]) -> Vec<Returned> {
        let (mut requests, mut keyless) = (Vec::with_capacity(round.len()), None);
        let mut readers = SmallVec::<[fn(Answer) -> Returned; 4]>::new();
        for request @ Request { key, command, .. } in round {
            let operation = self.pipeline.operation(request, self.node.limits);
            match (key.clone(), operation) {
                (None, Operation::Run(program)) => {
                    let output =
                        self.node.run_keyless(program, cluster_time(&self.node.backend)).await;
                    keyless = Some(output.map_or_else(Returned::Failed, Returned::Output));
                }
                (None, _) => unreachable!("only a script has no key"),
                (Some(key), operation) => {
                    readers.push(match operation {
                        Operation::Run(_) => |answer| Returned::Output(answer.value),
                        Operation::Write(..) => |_| Returned::Stored,
                        Operation::Get | Operation::Watch { .. } | Operation::Fence(_) => {
                            |answer| Returned::Value((answer.version != 0).then_some(answer.value))
                        }
                    });
                    requests.push((register::Request::new(key, operation), *command));
                }
            }
        }
        let results = self.node.run_all(requests, &self.usage).await.into_iter().zip(readers);
        let mut returned: Vec<Returned> =
            results.map(|(result, read)| result.map_or_else(Returned::Failed, read)).collect();
        if let Some((at, keyless)) = round.iter().position(|it| it.key.is_none()).zip(keyless) {
            returned.insert(at, keyless);
        }
        returned
    }

    /// Keeps a transaction from running without a command that was refused. Returns the error to send.
    /// `watched` has its keys if it was a WATCH.
    fn note_refusal(&mut self, run: Option<Run>, watched: &[Bytes], error: Error) -> Error {
        match (run, &mut self.transaction) {
            (Some(Run::Transaction(TransactionCommand::Exec)), Some(_)) => {
                (self.transaction, self.watch) = (None, Watch::Off);
                return aborted(&error.0);
            }
            (_, Some(transaction)) => transaction.doom(),
            (_, None) if !watched.is_empty() => self.watch.fail(watched),
            (_, None) => {}
        }
        error
    }

    /// `None` if the command waits to run exclusively.
    fn dispatch(
        &mut self,
        named: Option<&'static Command>,
        args: Vec<Bytes>,
        has_memory: bool,
        plan: &mut Plan,
    ) -> Result<Option<Shape>, Error> {
        let command = Command::called(named, &args)?;
        let grant = self.check(command, &args)?;
        let reply = match (command.run, &mut self.transaction) {
            (Run::Transaction(TransactionCommand::Quit), _) => {
                self.is_closing = true;
                OK
            }
            (Run::Transaction(TransactionCommand::Exec), Some(_)) => {
                return self.exec(command, plan).map(Some);
            }
            (Run::Transaction(TransactionCommand::Discard), Some(_)) => {
                (self.transaction, self.watch) = (None, Watch::Off);
                OK
            }
            (_, Some(_)) if !has_memory => return Err(self.node.out_of_memory()),
            (_, Some(transaction)) => {
                transaction.queue(command, &args)?;
                // It counts as a part of EXEC.
                plan.counted = None;
                Reply::status("QUEUED")
            }
            (Run::Transaction(TransactionCommand::Multi), None) => {
                self.transaction = Some(Transaction::default());
                OK
            }
            (Run::Transaction(_), None) => {
                return Err(format!("ERR {} without MULTI", command.name.to_uppercase()).into());
            }
            (Run::Exclusive(which), None) => {
                let (database, began) = (self.database, Instant::now());
                self.exclusive = Some(Exclusive { which, command, args, database, grant, began });
                return Ok(None);
            }
            (Run::Pure(_) | Run::Script | Run::Connection(_), None) => {
                return self.plan(command, args, &grant, plan).map(Some);
            }
        };
        Ok(Some(self.encoded(&reply)))
    }

    /// The checks that apply before a command is queued or run.
    fn check(&self, command: &Command, args: &[Bytes]) -> Result<Grant, Error> {
        let grant = self.login.check(command, args)?;
        let most = RegisterKey::NAME_BYTES_MAX;
        if command.keys_in(args).any(|key| key.len() > most) {
            return Err(format!("ERR a key is limited to {most} bytes").into());
        }
        let needs_one_key =
            matches!(command.run, Run::Script | Run::Exclusive(ExclusiveCommand::Watch));
        if needs_one_key && names_several_keys(command, args) {
            return Err(several_keys(command));
        }
        Ok(grant)
    }

    fn exec(&mut self, exec: &'static Command, plan: &mut Plan) -> Result<Shape, Error> {
        let (transaction, watch) =
            (self.transaction.take().unwrap_or_default(), std::mem::take(&mut self.watch));
        transaction.check(self.database, &watch, self.node.settings.allow_non_atomic)?;
        // A role may have been revoked since the commands were queued.
        let grants =
            transaction.commands.iter().map(|(command, args)| self.login.check(command, args));
        let grants: Vec<Grant> =
            grants.collect::<Result<_, _>>().map_err(|error| aborted(&error.0))?;
        if transaction.has_exclusive_command() {
            let mut header = Vec::new();
            array_header(transaction.commands.len(), &mut header);
            self.replay.extend(transaction.commands.into_iter().map(|(_, args)| args));
            return Ok(Shape::Encoded(header.into()));
        }
        if let Watch::On(key, version) = watch {
            plan.watch(key, version, exec);
        }
        let mut shapes = Vec::new();
        for ((command, args), grant) in transaction.commands.into_iter().zip(grants) {
            let shape = self.plan(command, args, &grant, plan);
            let shape = shape.unwrap_or_else(|error| Shape::Failed(error.into()));
            // EVALSHA grows by its script, and a reply can be larger than its command.
            plan.bytes += shape.size();
            if plan.bytes > transaction::BYTES_MAX {
                plan.tasks.clear();
                return Err(aborted(&transaction::too_large().0));
            }
            shapes.push(shape);
        }
        Ok(Shape::Transaction(shapes))
    }

    /// Answers a command that needs no key, and adds any other to the plan.
    fn plan(
        &mut self,
        command: &'static Command,
        mut args: Vec<Bytes>,
        grant: &Grant,
        plan: &mut Plan,
    ) -> Result<Shape, Error> {
        match (command.run, command.keys) {
            (Run::Connection(which), _) => return self.connection_command(which, command, &args),
            (Run::Pure(run), Keys::NoKey) => {
                let reply = run(&mut Entry::new(None, cluster_time(&self.node.backend), 0), &args)?;
                let is_listening =
                    self.client.protocol == Protocol::Resp2 && !self.subscriptions.is_empty();
                let reply = if is_listening && command.name == "ping" {
                    sentinel::pong(&args)
                } else {
                    reply
                };
                return Ok(self.encoded(&reply));
            }
            (Run::Script, _) => {
                script_keys(&args)?;
                if command.name.starts_with("evalsha") {
                    let missing = Error::fixed("NOSCRIPT No matching script. Please use EVAL.");
                    args[1] = self.node.scripts.source(&args[1]).ok_or(missing)?;
                } else {
                    self.node.scripts.load(&args[1])?;
                }
            }
            (_, Keys::Pairs) => self.check_pairs(command, &args)?,
            _ => {}
        }
        let is_secret = command.access == Access::Write
            && command.keys == Keys::All
            && !command.keys_in(&args).all(|key| grant.may_read(key));
        let shape = plan.add(self.database, command, args);
        Ok(if is_secret { shape.without_count() } else { shape })
    }

    /// An MSET that is wrong in one pair must not set the others.
    fn check_pairs(&self, command: &Command, args: &[Bytes]) -> Result<(), Error> {
        if args.len().is_multiple_of(2) {
            return Err(Error::arity(command.name));
        } else if !self.node.settings.allow_non_atomic && names_several_keys(command, args) {
            return Err(format!("ERR {}", not_atomic("MSET")).into());
        }
        let mut values = args[2..].iter().step_by(2);
        values.try_for_each(|value| check_size(value.len(), self.node.limits.value_bytes))
    }

    fn connection_command(
        &mut self,
        which: ConnectionCommand,
        command: &Command,
        args: &[Bytes],
    ) -> Result<Shape, Error> {
        let reply = match which {
            ConnectionCommand::Auth => match &args[1..] {
                [token] => self.login.authenticate(None, token).map(|()| OK)?,
                [user, token] => self.login.authenticate(Some(user), token).map(|()| OK)?,
                _ => return Err(SYNTAX),
            },
            ConnectionCommand::Client => self.client.command(args)?,
            ConnectionCommand::Command => hello::commands(args)?,
            ConnectionCommand::Hello => self.client.hello(command, args, &mut self.login)?,
            ConnectionCommand::Info => hello::info(self.node, args),
            ConnectionCommand::Role => sentinel::role(),
            ConnectionCommand::Script => self.script(command, args)?,
            ConnectionCommand::Select => {
                let database =
                    u8::try_from(integer(&args[1])?).ok().filter(|it| *it < RegisterKey::DATABASES);
                self.database = database.ok_or(Error::fixed("ERR DB index is out of range"))?;
                OK
            }
            ConnectionCommand::Sentinel => sentinel::query(self.node, args)?,
            ConnectionCommand::Subscribe { patterns } => {
                let replies = self.subscriptions.add(command, patterns, &args[1..])?;
                return Ok(self.all_encoded(&replies));
            }
            ConnectionCommand::Unsubscribe { patterns } => {
                let replies = self.subscriptions.remove(command, patterns, &args[1..]);
                return Ok(self.all_encoded(&replies));
            }
            ConnectionCommand::Unwatch => {
                self.watch = Watch::Off;
                OK
            }
        };
        Ok(self.encoded(&reply))
    }

    fn script(&self, command: &Command, args: &[Bytes]) -> Outcome {
        let scripts = &self.node.scripts;
        match &args[1..] {
            [load, source] if is(load, "load") => scripts.load(source).map(Reply::Bulk),
            [exists, names @ ..] if is(exists, "exists") => Ok(Reply::Array(
                names.iter().map(|name| Reply::count(scripts.source(name).is_some())).collect(),
            )),
            [flush, mode @ ..] if is(flush, "flush") => {
                check_flush_mode(mode)?;
                self.login.require(command, Rule::Write)?;
                scripts.flush();
                Ok(OK)
            }
            _ => Err(Error::subcommand(args)),
        }
    }

    fn encoded(&self, reply: &Reply) -> Shape {
        Shape::Encoded(reply.encoded(self.client.protocol))
    }

    fn all_encoded(&self, replies: &[Reply]) -> Shape {
        Shape::Encoded(
            replies.iter().flat_map(|reply| reply.encoded(self.client.protocol)).collect(),
        )
    }
}

/// The time for commands and scripts without a key.
fn cluster_time(backend: &impl Backend) -> Time {
    let now = backend.cluster_time();
    Time { earliest: now, latest: now }
}
