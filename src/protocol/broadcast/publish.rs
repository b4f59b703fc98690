//! The arguments of [`Verb::Publish`](super::frame::Verb), and the check of the order of commits.
//!
//! Channels and payloads alternate. A last, odd argument has the commit of each message, and nodes
//! below feature level 5 ignore it.

use bytes::{BufMut as _, Bytes};

use super::frame::Counts;
use crate::protocol::register::RegisterKey;

/// A call takes no further message once it has this many bytes.
const CALL_BYTES: usize = 64 << 10;
/// The keys whose last commit a node remembers. A key is forgotten when another takes its slot.
const KEYS: u64 = 16_384;

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
    pub(crate) commit: Option<Commit>,
}

/// The change of a register with which a message was published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Commit {
    key_hash: u64,
    version: u64,
}

/// Finds messages that a later commit's have overtaken. That takes a failover or a stalled coordinator.
#[derive(Default)]
pub(crate) struct LastCommits(Vec<Commit>);

impl Commit {
    /// `None` for a register that has never existed, or whose tombstone was collected.
    pub(crate) fn of(key: &RegisterKey, version: u64) -> Option<Self> {
        Self::new(key.stored().hash(), version)
    }

    fn new(key_hash: u64, version: u64) -> Option<Self> {
        (version != 0).then_some(Self { key_hash, version })
    }
}

impl LastCommits {
    /// Notes the commit of a message, and returns whether a later one of its key came before.
    pub(crate) fn is_overtaken(&mut self, commit: Commit) -> bool {
        self.0.resize(KEYS as usize, Commit::default());
        let last = &mut self.0[(commit.key_hash % KEYS) as usize];
        let is_overtaken = last.key_hash == commit.key_hash && last.version > commit.version;
        if !is_overtaken {
            *last = commit;
        }
        is_overtaken
    }
}

/// Splits messages into calls, and returns the number of messages and the arguments of each.
pub(crate) fn calls(mut messages: &[Message]) -> impl Iterator<Item = (usize, Vec<Bytes>)> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |it: &&Message| {
            let size = it.channel.len() + it.payload.len();
            bytes += size;
            bytes - size < CALL_BYTES
        };
        let own = messages.split_off(..messages.iter().take_while(fits).count())?;
        let mut args: Vec<Bytes> =
            own.iter().flat_map(|it| [it.channel.clone(), it.payload.clone()]).collect();
        if own.iter().any(|it| it.commit.is_some()) {
            let mut commits = Vec::new();
            for Commit { key_hash, version } in own.iter().map(|it| it.commit.unwrap_or_default()) {
                commits.put_u128_le(u128::from(key_hash) << 64 | u128::from(version));
            }
            args.push(commits.into());
        }
        (!own.is_empty()).then_some((own.len(), args))
    })
}

/// The channel, payload and commit of each message of a call.
pub(crate) fn messages(args: &[Bytes]) -> impl Iterator<Item = (&Bytes, &Bytes, Option<Commit>)> {
    let (pairs, rest) = args.as_chunks::<2>();
    let commits = rest.first().map_or(&[][..], |it| it.as_chunks::<16>().0);
    pairs.iter().enumerate().map(move |(at, [channel, payload])| {
        let commit = commits.get(at).map_or(0, |it| u128::from_le_bytes(*it));
        (channel, payload, Commit::new((commit >> 64) as u64, commit as u64))
    })
}

/// The sum of all nodes' counts at this position.
pub(crate) fn sum(answers: &[Counts], at: usize) -> usize {
    answers.iter().filter_map(|it| it.get(at)).fold(0, |sum, it| it.1.saturating_add(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_order_and_commits_across_calls() {
        let message = |at: u64| Message {
            channel: at.to_string().into(),
            payload: vec![0; CALL_BYTES / 2].into(),
            commit: Commit::new(7, at % 4),
        };
        let sent: Vec<Message> = (0..5).map(message).collect();
        let (counts, args): (Vec<_>, Vec<_>) = calls(&sent).unzip();
        assert_eq!((counts, args[2].len()), (vec![2, 2, 1], 2));
        let sent = sent.iter().map(|it| (&it.channel, &it.payload, it.commit));
        assert!(args.iter().flat_map(|it| messages(it)).eq(sent));
    }

    #[test]
    fn only_an_older_commit_of_the_same_key_is_overtaken() {
        let mut last = LastCommits::default();
        let commits = [(1, 5), (1, 5), (2, 1), (1, 4), (1, 4), (1, 6), (1 + KEYS, 1)];
        let found =
            commits.map(|(key_hash, version)| last.is_overtaken(Commit { key_hash, version }));
        assert_eq!(found, [false, false, false, true, true, false, false]);
    }
}
