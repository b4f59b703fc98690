//! What a request's span says about the request.
//!
//! Most requests get no span, and that is known only at their end. A request therefore only copies
//! a few numbers here, and attributes are built for the spans that exist.

use std::sync::Arc;

use coterie_protocol::model::{Consistency, Outcome};

use crate::ports::admission::usage::Usage;
use crate::ports::request::Fields;
use crate::telemetry::OpenSpan;

#[derive(Default)]
pub(in crate::ports) struct Details {
    pub connection: Option<Arc<Usage>>,
    /// As the request has it, so it may be invalid.
    pub consistency: i32,
    pub strict: bool,
    pub batch_size: Option<usize>,
    /// The items that a query returned.
    pub items: Option<usize>,
    /// The fewest acknowledgements of a write or a failed read, and how many of them were hints.
    acks: Option<(usize, usize)>,
    /// Whether a read has succeeded. A read is answered as soon as it has its quorum.
    has_read: bool,
}

impl Details {
    pub(in crate::ports) fn note_items(&mut self, items: usize) {
        (self.items, self.has_read) = (Some(items), true);
    }

    pub(super) fn note(&mut self, outcome: &Outcome) {
        let acks = match outcome {
            Outcome::Read(_) => return self.has_read = true,
            Outcome::Written(it) => (it.homes.len() + it.hints.len(), it.hints.len()),
            Outcome::Failed(failure) => (failure.reached.len(), 0),
        };
        self.acks =
            self.acks.into_iter().chain([acks]).min_by_key(|&(all, hints)| (all, all - hints));
    }

    /// `replicas` is the replication factor, if the cluster has bootstrapped.
    pub(super) fn describe(&self, span: &mut OpenSpan, replicas: Option<usize>) {
        if let Some(remote) = self.connection.as_ref().map(|usage| usage.remote()) {
            let (ip, port) = (remote.address().ip().to_canonical(), remote.address().port());
            span.tell("client.address", ip.to_string());
            span.tell("network.peer.address", ip.to_string());
            span.tell("network.peer.port", i64::from(port));
        }
        let level = Fields::default().consistency(self.consistency);
        // A strict request needs at least a quorum, whatever level it names.
        let level = level.map(|it| if self.strict { it.max(Consistency::Quorum) } else { it });
        if let Some(level) = level {
            span.tell("coterie.consistency", level_name(level));
            span.tell("coterie.strict", self.strict);
        }
        let required = level.zip(replicas).map(|(level, replicas)| level.of(replicas));
        let acks = self.acks.map(|(acks, _)| acks).or(required.filter(|_| self.has_read));
        let counts = [
            ("db.operation.batch.size", self.batch_size),
            ("db.response.returned_rows", self.items),
            ("coterie.acks.required", required),
            ("coterie.acks.received", acks),
            ("coterie.acks.hinted", self.acks.map(|(_, hints)| hints).filter(|hints| *hints > 0)),
        ];
        for (name, count) in counts {
            if let Some(count) = count {
                span.tell(name, i64::try_from(count).unwrap_or(i64::MAX));
            }
        }
    }
}

fn level_name(level: Consistency) -> &'static str {
    match level {
        Consistency::One => "ONE",
        Consistency::Quorum => "QUORUM",
        Consistency::All => "ALL",
    }
}
