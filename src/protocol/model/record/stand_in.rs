//! Records without their values, for scans that want only keys.
//!
//! Which siblings a read shows depends on their values: a write history names a replaced request by
//! the fingerprint of its ID and its value. So a replica sends that fingerprint as a *stand-in* for
//! the value. Copies with and without stand-ins merge as usual. They are never stored.

use bytes::Bytes;
use coterie_base::RequestId;

use super::Record;
use super::history::Fingerprint;
use super::sibling::Content;

impl Record {
    /// What replaces `value` in a sibling that `request` wrote.
    pub fn stand_in(request: Option<RequestId>, value: &[u8]) -> Bytes {
        let fingerprint = request.map(|request| Fingerprint::new(request, Some(value)));
        fingerprint.map_or_default(|it| Bytes::copy_from_slice(&it.to_bytes()))
    }

    /// Replaces every value with its stand-in.
    pub(crate) fn omit_values(&mut self) {
        for sibling in &mut self.siblings {
            if let Content::Value(value) = &mut sibling.content {
                *value = Self::stand_in(sibling.request, value);
            }
        }
    }

    /// Makes the histories of a merged record recognise the siblings that have stand-ins, so that
    /// [`Record::visible`] selects the same siblings as with the values.
    pub(crate) fn resolve_stand_ins(&mut self) {
        for sibling in &self.siblings {
            let (Some(request), Some(value)) = (sibling.request, sibling.value()) else { continue };
            // A real value of this length is harmless, unless it equals a listed fingerprint.
            let Ok(original) = value[..].try_into().map(Fingerprint::from_bytes) else { continue };
            let alias = Fingerprint::new(request, Some(value));
            for (_, history) in &mut self.histories {
                history.add_alias(original, alias);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Dot, Stamp, Wall};

    use super::*;
    use crate::model::record::{Sibling, VersionVector};

    fn attempt(request: u8, stamp: u64, content: Content) -> Sibling {
        let (dot, request) = (Dot::new(Actor(stamp), Stamp(stamp)), Some(RequestId([request; 16])));
        Sibling { dot, content, expiry: None, request }
    }

    fn without_values(record: &Record) -> Record {
        let mut record = record.clone();
        record.omit_values();
        Record::decode(record.encode()).unwrap()
    }

    #[test]
    fn a_late_attempt_of_a_deleted_write_stays_hidden_without_its_value() {
        let value = || Content::Value("a value that is left out".into());
        let write = |old: &Record, new| old.write_with_history(None, true, new);
        let first = write(&Record::default(), attempt(1, 1, value()));
        let deleted = write(&first, attempt(2, 2, Content::Tombstone));
        let late = write(&Record::default(), attempt(1, 9, value()));
        let other = Record::default().write(&VersionVector::default(), attempt(3, 5, value()));
        let shown = |record: &Record| -> Vec<u64> {
            record.visible(Wall(0)).iter().map(|sibling| sibling.dot.stamp.0).collect()
        };
        assert_eq!(shown(&deleted.merge(&late).merge(&other)), [5]);

        let mut merged = deleted.merge(&without_values(&late)).merge(&without_values(&other));
        assert_eq!(shown(&merged), [5, 9], "the history does not recognise the stand-in yet");
        merged.resolve_stand_ins();
        assert_eq!(shown(&merged), [5]);
    }
}
