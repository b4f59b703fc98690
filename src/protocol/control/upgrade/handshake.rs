//! The version check of a new stream: both ends must have committed to the same feature level.

use super::wire::{LevelRejection, Requirement, Steps};
use crate::protocol::control::Level;
use crate::protocol::control::peers::PEERS_MAX;
use crate::protocol::control::rejection::{Rejection, RejectionCode};
use crate::protocol::control::state::Control;
use crate::protocol::control::wire::Hello;
use crate::protocol::feature::FeatureLevel;
use crate::types::NodeId;

/// Every joining node is rejected once, and then commits. Only a process that is still rejected
/// after this long is worth a warning.
const COMMIT_MICROS: u64 = 3_000_000;
/// A version conflict counts for this long. Nodes dial each other at least once a second.
const CONFLICT_MICROS: u64 = 10_000_000;

impl Control {
    /// What this node requires of its peers; nothing until it has committed to a level.
    pub(in super::super) fn requirement(&self) -> Option<Requirement> {
        let (level, envelope) = (self.upgrade.durable.committed, self.upgrade.envelope);
        (level > FeatureLevel::BASE).then_some(Requirement { level, envelope })
    }

    /// Checks that the sender of a hello requires the same as this node.
    pub(in super::super) fn judge_versions(&mut self, hello: &Hello) -> Result<(), Rejection> {
        let (mine, descriptor) = (self.requirement(), &hello.record.descriptor);
        if hello.requirement == mine {
            return Ok(());
        }
        if let Some(theirs) = hello.requirement {
            self.meet_requirement(descriptor.id, theirs);
        }
        let Some(requirement) = mine else {
            return Err(RejectionCode::Later.with("this node is not at that feature level"));
        };
        Err(RejectionCode::Stranger
            .with(LevelRejection { by: self.identity.id, requirement }.to_string()))
    }

    /// Whether a rejection only tells a newly seen process which level to commit to.
    pub(in super::super) fn is_first_notice(&mut self, hello: &Hello, why: &Rejection) -> bool {
        if LevelRejection::parse(&why.sentence).is_none() {
            return false;
        }
        let (now, rejected) = (self.now.mono, &mut self.upgrade.rejected);
        if rejected.len() >= PEERS_MAX {
            rejected.clear();
        }
        now.micros_since(*rejected.entry(hello.record.boot).or_insert(now)) < COMMIT_MICROS
    }

    /// Handles a peer's rejection if it states a requirement, and returns whether it did. Only a
    /// peer that this node has dialled is believed.
    pub(in super::super) fn rejected_for_version(&mut self, text: &str, was_dialled: bool) -> bool {
        let Some(LevelRejection { by, requirement }) = LevelRejection::parse(text) else {
            return false;
        };
        if was_dialled {
            self.meet_requirement(by, requirement);
        }
        !was_dialled || self.speaks_for_cluster(by)
    }

    /// Why this build cannot serve in its cluster. A node that reaches a majority is not the one
    /// at fault.
    pub(in super::super) fn version_conflict(&self) -> Option<String> {
        let (why, seen) = self.upgrade.conflict.as_ref()?;
        let is_current = self.now.mono.micros_since(*seen) < CONFLICT_MICROS;
        (is_current && !self.reaches_majority()).then(|| why.clone())
    }

    /// Commits to the level that a member requires, or records why this build cannot.
    fn meet_requirement(&mut self, by: NodeId, Requirement { level, envelope }: Requirement) {
        if !self.speaks_for_cluster(by) {
            return;
        }
        let why = if level > self.upgrade.supported {
            format!(
                "incompatible build: the cluster is at feature level {level}, but this build \
                 supports only levels up to {}; upgrade this node",
                self.upgrade.supported
            )
        } else if envelope != self.upgrade.envelope {
            format!(
                "incompatible build: a member uses message format {envelope}, but this build uses \
                 format {}; run compatible builds on all nodes",
                self.upgrade.envelope
            )
        } else {
            let active = FeatureLevel::BASE;
            return self.take_steps(Steps { prepared: level, committed: level, active });
        };
        let now = self.now.mono;
        let last = self.upgrade.conflict.replace((why.clone(), now));
        if last.is_none_or(|(_, seen)| now.micros_since(seen) >= CONFLICT_MICROS) {
            self.log(Level::Warn, why);
        }
    }
}
