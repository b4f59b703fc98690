//! Commands that take several steps, or whose result later commands need. Each runs alone on its
//! connection, so it keeps its place in a pipeline.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use coterie_protocol::model::register::{
    Answer, Condition, Operation, Program, RegisterKey, Request, Status, Value, Write,
};
use coterie_redis::program::Block;
use coterie_redis::{
    Access, Command, Error, ExclusiveCommand, OK, Protocol, Reply, SYNTAX, error_wire, integer, is,
    program,
};
use futures_util::future::join_all;

use super::keyspace::{self, Scope, Walk};
use super::node::{Cause, Failure, Node, unreadable};
use super::routing::{Router, Shard};
use super::target::{KeySet, Target};
use super::transaction::Watch;
use super::{info, pubsub};
use crate::ports::admission::access::Grant;
use crate::ports::admission::usage::Usage;
use crate::ports::node::NodeApi;
use crate::ports::scan::pager::Order;

/// How often RENAME copies a source that keeps changing.
const RENAME_ATTEMPTS: usize = 16;

/// A command whose roles and keys have been checked.
pub(super) struct Exclusive {
    pub(super) which: ExclusiveCommand,
    pub(super) command: &'static Command,
    pub(super) args: Vec<Bytes>,
    pub(super) database: u8,
    pub(super) grant: Grant,
    pub(super) began: Instant,
}

/// Sends the requests of one command.
struct Requests<'a, B> {
    node: &'a Node<B>,
    command: &'static Command,
    client: &'a Arc<Usage>,
    shard: Option<&'a Shard>,
}

impl Exclusive {
    /// Counts the command for each key that it names.
    pub(super) fn count<B: NodeApi>(&self, node: &Node<B>) {
        let names = self.command.keys_in(&self.args);
        let keys: Vec<_> =
            names.filter_map(|name| RegisterKey::in_database(self.database, name)).collect();
        node.count(self.began, keys.iter().map(|key| (key, self.command.writes())));
    }

    pub(super) async fn run<B: NodeApi>(
        &self,
        node: &Node<B>,
        client: &Arc<Usage>,
        watch: &mut Watch,
        router: Option<&mut Router<'_>>,
    ) -> Result<Reply, Failure> {
        // In cluster mode, a client sends a scan or a flush to every master, and each covers its *shard*, the slots
        // that it owns. The results add up only if all use one slot map, so that is checked before and after.
        let covers_keyspace = matches!(self.command.access, Access::Scan | Access::Erase);
        let (Some(routes), Some(router), true) = (&node.routes, router, covers_keyspace) else {
            return self.run_within(node, client, watch, None).await;
        };
        node.check_ready()?;
        let shard = routes.agreed_shard(node.timeout).await?;
        // A SCAN that continues needs no such check, because its cursor is valid only with the same slot map.
        if self.which != ExclusiveCommand::Scan || integer(&self.args[1]) == Ok(0) {
            router.check_known()?;
        }
        let reply = self.run_within(node, client, watch, Some(&shard)).await?;
        match routes.check_unchanged(&shard).map_err(Failure::from) {
            Ok(()) => Ok(reply),
            Err(failure) if self.command.writes() => Err(failure.after_changes()),
            Err(failure) => Err(failure),
        }
    }

    async fn run_within<B: NodeApi>(
        &self,
        node: &Node<B>,
        client: &Arc<Usage>,
        watch: &mut Watch,
        shard: Option<&Shard>,
    ) -> Result<Reply, Failure> {
        let Self { command, args, database, grant, .. } = self;
        let requests = Requests { node, command, client, shard };
        let scope = Scope { database: *database, shard };
        let key =
            |at: usize| RegisterKey::in_database(*database, &args[at]).expect("it was checked");
        match self.which {
            ExclusiveCommand::Count => keyspace::count(node, scope, grant).await,
            ExclusiveCommand::Keys => keyspace::keys(node, scope, grant, &args[1]).await,
            ExclusiveCommand::Scan => keyspace::scan(node, scope, grant, args).await,
            ExclusiveCommand::FlushAll => requests.flush(0..RegisterKey::DATABASES, args).await,
            ExclusiveCommand::FlushDatabase => requests.flush(*database..database + 1, args).await,
            ExclusiveCommand::Rename => match requests.rename_atomically(*database, args).await {
                Some(result) => result,
                None => requests.rename(&key(1), &key(2)).await,
            },
            ExclusiveCommand::Info => Ok(info::fresh_report(node, grant, args).await),
            ExclusiveCommand::Pubsub => pubsub::query(node, grant, args).await,
            ExclusiveCommand::Subscription => unreachable!("the session runs it"),
            ExclusiveCommand::Watch => {
                let result = requests.watch(*database, &args[1..], watch).await;
                result.inspect_err(|failure| watch.fail(&args[1..], &failure.error)).map(|()| OK)
            }
        }
    }
}

impl<B: NodeApi> Requests<'_, B> {
    /// Notes the versions of the keys that are not watched yet.
    async fn watch(&self, database: u8, names: &[Bytes], watch: &mut Watch) -> Result<(), Failure> {
        let mut keys = watch.keys();
        keys.add_names(database, names.iter());
        let target = keys.into_target().map_err(|it| it.several_keys("WATCH"))?;
        let Some(known) = watch.resume() else { return Ok(()) };
        let new = &target.keys()[known.len()..];
        let answers = join_all(new.iter().map(|key| self.program(key, &[Block::Watch]))).await;
        let mut watched = known.to_vec();
        for (key, answer) in new.iter().zip(answers) {
            watched.push((key.clone(), answer?.0));
        }
        *watch = Watch::On(watched);
        Ok(())
    }

    /// `None` if it cannot be one transaction.
    async fn rename_atomically(
        &self,
        database: u8,
        args: &[Bytes],
    ) -> Option<Result<Reply, Failure>> {
        let target = KeySet::of(database, args[1..].iter()).into_target().ok();
        let target = target.filter(|it| matches!(it, Target::Slot(_)))?;
        let block = Block::Commands {
            protocol: Protocol::Resp2,
            watched: Vec::new(),
            commands: vec![args.to_vec()],
            channels: None,
        };
        let code = program::encode_plain(self.node.limits, &[block]);
        let request = target.request(Program { code, writes: true });
        let reply_of = |answer: Answer| {
            let result = program::decode_output(answer.value).and_then(|mut it| it.pop());
            let reply = result.ok_or_else(unreadable)??.and_then(|mut replies| replies.pop());
            match reply.ok_or_else(unreadable)?.strip_prefix(b"-") {
                Some(text) => Err(error_wire::decode_reply(text).into()),
                None => Ok(OK),
            }
        };
        match self.node.run(request, self.command, self.client).await {
            // Nothing was changed, so the caller can still move the value in several steps.
            Err(failure) if failure.cause == Cause::TooLarge => None,
            result => Some(result.and_then(reply_of)),
        }
    }

    /// Copies the value, and deletes the source if it is unchanged. Otherwise it restores the
    /// destination and starts again. The value is under at least one of the keys at all times.
    async fn rename(&self, from: &RegisterKey, to: &RegisterKey) -> Result<Reply, Failure> {
        let began = Instant::now();
        for attempt in 0..RENAME_ATTEMPTS {
            let (source_version, copy) = self.program(from, &[Block::Dump]).await?;
            let copy = copy.ok_or(Error::fixed("no such key"))?;
            if from == to {
                return Ok(OK);
            }
            let swap = [Block::Dump, Block::Restore(copy.clone())];
            let (copy_version, replaced) = self.program(to, &swap).await?;
            // If the destination already held the same value, the copy has changed nothing, and needs no undo.
            let has_changed = replaced.as_ref() != Some(&copy);
            if !has_changed && attempt == 0 {
                // The same RENAME of another client may be ahead. It can no longer undo its copy,
                // so let it win.
                tokio::time::sleep((began.elapsed() * 2).min(self.node.timeout / 4)).await;
            }
            let refusal = match self.write_if(from, source_version, Write::Delete).await {
                Ok(true) => return Ok(OK),
                Ok(false) => None,
                // The copy may now be the only one, so it must stay.
                Err(failure) if failure.cause == Cause::Unknown => return Err(failure),
                Err(failure) => Some(failure),
            };
            if has_changed {
                self.undo_copy(to, copy_version, replaced).await?;
            }
            if let Some(failure) = refusal {
                return Err(failure);
            }
            if began.elapsed() > self.node.timeout {
                break;
            }
        }
        let why = "RENAME cannot move a key that is being written constantly; nothing was changed";
        Err(Error::refusal(why).into())
    }

    /// Puts back the dumped value that the copy with this version has replaced.
    async fn undo_copy(
        &self,
        key: &RegisterKey,
        version: u64,
        replaced: Option<Bytes>,
    ) -> Result<(), Failure> {
        let write = match replaced.map(program::undump).transpose().map_err(|_| unreadable())? {
            Some(Value { kind, bytes, expiry, margin_ms }) => {
                // A write takes a TTL, not a time. The dumped expiry includes a margin that proposers have added for
                // clock skew, which is not part of the TTL.
                let start = self.node.backend.cluster_time().0 + u64::from(margin_ms);
                let ttl_ms = expiry.map(|expiry| expiry.0.saturating_sub(start).max(1));
                Write::Set { kind, value: bytes, ttl_ms, keep_ttl: false }
            }
            None => Write::Delete,
        };
        if self.write_if(key, version, write).await.map_err(|it| it.after_changes())? {
            return Ok(());
        }
        let why = "outcome unknown: RENAME wrote the destination but did not remove the source, \
                   and the destination has changed since";
        Err(Failure::new(Cause::Unknown, why))
    }

    async fn flush(
        &self,
        databases: std::ops::Range<u8>,
        args: &[Bytes],
    ) -> Result<Reply, Failure> {
        check_flush_mode(&args[1..])?;
        let mut has_deleted = false;
        for database in databases {
            let mut walk = Walk::start(
                self.node,
                Scope { database, shard: self.shard },
                b"",
                0,
                Order::Interleaved,
            )
            .await?;
            let failed =
                |it: Failure, has_deleted| if has_deleted { it.after_changes() } else { it };
            while let Some(found) = walk.next_batch().await.map_err(|it| failed(it, has_deleted))? {
                for chunk in found.chunks(walk.concurrency()) {
                    let deletes = chunk.iter().map(|found| self.delete(&found.key));
                    join_all(deletes).await.into_iter().collect::<Result<(), _>>()?;
                    has_deleted = true;
                }
            }
        }
        Ok(OK)
    }

    /// One of several changes of the command.
    async fn delete(&self, key: &RegisterKey) -> Result<(), Failure> {
        let result = self.send(key, Operation::Write(Write::Delete, None)).await;
        result.map(drop).map_err(|failure| failure.after_changes())
    }

    /// Returns false, and writes nothing, unless the key has this version.
    async fn write_if(
        &self,
        key: &RegisterKey,
        version: u64,
        write: Write,
    ) -> Result<bool, Failure> {
        let operation = Operation::Write(write, Some(Condition::Version(version)));
        Ok(self.send(key, operation).await?.status == Status::Changed)
    }

    /// Returns the key's version after the blocks, and their first reply if they have one.
    async fn program(
        &self,
        key: &RegisterKey,
        blocks: &[Block],
    ) -> Result<(u64, Option<Bytes>), Failure> {
        let code = program::encode_plain(self.node.limits, blocks);
        // `Block::Watch` counts as a write, because it stores a tombstone to give a version to a key that has none.
        let writes = !matches!(blocks, [Block::Dump]);
        let answer = self.send(key, Operation::Run(Program { code, writes })).await?;
        let output = program::decode_output(answer.value).filter(|it| it.len() == blocks.len());
        let replies = output.ok_or_else(unreadable)?.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok((answer.version, replies.into_iter().flatten().flatten().next()))
    }

    async fn send(&self, key: &RegisterKey, operation: Operation) -> Result<Answer, Failure> {
        self.node.run(Request::new(key.clone(), operation), self.command, self.client).await
    }
}

/// Both modes are synchronous.
pub(super) fn check_flush_mode(options: &[Bytes]) -> Result<(), Error> {
    match options {
        [] => Ok(()),
        [mode] if is(mode, "sync") || is(mode, "async") => Ok(()),
        _ => Err(SYNTAX),
    }
}
