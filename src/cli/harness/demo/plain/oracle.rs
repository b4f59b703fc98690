//! The oracle for plain writes: a map from each key to its writes, in the order they were sent.
//!
//! A read must return what the key's last write left behind. The oracle knows nothing about dots,
//! siblings or replicas. It excuses nothing.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use serde::Serialize;

/// One Set or Delete, including its retries.
#[derive(Clone, Debug)]
pub struct Write {
    /// The value, unique within the key. `None` is a delete.
    pub value: Option<Bytes>,
    /// The earliest time at which the value can expire, if it has a TTL.
    pub expires: Option<Instant>,
    /// What the client was told.
    pub reply: Reply,
    /// Whether the request was sent more than once.
    pub retried: bool,
}

/// What the client was told about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Acknowledged.
    Acknowledged,
    /// Never acknowledged, so it may or may not have been applied. The key is not written again.
    Unknown,
}

/// When a read returned.
#[derive(Clone, Copy, Debug)]
pub enum ReadTime {
    /// While the workload was running.
    At(Instant),
    /// After every attempt had ended and every TTL had passed.
    Final,
}

/// The writes of every key, and what reads have shown about them.
#[derive(Debug, Default)]
pub struct Oracle {
    writes: BTreeMap<Bytes, Vec<Write>>,
    tally: Tally,
}

/// The oracle's result. Each map has one entry per key, which describes its first wrong read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// Keys that were written.
    pub keys: u64,
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Writes that were sent more than once.
    pub retried: u64,
    /// Writes that were never acknowledged.
    pub unknown: u64,
    /// Reads that were checked.
    pub reads: u64,
    /// Keys that were absent although their last write set a value.
    pub lost: BTreeMap<String, String>,
    /// Keys that had a value although they were deleted or had expired.
    pub revived: BTreeMap<String, String>,
    /// Keys that had a value other than the last one written.
    pub stale: BTreeMap<String, String>,
    /// Keys whose final read failed.
    pub unread: BTreeMap<String, String>,
}

impl Oracle {
    /// Records the next write of a key.
    pub fn wrote(&mut self, key: &Bytes, write: Write) {
        let writes = self.writes.entry(key.clone()).or_default();
        self.tally.keys += u64::from(writes.is_empty());
        self.tally.acknowledged += u64::from(write.reply != Reply::Unknown);
        self.tally.unknown += u64::from(write.reply == Reply::Unknown);
        self.tally.retried += u64::from(write.retried);
        writes.push(write);
    }

    /// Checks a read that did not overlap a write of the key.
    pub fn read(&mut self, key: &Bytes, found: Option<&Bytes>, time: ReadTime) {
        let Some(writes) = self.writes.get(key) else { return };
        self.tally.reads += 1;
        // The last acknowledged write decides. A key without one was promised nothing, so its reads are not judged.
        let last = writes.iter().rposition(|write| write.reply != Reply::Unknown);
        let Some(last) = last else { return };
        // A later write with an unknown outcome may have been applied, so its result is allowed too.
        if writes[last..].iter().any(|write| write.allows(found, time)) {
            return;
        }
        let source = writes.iter().position(|write| write.value.as_ref() == found);
        let tally = &mut self.tally;
        let findings = if found.is_none() {
            &mut tally.lost
        } else if writes[last].allows(None, time) {
            &mut tally.revived
        } else {
            &mut tally.stale
        };
        findings.entry(name(key)).or_insert_with(|| describe(writes, found.is_some(), source));
    }

    /// Records that the final read of a key failed.
    pub fn unread(&mut self, key: &Bytes, error: String) {
        self.tally.unread.insert(name(key), error);
    }

    /// Every key that was written.
    pub fn keys(&self) -> Vec<Bytes> {
        self.writes.keys().cloned().collect()
    }

    /// The result.
    pub fn finish(self) -> Tally {
        self.tally
    }
}

impl Write {
    /// Whether a read may return `found` if this is the key's last write.
    fn allows(&self, found: Option<&Bytes>, time: ReadTime) -> bool {
        match (self.expires, time) {
            (Some(_), ReadTime::Final) => found.is_none(),
            (Some(expires), ReadTime::At(now)) if now >= expires && found.is_none() => true,
            _ => found == self.value.as_ref(),
        }
    }
}

impl Tally {
    /// Adds the result of an oracle that has other keys.
    pub fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.acknowledged += other.acknowledged;
        self.retried += other.retried;
        self.unknown += other.unknown;
        self.reads += other.reads;
        self.lost.extend(other.lost);
        self.revived.extend(other.revived);
        self.stale.extend(other.stale);
        self.unread.extend(other.unread);
    }

    /// Whether any read broke the guarantee.
    pub fn has_violations(&self) -> bool {
        !(self.lost.is_empty() && self.revived.is_empty() && self.stale.is_empty())
    }
}

fn name(key: &Bytes) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// For example: `#1 set (retried), #2 delete; a read returned the value of #1`.
fn describe(writes: &[Write], found: bool, source: Option<usize>) -> String {
    let history = (1..).zip(writes).map(|(number, write)| {
        let kind = match (&write.value, write.expires) {
            (None, _) => "delete",
            (Some(_), None) => "set",
            (Some(_), Some(_)) => "set with TTL",
        };
        let note = match (write.reply, write.retried) {
            (Reply::Acknowledged, false) => "",
            (Reply::Acknowledged, true) => " (retried)",
            (Reply::Unknown, _) => " (not acknowledged)",
        };
        format!("#{number} {kind}{note}")
    });
    let result = match (found, source) {
        (false, _) => "no value".to_owned(),
        (true, Some(at)) => format!("the value of #{}", at + 1),
        (true, None) => "a value that was never written".to_owned(),
    };
    format!("{}; a read returned {result}", history.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn set(value: &'static str) -> Write {
        Write { value: Some(value.into()), ..delete() }
    }

    fn delete() -> Write {
        Write { value: None, expires: None, reply: Reply::Acknowledged, retried: false }
    }

    fn tally(writes: &[Write], found: Option<&'static str>, time: ReadTime) -> Tally {
        let (mut oracle, key) = (Oracle::default(), Bytes::from("k"));
        writes.iter().for_each(|write| oracle.wrote(&key, write.clone()));
        oracle.read(&key, found.map(Bytes::from).as_ref(), time);
        oracle.finish()
    }

    fn finding_at(writes: &[Write], found: Option<&'static str>, time: ReadTime) -> &'static str {
        let Tally { lost, revived, stale, .. } = tally(writes, found, time);
        let all = [("lost", lost), ("revived", revived), ("stale", stale)];
        all.into_iter().find(|(_, keys)| !keys.is_empty()).map_or("ok", |(name, _)| name)
    }

    fn finding(writes: &[Write], found: Option<&'static str>) -> &'static str {
        finding_at(writes, found, ReadTime::Final)
    }

    #[test]
    fn a_read_must_return_the_last_write() {
        assert_eq!(finding(&[set("a"), set("b")], Some("b")), "ok");
        assert_eq!(finding(&[set("a"), set("b")], Some("a")), "stale");
        assert_eq!(finding(&[set("a"), set("b")], None), "lost");
        assert_eq!(finding(&[set("a"), delete(), set("b")], None), "lost");
        assert_eq!(finding(&[set("a")], Some("never written")), "stale");
        assert_eq!(finding(&[set("a"), delete()], None), "ok");
        assert_eq!(finding(&[set("a"), delete()], Some("a")), "revived");
    }

    #[test]
    fn a_value_is_present_until_its_ttl_and_absent_in_the_end() {
        let early = Instant::now();
        let expires = early + Duration::from_secs(1);
        let writes = [set("a"), Write { expires: Some(expires), ..set("b") }];
        assert_eq!(finding_at(&writes, None, ReadTime::At(early)), "lost");
        assert_eq!(finding_at(&writes, Some("b"), ReadTime::At(early)), "ok");
        assert_eq!(finding_at(&writes, None, ReadTime::At(expires)), "ok");
        assert_eq!(finding(&writes, None), "ok");
        assert_eq!(finding(&writes, Some("a")), "revived");
        assert_eq!(finding(&writes, Some("b")), "revived");
    }

    #[test]
    fn an_unacknowledged_write_may_or_may_not_be_applied() {
        let writes = [set("a"), set("b"), Write { reply: Reply::Unknown, ..set("c") }];
        assert_eq!(finding(&writes, Some("b")), "ok");
        assert_eq!(finding(&writes, Some("c")), "ok");
        assert_eq!(finding(&writes, Some("a")), "stale");
        assert_eq!(finding(&writes, None), "lost");
    }

    #[test]
    fn a_finding_shows_the_history_of_its_key() {
        let writes = [Write { retried: true, ..set("a") }, delete()];
        let tally = tally(&writes, Some("a"), ReadTime::Final);
        assert!(tally.has_violations());
        assert_eq!((tally.keys, tally.acknowledged, tally.retried, tally.reads), (1, 2, 1, 1));
        let expected = "#1 set (retried), #2 delete; a read returned the value of #1";
        assert_eq!(tally.revived["k"], expected);
    }
}
