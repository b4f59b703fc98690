//! WAIT and WAITAOF. A write is answered only once a quorum has it, so neither has anything to wait for.

use bytes::Bytes;
use coterie_redis::{Error, Outcome, Reply, integer};

/// What every acknowledged write has reached.
#[derive(Clone, Copy)]
pub(super) struct Reach {
    /// The replicas of a quorum, besides the proposer.
    pub(super) replicas: i64,
    /// Whether they have synced it to their disks.
    pub(super) is_synced: bool,
}

impl Reach {
    /// Without `may_block`, as in a transaction, Redis reports the present counts too.
    pub(super) fn reply(self, args: &[Bytes], may_block: bool) -> Outcome {
        let Some((timeout, wanted)) = args[1..].split_last() else {
            unreachable!("the arity is checked")
        };
        let wanted = wanted.iter().map(|it| integer(it)).collect::<Result<Vec<_>, _>>()?;
        let timeout = integer(timeout)
            .map_err(|_| Error::fixed("timeout is not an integer or out of range"))?;
        if timeout < 0 {
            return Err(Error::fixed("timeout is negative"));
        }
        let synced = i64::from(self.is_synced);
        let counts = if wanted.len() == 1 {
            vec![self.replicas]
        } else {
            vec![synced, synced * self.replicas]
        };
        if may_block
            && timeout == 0
            && wanted.iter().zip(&counts).any(|(wanted, count)| wanted > count)
        {
            return Err(Error::refusal(format!(
                "this would wait forever: a write is acknowledged once its master and {} of its replicas have {} it",
                self.replicas,
                if self.is_synced { "synced" } else { "buffered" },
            )));
        }
        Ok(match counts[..] {
            [count] => Reply::Integer(count),
            _ => Reply::Array(counts.into_iter().map(Reply::Integer).collect()),
        })
    }
}

#[cfg(test)]
mod tests {
    use coterie_redis::Protocol;

    use super::*;

    #[test]
    fn the_counts_are_those_of_a_quorum_and_an_endless_wait_is_refused() {
        for (command, is_synced, may_block, expected) in [
            ("WAIT 0 0", true, true, ":1 "),
            ("WAIT 2 100", true, true, ":1 "),
            ("WAIT 2 0", true, true, "-REFUSED this would wait forever"),
            ("WAIT 2 0", true, false, ":1 "),
            ("WAIT 1 -1", true, true, "-ERR timeout is negative"),
            ("WAITAOF 1 1 0", true, true, "*2 :1 :1 "),
            ("WAITAOF 0 0 0", false, true, "*2 :0 :0 "),
            ("WAITAOF 1 0 0", false, true, "-REFUSED this would wait forever"),
        ] {
            let args: Vec<Bytes> = command.split(' ').map(Bytes::from).collect();
            let reply = Reply::from(Reach { replicas: 1, is_synced }.reply(&args, may_block));
            let reply =
                String::from_utf8_lossy(&reply.encoded(Protocol::Resp2)).replace("\r\n", " ");
            assert!(reply.starts_with(expected), "{command}: {reply}");
        }
    }
}
