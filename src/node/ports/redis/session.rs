//! The state of a connection. It checks each command, and answers it or adds it to the pipeline.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use coterie_base::metrics::{Reason, RequestResult};
use coterie_health::top::subject::Subject;
use coterie_protocol::broadcast::publish::Content;
use coterie_protocol::model::register::RegisterKey;
use coterie_redis::{
    Access, Command, ConnectionCommand, Error, ErrorKind, ExclusiveCommand, KeyEntry, Keys, OK,
    Outcome, Protocol, Reply, Run, SYNTAX, TransactionCommand, check_size, integer, is, parser,
    script_keys, unknown_command,
};

use super::awaited::host_tag;
use super::exclusive::{Exclusive, check_flush_mode};
use super::hello::{self, Client};
use super::login::Login;
use super::node::{Node, out_of_memory};
use super::pipeline::Pipeline;
use super::plan::{Plan, Shape, TASK_BYTES, array_header, names_several_keys};
use super::pubsub::{self, Subscriptions};
use super::round::{self, cluster_time};
use super::routing::Router;
use super::target::{KeySet, Obstacle, Target};
use super::timing::{Timing, subject_of};
use super::transaction::{self, Transaction, Watch, aborted};
use super::{cluster, info, refusals, sentinel};
use crate::ports::admission::access::{Grant, Rule};
use crate::ports::admission::memory::SMALL_BYTES;
use crate::ports::admission::usage::Usage;
use crate::ports::node::NodeApi;

/// A request with a small value. It is read and run without regard to the pool.
pub(super) const SMALL_REQUEST_BYTES: usize = SMALL_BYTES + (4 << 10);

pub(super) struct Session<'a, B> {
    node: &'a Node<B>,
    usage: Arc<Usage>,
    login: Login,
    client: Client,
    /// Only on the cluster-mode listener.
    router: Option<Router<'a>>,
    database: u8,
    subscriptions: Subscriptions<'a, B>,
    watch: Watch,
    transaction: Option<Transaction>,
    /// The rest of a transaction that runs like a pipeline. `Some` until its last reply has left.
    replay: Option<VecDeque<Vec<Bytes>>>,
    replay_bytes: usize,
    /// Scripts to load on every node, or `None` for a flush. Commands and replies wait for them.
    unshared: Vec<Option<Bytes>>,
    pipeline: Pipeline,
    /// It runs once the pipeline is empty. No command is admitted meanwhile.
    exclusive: Option<Exclusive>,
    is_closing: bool,
    timing: Timing<'a>,
}

impl<'a, B: NodeApi> Session<'a, B> {
    pub(super) fn new(node: &'a Node<B>, usage: Arc<Usage>) -> Self {
        let router = |routes| Router::new(routes, host_tag(usage.address().ip()));
        Self {
            node,
            router: node.routes.as_ref().map(router),
            login: Login::new(node.backend.security(), usage.remote()),
            timing: Timing::new(node.backend.slow_log(), node.timeout, usage.address()),
            usage,
            client: Client::new(),
            database: 0,
            subscriptions: Subscriptions::new(node),
            watch: Watch::Off,
            transaction: None,
            replay: None,
            replay_bytes: 0,
            unshared: Vec::new(),
            pipeline: Pipeline::new(
                node.in_flight_max,
                node.reply_bytes_max,
                node.settings.pipeline_order(),
            ),
            exclusive: None,
            is_closing: false,
        }
    }

    /// Whether a further command may be admitted. Once a replayed transaction has no command left, the client's next
    /// one waits until the transaction's last reply has left.
    pub(super) fn has_room(&self) -> bool {
        self.exclusive.is_none()
            && self.unshared.is_empty()
            && !self.replay.as_ref().is_some_and(VecDeque::is_empty)
            && self.pipeline.has_room()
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

    /// The memory of the commands that have no reply yet.
    pub(super) fn held_bytes(&self) -> usize {
        self.pipeline.held_bytes()
            + self.replay_bytes
            + self.transaction.as_ref().map_or(0, Transaction::held_bytes)
            + self.exclusive.as_ref().map_or(0, |it| parser::size(&it.args))
    }

    /// What the plan and the program of a command will take besides its arguments, or zero if that is little.
    pub(super) fn plan_bytes(&self, args: &[Bytes]) -> usize {
        let bytes = match &self.transaction {
            Some(transaction) if is(&args[0], "exec") => transaction.plan_bytes(),
            Some(_) => 0,
            None if args.len() * TASK_BYTES <= SMALL_BYTES => parser::size(args),
            None => {
                let divisible = Command::of(args).ok().filter(|it| it.is_divisible());
                parser::size(args) + divisible.map_or(0, |it| it.keys_in(args).count() * TASK_BYTES)
            }
        };
        if bytes > SMALL_REQUEST_BYTES { bytes } else { 0 }
    }

    /// Without `has_memory`, a large plan is refused, and a transaction takes no further command. `is_last` if no
    /// input follows.
    pub(super) fn admit(&mut self, args: Vec<Bytes>, has_memory: bool, is_last: bool) {
        let mut plan = Plan::new(self.client.protocol);
        // No slot is ever being imported, so ASKING has as little effect as READONLY.
        let asking = || {
            (self.router.is_some() && is(&args[0], "asking"))
                .then(|| Command::named(b"readonly"))?
        };
        let named = Command::named(&args[0]).or_else(asking);
        let run = named.map(|command| command.run);
        let is_watch = matches!(run, Some(Run::Exclusive(ExclusiveCommand::Watch)));
        let watched = if is_watch { args[1..].to_vec() } else { Vec::new() };
        if let Some(transaction) = &mut self.transaction {
            transaction.is_pipelined |= !self.pipeline.is_empty();
        }
        let now = Instant::now();
        plan.counted = named.map(|command| (command, now));
        plan.shape = match self.dispatch(named, args, has_memory, is_last, &mut plan) {
            Ok(Some(shape)) => shape,
            Ok(None) => return,
            Err(error) => Shape::Failed(self.note_refusal(run, &watched, error).into()),
        };
        plan.is_local = plan.tasks.is_empty() && !plan.publishes && self.unshared.is_empty();
        self.count(&plan);
        self.pipeline.push(plan);
    }

    /// Shows a command that has just been planned to `coterie top`.
    fn count(&mut self, plan: &Plan) {
        let Some((command, began)) = plan.counted else { return };
        let tasks = plan.tasks.iter();
        let keys = tasks.flat_map(|task| task.target.keys().iter().map(|key| (key, task.writes)));
        self.node.count(began, keys);
        if plan.is_local {
            let has_failed = matches!(plan.shape, Shape::Failed(_));
            let result = if has_failed { RequestResult::ClientError } else { RequestResult::Ok };
            self.timing.end_local(command, began.elapsed(), result, &self.client, &self.login);
        } else if !matches!(command.run, Run::Pure(_)) {
            // Planning compiles scripts.
            self.timing.spend(began.elapsed());
        }
    }

    /// Admits the next command of a transaction that runs like a pipeline, if there is one. EXEC has already been
    /// answered with an array header, so the command is never refused for lack of memory.
    pub(super) fn replay_next(&mut self) -> bool {
        let next = self.replay.as_mut().and_then(VecDeque::pop_front);
        self.replay_bytes -= next.as_deref().map_or(0, parser::size);
        next.map(|args| self.admit(args, true, false)).is_some()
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
        if !self.unshared.is_empty() {
            return;
        }
        let node = self.node;
        self.pipeline.take_replies(out, |plan, result| {
            if let Some((command, began)) = plan.counted {
                node.meters.record(command.number(), result, began.elapsed());
            }
            info::count_lookups(&node.meters, plan);
            self.timing.end(plan, result);
            // Clients without credentials must not use up the bounded number of names.
            if result != RequestResult::Ok && self.login.is_known() {
                refusals::report(
                    node,
                    plan,
                    &self.client,
                    &self.login,
                    self.usage.remote().address(),
                );
            }
        });
        self.timing.settle(&self.client, &self.login);
        if self.is_idle() {
            self.replay.take_if(|rest| rest.is_empty());
        }
    }

    /// Routes by the current map again, and frees buffers. No input or output may be buffered.
    pub(super) fn rest_if_idle(&mut self) {
        self.pipeline.shrink();
        if self.is_idle()
            && let Some(router) = &mut self.router
        {
            router.unpin();
        }
    }

    /// The size of the published message that is next, if one may be sent.
    pub(super) fn next_push_bytes(&self) -> Option<usize> {
        self.subscriptions.next_bytes().filter(|_| self.may_push())
    }

    /// Appends the published messages that fit into `room`. Returns false if the subscriber must be disconnected.
    pub(super) fn take_pushes(&mut self, out: &mut BytesMut, room: usize) -> bool {
        !self.may_push() || self.subscriptions.take_pushes(self.client.protocol, out, room)
    }

    /// A message must not land inside the reply to EXEC, or overtake a confirmation.
    fn may_push(&self) -> bool {
        self.replay.is_none() && self.unshared.is_empty()
    }

    /// Waits until there is something new for [`Self::take_pushes`]. It is cancel-safe.
    pub(super) async fn pushed(&self) {
        self.subscriptions.pushed().await;
    }

    /// Takes one step, and times it.
    pub(super) async fn advance(&mut self) {
        let began = Instant::now();
        self.timing.origin().scope(std::pin::pin!(self.step())).await;
        self.timing.spend(began.elapsed());
    }

    /// Shares scripts, publishes, runs a round, or runs the exclusive command.
    async fn step(&mut self) {
        let messages = self.pipeline.due_messages();
        if !self.unshared.is_empty() {
            for source in std::mem::take(&mut self.unshared) {
                Box::pin(pubsub::share_script(self.node, source)).await;
            }
        } else if let Some(first) = messages.first() {
            self.timing.note_subject(Subject::Channel(first.content.channel.clone()));
            let results = Box::pin(pubsub::publish(self.node, messages)).await;
            self.pipeline.end_messages(results);
        } else if !self.pipeline.is_empty() {
            round::run(self.node, &self.usage, &mut self.pipeline).await;
        } else if let Some(exclusive) = self.exclusive.take() {
            let mut plan = Plan::new(self.client.protocol);
            plan.counted = Some((exclusive.command, exclusive.began));
            exclusive.count(self.node);
            let subject = subject_of(exclusive.command, &exclusive.args, exclusive.database);
            self.timing.note_subject(subject);
            plan.shape = if exclusive.command.is_subscription() {
                let Exclusive { command, args, grant, .. } = &exclusive;
                let host = self.router.as_ref().and_then(|it| it.pinned_host(&self.client));
                self.subscriptions.set_pinned_host(host);
                let (names, protocol) = (args[1..].to_vec(), self.client.protocol);
                let replies = self.subscriptions.change(command.name, names, grant, protocol);
                replies.map_or_else(|error| Shape::Failed(error.into()), Shape::Encoded)
            } else {
                let (watch, router) = (&mut self.watch, self.router.as_mut());
                let reply = Box::pin(exclusive.run(self.node, &self.usage, watch, router)).await;
                reply.map_or_else(Shape::Failed, |reply| self.encoded(&reply))
            };
            self.pipeline.push(plan);
        }
    }

    /// Keeps a transaction from running without a command that was refused. Returns the error to send.
    /// `watched` has its keys if it was a WATCH.
    fn note_refusal(&mut self, run: Option<Run>, watched: &[Bytes], error: Error) -> Error {
        match (run, &mut self.transaction) {
            (Some(Run::Transaction(TransactionCommand::Exec)), Some(_)) => {
                (self.transaction, self.watch) = (None, Watch::Off);
                return aborted(&error);
            }
            (_, Some(transaction)) => transaction.doom(&error),
            (_, None) if !watched.is_empty() => self.watch.fail(watched, &error),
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
        is_last: bool,
        plan: &mut Plan,
    ) -> Result<Option<Shape>, Error> {
        let command = Command::called(named, &args)?;
        let grant = self.check(command, &args)?;
        self.route(command, &args, is_last)?;
        if !has_memory && self.plan_bytes(&args) > 0 {
            return Err(out_of_memory());
        }
        // These two can take several steps, unless they are queued in a transaction.
        let run = match command.run {
            Run::Connection(ConnectionCommand::Info) => Run::Exclusive(ExclusiveCommand::Info),
            Run::Keys(_) if command.name == "rename" && self.node.settings.allow_non_atomic => {
                Run::Exclusive(ExclusiveCommand::Rename)
            }
            run => run,
        };
        let reply = match (run, &mut self.transaction) {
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
            (_, Some(_)) if !has_memory => return Err(out_of_memory()),
            (_, Some(transaction)) => {
                transaction.queue(self.database, command, &args)?;
                let allows_non_atomic = self.node.settings.allow_non_atomic;
                transaction.check_atomic(&self.watch, allows_non_atomic)?;
                // It counts as a part of EXEC.
                plan.counted = None;
                Reply::status("QUEUED")
            }
            (Run::Transaction(TransactionCommand::Multi), None) => {
                self.transaction = Some(Transaction::new(&self.watch));
                OK
            }
            (Run::Transaction(_), None) => {
                return Err(format!("{} without MULTI", command.name.to_uppercase()).into());
            }
            (Run::Exclusive(which), None) => {
                let (database, began) = (self.database, Instant::now());
                self.exclusive = Some(Exclusive { which, command, args, database, grant, began });
                return Ok(None);
            }
            (Run::Pure(_) | Run::Keys(_) | Run::Script | Run::Connection(_), None) => {
                if names_several_keys(command, &args) {
                    plan.home = self.home_of(command, &args).unwrap_or_default();
                    plan.may_split = self.may_split(command) && plan.home != Target::Node;
                    plan.needs_instant = command.is_divisible()
                        && !command.writes()
                        && !self.node.settings.allow_non_atomic;
                }
                return self.plan(command, args, &grant, plan).map(Some);
            }
        };
        Ok(Some(self.encoded(&reply)))
    }

    /// Fails if the cluster-mode listener should not serve the command.
    fn route(&mut self, command: &Command, args: &[Bytes], is_last: bool) -> Result<(), Error> {
        let is_alone = is_last && self.is_idle() && self.transaction.is_none();
        // A transaction that has begun to run is not redirected halfway.
        let (Some(router), None) = (&mut self.router, &self.replay) else { return Ok(()) };
        let keys = command.keys_in(args);
        // A queued command with keys is routed together with the transaction's first key, so that all share one slot.
        let queued =
            keys.clone().next().and(self.transaction.as_ref()).and_then(Transaction::first_key);
        // The client resends a redirected command after later ones, or repeats its whole pipeline.
        let is_lone_read = is_alone && !command.writes() && command.name != "watch";
        router.check(keys.chain(queued), &self.client, is_lone_read)
    }

    /// The checks that apply before a command is queued or run.
    fn check(&self, command: &Command, args: &[Bytes]) -> Result<Grant, Error> {
        let grant = self.login.check(command, args)?;
        let name = command.name;
        if self.client.protocol == Protocol::Resp2
            && self.subscriptions.is_listening()
            && !command.is_subscription()
            && !matches!(name, "ping" | "quit")
        {
            let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
            let why = format!("only {allowed} are allowed in this context");
            return Err(format!("Can't execute '{name}': {why}").into());
        }
        if command.is_publish() {
            pubsub::check_publish(self.node, &grant, args)?;
        }
        let most = RegisterKey::NAME_BYTES_MAX;
        if command.keys_in(args).any(|key| key.len() > most) {
            return Err(Error::refusal(format!("a key is limited to {most} bytes")));
        }
        if command.keys == Keys::Pairs && args.len().is_multiple_of(2) {
            // It fails when it runs, as in Redis. Its last argument is no key.
            return Ok(grant);
        }
        if command.is_divisible() || !names_several_keys(command, args) {
            return Ok(grant);
        }
        match self.home_of(command, args) {
            Ok(_) => Ok(grant),
            Err(_) if name == "rename" && self.node.settings.allow_non_atomic => Ok(grant),
            Err(obstacle) if name == "rename" => Err(obstacle.not_atomic("RENAME")),
            Err(obstacle) => Err(obstacle.several_keys(&name.to_uppercase())),
        }
    }

    /// Where a command runs atomically.
    fn home_of(&self, command: &Command, args: &[Bytes]) -> Result<Target, Obstacle> {
        KeySet::of(self.database, command.keys_in(args)).into_target()
    }

    /// Whether a command may run key by key where it cannot be atomic. Only MSET needs the operator's consent for that.
    fn may_split(&self, command: &Command) -> bool {
        command.is_divisible() && (command.name != "mset" || self.node.settings.allow_non_atomic)
    }

    fn exec(&mut self, exec: &'static Command, plan: &mut Plan) -> Result<Shape, Error> {
        let (transaction, watch) =
            (self.transaction.take().unwrap_or_default(), std::mem::take(&mut self.watch));
        transaction.check(&watch)?;
        // phpredis reports an error of EXEC like a WATCH conflict, but throws for an element of the
        // reply. It uses RESP2, sends no library name, and waits for each QUEUED.
        let count = transaction.commands.len();
        let repeats_failure = self.client.protocol == Protocol::Resp2
            && !self.client.has_library()
            && !transaction.is_pipelined;
        plan.repeats_failure = repeats_failure;
        let home = transaction.home();
        // Only `redis.allow_non_atomic` lets a transaction without a home get this far. It becomes one task for each
        // key, or runs like a pipeline if some command needs several keys or must run alone.
        let is_replayed = home.is_err() && !transaction.is_divisible();
        plan.home = home.unwrap_or_default();
        // A transaction with watched keys is never split, because their versions must be checked in the same commit.
        if let Watch::On(watched) = watch {
            plan.watch(watched.into_iter().map(|(_, version)| version).collect(), exec);
        } else {
            let is_transaction = matches!(plan.home, Target::Slot(_));
            plan.may_split = is_transaction && self.node.settings.allow_non_atomic;
        }
        self.plan_transaction(transaction, is_replayed, plan).or_else(|error| {
            let counted = plan.counted;
            *plan = Plan::new(self.client.protocol);
            plan.counted = counted;
            if !repeats_failure {
                return Err(aborted(&error));
            }
            let failures = (0..count).map(|_| Shape::Failed(error.clone().into()));
            Ok(Shape::Transaction(failures.collect()))
        })
    }

    /// If it `is_replayed`, it runs like a pipeline. After an error, the plan must not run.
    fn plan_transaction(
        &mut self,
        transaction: Transaction,
        is_replayed: bool,
        plan: &mut Plan,
    ) -> Result<Shape, Error> {
        // A role may have been revoked since the commands were queued.
        let grants = transaction.commands.iter().map(|(command, args)| self.check(command, args));
        let grants: Vec<Grant> = grants.collect::<Result<_, _>>()?;
        if is_replayed {
            let mut header = Vec::new();
            array_header(transaction.commands.len(), &mut header);
            self.replay_bytes = transaction.commands.iter().map(|it| parser::size(&it.1)).sum();
            self.replay = Some(transaction.commands.into_iter().map(|(_, args)| args).collect());
            return Ok(Shape::Encoded(header.into()));
        }
        let mut shapes = Vec::new();
        for ((command, args), grant) in transaction.commands.into_iter().zip(grants) {
            let shape = match self.plan(command, args, &grant, plan) {
                Ok(shape) => shape,
                Err(error) if error.is_refusal() => return Err(error),
                Err(error) => Shape::Failed(error.into()),
            };
            // EVALSHA grows by its script, and a reply can be larger than its command.
            plan.bytes += shape.size();
            if plan.bytes > transaction::BYTES_MAX {
                return Err(transaction::too_large());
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
            (Run::Connection(which), _) => {
                return self.connection_command(which, command, &args, grant, plan);
            }
            (Run::Pure(run), Keys::NoKey) => {
                let reply =
                    run(&mut KeyEntry::new(None, cluster_time(&self.node.backend), 0), &args)?;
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
                self.node.check_ready().map_err(|failure| failure.error)?;
                plan.channels = Some(grant.write_prefixes());
                if command.name.starts_with("evalsha") {
                    let missing =
                        Error::of(ErrorKind::NoScript, "No matching script. Please use EVAL.");
                    args[1] = self.node.scripts.source(&args[1]).ok_or(missing)?;
                } else {
                    self.node.scripts.note(&args[1])?;
                }
            }
            (_, Keys::Pairs) => self.check_pairs(command, &args)?,
            _ => {}
        }
        // DEL and UNLINK need only the write role, but their count would show which keys existed.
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
        } else if !self.may_split(command) {
            self.home_of(command, args).map_err(|obstacle| obstacle.not_atomic("MSET"))?;
        }
        let mut values = args[2..].iter().step_by(2);
        values.try_for_each(|value| check_size(value.len(), self.node.limits.value_bytes))
    }

    fn connection_command(
        &mut self,
        which: ConnectionCommand,
        command: &Command,
        args: &[Bytes],
        grant: &Grant,
        plan: &mut Plan,
    ) -> Result<Shape, Error> {
        let reply = match which {
            ConnectionCommand::Auth => match &args[1..] {
                [token] => self.login.authenticate(None, token).map(|()| OK)?,
                [user, token] => self.login.authenticate(Some(user), token).map(|()| OK)?,
                _ => return Err(SYNTAX),
            },
            ConnectionCommand::Client => self.client.command(args)?,
            ConnectionCommand::Cluster => {
                if let Some(router) = self.router.as_mut().filter(|_| cluster::asks_for_map(args)) {
                    router.note_refresh();
                }
                cluster::command(self.node, &self.client, self.usage.remote().address(), args)?
            }
            ConnectionCommand::Command => hello::commands(args)?,
            ConnectionCommand::Hello => {
                let role = if self.node.is_master() { "master" } else { "replica" };
                self.client.hello(command, args, &mut self.login, self.node.mode(), role)?
            }
            ConnectionCommand::Info => info::report(self.node, grant, args),
            ConnectionCommand::Publish => {
                let is_sharded = command.name == "spublish";
                let content =
                    Content { channel: args[1].clone(), payload: args[2].clone(), is_sharded };
                return Ok(plan.publish(content));
            }
            ConnectionCommand::Role => sentinel::role(self.node),
            ConnectionCommand::Script => self.script(command, args)?,
            ConnectionCommand::Select if self.router.is_some() && integer(&args[1])? != 0 => {
                let error = Error::fixed("SELECT is not allowed in cluster mode");
                return Err(error.because(Reason::Unsupported));
            }
            ConnectionCommand::Select => {
                let database =
                    u8::try_from(integer(&args[1])?).ok().filter(|it| *it < RegisterKey::DATABASES);
                self.database = database.ok_or_else(|| {
                    Error::fixed("DB index is out of range").because(Reason::Other)
                })?;
                OK
            }
            ConnectionCommand::Sentinel if self.router.is_some() => {
                return Err(unknown_command(&args[0]));
            }
            ConnectionCommand::Sentinel => sentinel::query(self.node, &self.client, args)?,
            ConnectionCommand::Unwatch => {
                self.watch = Watch::Off;
                OK
            }
            ConnectionCommand::Wait => {
                // Within a transaction, the plan is counted as EXEC or the command is replayed. WAIT never blocks
                // there.
                let is_alone =
                    plan.counted.is_some_and(|(counted, _)| counted.name == command.name);
                self.node.reach().reply(args, is_alone && self.replay.is_none())?
            }
        };
        Ok(self.encoded(&reply))
    }

    fn script(&mut self, command: &Command, args: &[Bytes]) -> Outcome {
        let scripts = &self.node.scripts;
        match &args[1..] {
            [load, source] if is(load, "load") => {
                let name = scripts.load(source)?;
                self.unshared.push(Some(source.clone()));
                Ok(Reply::Bulk(name))
            }
            [exists, names @ ..] if is(exists, "exists") => Ok(Reply::Array(
                names.iter().map(|name| Reply::count(scripts.source(name).is_some())).collect(),
            )),
            [flush, mode @ ..] if is(flush, "flush") => {
                check_flush_mode(mode)?;
                self.login.require(command, Rule::Write)?;
                scripts.flush();
                self.unshared.push(None);
                Ok(OK)
            }
            _ => Err(Error::subcommand(args)),
        }
    }

    fn encoded(&self, reply: &Reply) -> Shape {
        Shape::Encoded(reply.encoded(self.client.protocol))
    }
}
