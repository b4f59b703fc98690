//! What a write has learned about its key from other replicas and from hints, and how that is combined with the local
//! copy into the new record.

use std::borrow::Cow;
use std::sync::Arc;

use super::majority_check::MajorityCheck;
use super::offer::SentOffer;
use super::write::{Applied, ClientWrite, DotKind};
use crate::defect::SeededDefect;
use crate::model::{Digest, Reason, Record, VersionVector};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{Context, Route};

/// What a write carries from one stage to the next until it is applied.
#[derive(Debug, Default)]
pub struct Known {
    /// The merge of the records that it has read, unless all were empty.
    pub record: Option<Arc<Record>>,
    /// The write's offer, if no peer has answered it with a match.
    pub offer: Option<Box<SentOffer>>,
}

impl Known {
    pub fn add(&mut self, record: Arc<Record>) {
        if !record.is_empty() {
            let merged = self.record.as_ref().map(|known| Arc::new(known.merge(&record)));
            self.record = merged.or(Some(record));
        }
    }
}

/// The result of a finished read, or of a refused offer.
#[derive(Debug, Default)]
pub struct Findings {
    pub known: Known,
    /// The merge of the copies that were received only as digests.
    pub digest: Option<Box<Digest>>,
    /// The version vector of the local copy, if only its outline was loaded. The copy then counts as empty.
    pub outlined: Option<VersionVector>,
    pub check: MajorityCheck,
    /// Whether the write has passed its [time check](super::time_check).
    pub is_time_checked: bool,
}

impl Findings {
    /// Whether the write supersedes every sibling, and does so by their digests.
    pub fn takes_outline(&self) -> bool {
        self.digest.is_some() && self.known.record.is_none() && self.known.offer.is_none()
    }

    /// Adds the digest of a local copy of which only the outline was loaded.
    pub fn add_outline(&mut self, local: &Digest) {
        self.outlined = Some(local.seen().clone());
        self.digest.iter_mut().for_each(|digest| **digest = digest.merge(local));
    }

    /// Applies the write. Returns `None` if it is a retry, and only the peers have the values to replicate.
    pub fn apply(
        &self,
        write: &ClientWrite,
        local: &Record,
        route: &Route,
        cx: &mut Context,
    ) -> Result<Option<Applied>, Reason> {
        let unseen = self.known.record.as_deref().filter(|known| !local.contains(known));
        let base = unseen.map_or(Cow::Borrowed(local), |known| Cow::Owned(local.merge(known)));
        // The digest is kept only if it shows writes that `base` lacks. It is then extended to describe all that is
        // known, and the write builds on it instead of on `base`.
        let digest = self.digest.as_ref().filter(|digest| !digest.is_within(&base));
        let digest = digest.map(|digest| digest.merge(&Digest::of(&base)));
        let (offer, checked) = (self.known.offer.as_deref(), self.check == MajorityCheck::Passed);
        // If a peer has stored the offer, or would have, the write keeps that dot. A new one could take effect twice.
        if let Some(applied) = offer.and_then(|it| it.confirm(&base, digest.as_ref(), checked)) {
            return Ok(Some(applied));
        }
        if digest.as_ref().is_some_and(|digest| write.is_retry(digest)) {
            return Ok(None);
        }
        // Only a write that has read a majority supersedes its offer. Otherwise the offer has the better write history.
        let supersedes = checked && !cx.env.has(SeededDefect::OfferNotSuperseded);
        let kind = offer
            .filter(|_| supersedes)
            .map_or(DotKind::Plain, |it| DotKind::After(it.applied.dot));
        let local = self.outlined.as_ref().unwrap_or(local.seen());
        let applied = write.apply(local, &base, digest.as_ref(), kind, route, self.check, cx)?;
        // The write has a second dot although a peer may store its offer. Both can then surface, as after a client's
        // retry, so it is reported.
        if offer.is_some_and(SentOffer::may_be_stored)
            && !applied.replaced
            && !base.seen().covers(applied.dot)
            && let Some(request) = write.put.request
        {
            cx.env.event(WorkerEvent::OfferRetried(request));
        }
        Ok(Some(applied))
    }
}
