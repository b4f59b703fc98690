//! Commands that take several steps, or whose result later commands need. Each runs alone on its
//! connection, so it keeps its place in a pipeline.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::join_all;

use super::keyspace::{self, Walk};
use super::node::{Failure, Node, unreadable};
use super::transaction::Watch;
use crate::api::admission::access::Grant;
use crate::api::admission::usage::Usage;
use crate::api::backend::Backend;
use crate::protocol::register::{Condition, Operation, Program, RegisterKey, Request, Write};
use crate::redis::program::{self, Block};
use crate::redis::reply::{Error, OK, Reply, SYNTAX, is};
use crate::redis::table::{Command, ExclusiveCommand};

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
}

impl Exclusive {
    pub(super) async fn run<B: Backend>(
        &self,
        node: &Node<B>,
        client: &Arc<Usage>,
        watch: &mut Watch,
    ) -> Result<Reply, Failure> {
        let Self { command, args, database, grant, .. } = self;
        let requests = Requests { node, command, client };
        let key =
            |at: usize| RegisterKey::in_database(*database, &args[at]).expect("it was checked");
        match self.which {
            ExclusiveCommand::Count => keyspace::count(node, *database, grant).await,
            ExclusiveCommand::Keys => keyspace::keys(node, *database, grant, &args[1]).await,
            ExclusiveCommand::Scan => keyspace::scan(node, *database, grant, args).await,
            ExclusiveCommand::FlushAll => requests.flush(0..RegisterKey::DATABASES, args).await,
            ExclusiveCommand::FlushDatabase => requests.flush(*database..database + 1, args).await,
            ExclusiveCommand::Rename => requests.rename(key(1), key(2)).await,
            ExclusiveCommand::Watch => {
                let result = match &*watch {
                    Watch::Off | Watch::Failed(_) => {
                        let answer = requests.block(key(1), Block::Watch).await;
                        answer.map(|(version, _)| *watch = Watch::On(key(1), version))
                    }
                    Watch::On(old, _) if *old != key(1) => Err(several_keys(command).into()),
                    Watch::On(..) | Watch::Broken => Ok(()),
                };
                result.inspect_err(|_| watch.fail(&args[1..])).map(|()| OK)
            }
        }
    }
}

impl<B: Backend> Requests<'_, B> {
    /// Copies the value, and then deletes the source unless it has been written since.
    async fn rename(&self, from: RegisterKey, to: RegisterKey) -> Result<Reply, Failure> {
        let (version, dumped) = self.block(from.clone(), Block::Dump).await?;
        let dumped = dumped.ok_or(Error::fixed("ERR no such key"))?;
        if from != to {
            self.block(to, Block::Restore(dumped)).await?;
            self.delete(from, Some(Condition::Version(version))).await?;
        }
        Ok(OK)
    }

    async fn flush(
        &self,
        databases: std::ops::Range<u8>,
        args: &[Bytes],
    ) -> Result<Reply, Failure> {
        check_flush_mode(&args[1..])?;
        let mut has_deleted = false;
        for database in databases {
            let mut walk = Walk::start(self.node, database, b"", 0).await?;
            let failed =
                |it: Failure, has_deleted| if has_deleted { it.after_changes() } else { it };
            while let Some(found) = walk.next_batch().await.map_err(|it| failed(it, has_deleted))? {
                for chunk in found.chunks(walk.concurrency()) {
                    let deletes = chunk.iter().map(|found| self.delete(found.key.clone(), None));
                    join_all(deletes).await.into_iter().collect::<Result<(), _>>()?;
                    has_deleted = true;
                }
            }
        }
        Ok(OK)
    }

    /// One of several changes of the command.
    async fn delete(&self, key: RegisterKey, condition: Option<Condition>) -> Result<(), Failure> {
        let request = Request::new(key, Operation::Write(Write::Delete, condition));
        let result = self.node.run(request, self.command, self.client).await;
        result.map(drop).map_err(|failure| failure.after_changes())
    }

    /// Returns the key's version after the block, and the block's reply if it has one.
    async fn block(&self, key: RegisterKey, block: Block) -> Result<(u64, Option<Bytes>), Failure> {
        let code = program::encode(self.node.limits, [&block]);
        let operation = Operation::Run(Program { code, writes: !matches!(block, Block::Dump) });
        let answer = self.node.run(Request::new(key, operation), self.command, self.client).await?;
        let output = program::decode_output(answer.value).ok_or_else(unreadable)?;
        Ok((
            answer.version,
            output.into_iter().next().transpose()?.into_iter().flatten().flatten().next(),
        ))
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

pub(super) fn several_keys(command: &Command) -> Error {
    let name = command.name.to_uppercase();
    format!("ERR {name} over several keys is not supported, because only one key can be changed atomically").into()
}
