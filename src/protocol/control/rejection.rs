//! The reasons for rejecting a hello, and the counts of *strangers*: the peers that this node has refused.
//!
//! The wire format has no field for a [`Detail`], so every release reads it from the sentence. Those
//! sentences are part of the protocol, and only this file writes and parses them.

use std::fmt;
use std::net::SocketAddr;

use coterie_base::{Mono, NodeId, NodeName, SmallMap};
use serde::{Deserialize, Serialize};

use super::wire::features::Requirement;
use crate::wire::FeatureLevel;

pub(crate) const STOP_ONE: &str =
    "two nodes have the same name; stop the one that should not run, or give it another node.name";

const OTHER_CLUSTER: &str = "its cluster is ";
/// How a node without a feature level rejects a hello that requires one. The first release cannot
/// decode such a hello.
const NO_LEVEL: [&str; 2] = [
    "this node is not at that feature level",
    "its hello cannot be read: format version 4 is not known to this build",
];

/// The most strangers that are tracked. It bounds the memory that they can make this node use.
const STRANGERS_MAX: usize = 64;
/// A stranger is named in the log at most so often, in milliseconds.
const LOG_EVERY_MS: u64 = 60_000;
/// Two clusters that meet do so about once a second, but each time only one of them may notice.
const NAMESAKE_MICROS: u64 = 30_000_000;

/// Why a hello was rejected. Travels as its code, a colon and a sentence: `later: …`, `removed/3: …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) code: RejectionCode,
    /// The number of members by the rejecting node's log. The rejected node may remember more.
    pub(crate) members: Option<usize>,
    pub(crate) detail: Option<Detail>,
    pub(crate) sentence: String,
}

/// What the rejected node needs to know besides the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// The node that has the claimed name, and is or may be running.
    Predecessor(NodeId),
    /// The rejecting node has committed to a feature level.
    Level { by: NodeId, requirement: Requirement },
    /// The rejecting node is of an older release, and has committed to no feature level.
    NoLevel,
}

/// What the rejected node should do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectionCode {
    /// It has dialled its own address.
    Itself,
    /// It belongs to another cluster, or uses an unknown format.
    Stranger,
    /// Try again: its identity is still being checked.
    Later,
    /// Stop: another process with this node ID is running.
    DuplicateId,
    /// Stop: the cluster knows this node ID under another name.
    OtherNodeId,
    /// Stop: its name belongs to another node ID, which is running.
    NameLives,
    /// Stop: this node ID was replaced for good.
    Fenced,
    /// Rebuild under a new node ID: this one was removed for good.
    Removed,
}

impl RejectionCode {
    const ALL: [(Self, &'static str); 8] = [
        (Self::Itself, "itself"),
        (Self::Stranger, "stranger"),
        (Self::Later, "later"),
        (Self::DuplicateId, "duplicate-id"),
        (Self::OtherNodeId, "other-disk"),
        (Self::NameLives, "name-lives"),
        (Self::Fenced, "fenced"),
        (Self::Removed, "removed"),
    ];

    pub(crate) fn with(self, sentence: impl Into<String>) -> Rejection {
        Rejection { code: self, members: None, detail: None, sentence: sentence.into() }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = RejectionCode::ALL.iter().find(|(code, _)| *code == self.code);
        f.write_str(code.map_or("", |(_, text)| text))?;
        if let Some(members) = self.members {
            write!(f, "/{members}")?;
        }
        write!(f, ": {}", self.sentence)
    }
}

impl Rejection {
    /// The node `claimant` wants the name of the running node `present`.
    pub(crate) fn predecessor_runs(name: &NodeName, present: NodeId, claimant: NodeId) -> Self {
        let sentence = format!(
            "{name} is running in this cluster with node ID {present}, but this node has ID \
             {claimant}: {STOP_ONE}"
        );
        Self {
            detail: Some(Detail::Predecessor(present)),
            ..RejectionCode::NameLives.with(sentence)
        }
    }

    pub(crate) fn predecessor_may_run(name: &NodeName, present: NodeId) -> Self {
        let sentence = format!(
            "node ID {present} of {name} may still be running; checking whether it is alive"
        );
        Self { detail: Some(Detail::Predecessor(present)), ..RejectionCode::Later.with(sentence) }
    }

    pub(crate) fn level_required(by: NodeId, requirement: Requirement) -> Self {
        let Requirement { level, envelope } = requirement;
        let sentence = format!(
            "node {by} requires feature level {level} and message format {envelope}: upgrade the \
             rejected node to the build that the cluster runs"
        );
        Self {
            detail: Some(Detail::Level { by, requirement }),
            ..RejectionCode::Stranger.with(sentence)
        }
    }

    pub(crate) fn other_cluster(theirs: &str, ours: &str) -> Self {
        RejectionCode::Stranger.with(format!("{OTHER_CLUSTER}{theirs:?}, but this one is {ours:?}"))
    }

    /// Whether the rejecting node has another `cluster.name`.
    pub(crate) fn is_of_other_cluster(&self) -> bool {
        self.sentence.starts_with(OTHER_CLUSTER)
    }

    /// Parses a peer's reason. Returns `None` if it has no known code.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (code, sentence) = text.split_once(": ")?;
        let (code, members) = match code.split_once('/') {
            Some((code, members)) => (code, Some(members.parse().ok()?)),
            None => (code, None),
        };
        let &(code, _) = RejectionCode::ALL.iter().find(|(_, text)| *text == code)?;
        let sentence: String = sentence.chars().take(500).collect();
        Some(Self { code, members, detail: Detail::parse(code, &sentence), sentence })
    }
}

impl Detail {
    fn parse(code: RejectionCode, sentence: &str) -> Option<Self> {
        if NO_LEVEL.contains(&sentence) {
            return Some(Self::NoLevel);
        }
        if code == RejectionCode::NameLives
            || (code == RejectionCode::Later && sentence.contains("may still be running"))
        {
            let (_, rest) = sentence.split_once("node ID ")?;
            return rest.split([' ', ',']).next()?.parse().ok().map(Self::Predecessor);
        }
        let (head, _) = sentence.strip_prefix("node ")?.split_once(':')?;
        let (by, rest) = head.split_once(" requires feature level ")?;
        let (level, envelope) = rest.split_once(" and message format ")?;
        let (level, envelope) = (FeatureLevel(level.parse().ok()?), envelope.parse().ok()?);
        Some(Self::Level { by: by.parse().ok()?, requirement: Requirement { level, envelope } })
    }
}

/// A peer that this node has refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stranger {
    /// The name that it claims, or its address.
    pub source: String,
    /// Why it was refused the last time.
    pub why: String,
    /// How often it was refused.
    pub count: u64,
    /// How long ago the last time was.
    pub last_ms: u64,
}

#[derive(Default)]
pub(crate) struct Strangers {
    by_source: SmallMap<String, Seen>,
    pub(crate) count: u64,
    /// When this node last met a node of another cluster with the same name, and its address.
    namesake: Option<(Mono, SocketAddr)>,
}

struct Seen {
    why: String,
    count: u64,
    last: Mono,
    logged: Mono,
}

impl Strangers {
    pub(crate) fn on_namesake(&mut self, now: Mono, address: SocketAddr) {
        self.namesake = Some((now, address));
    }

    /// The address of a node of another cluster with the same name, if one was met recently.
    pub(crate) fn namesake(&self, now: Mono) -> Option<SocketAddr> {
        self.namesake.filter(|(at, _)| now.micros_since(*at) < NAMESAKE_MICROS).map(|it| it.1)
    }

    /// Counts a refusal. Returns whether to log it.
    pub(crate) fn refused(&mut self, source: &str, why: &str, now: Mono) -> bool {
        self.count += 1;
        if let Some(seen) = self.by_source.get_mut(source) {
            why.clone_into(&mut seen.why);
            seen.count += 1;
            seen.last = now;
            let log = now.micros_since(seen.logged) >= LOG_EVERY_MS * 1000;
            if log {
                seen.logged = now;
            }
            return log;
        }
        let mut log = true;
        if self.by_source.len() >= STRANGERS_MAX {
            let oldest = self.by_source.iter().min_by_key(|(_, seen)| seen.last);
            if let Some((oldest, seen)) = oldest.map(|(key, seen)| (key.clone(), seen.last)) {
                // A flood of ever new strangers must not become a flood of log lines.
                log = now.micros_since(seen) >= LOG_EVERY_MS * 1000;
                self.by_source.remove(&oldest);
            }
        }
        self.by_source.insert(
            source.to_owned(),
            Seen { why: why.to_owned(), count: 1, last: now, logged: now },
        );
        log
    }

    pub(crate) fn report(&self, now: Mono) -> Vec<Stranger> {
        let each = |(source, seen): (&String, &Seen)| Stranger {
            source: source.clone(),
            why: seen.why.clone(),
            count: seen.count,
            last_ms: now.micros_since(seen.last) / 1000,
        };
        self.by_source.iter().map(each).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_survives_a_round_trip_and_other_text_is_not_parsed() {
        for (code, _) in RejectionCode::ALL {
            let rejection = code.with("because: so");
            assert_eq!(Rejection::parse(&rejection.to_string()), Some(rejection.clone()));
            let counted = Rejection { members: Some(3), ..rejection };
            assert_eq!(Rejection::parse(&counted.to_string()), Some(counted));
        }
        assert_eq!(Rejection::parse("go away"), None);
        assert_eq!(Rejection::parse("nonsense: go away"), None);
        assert_eq!(Rejection::parse("removed/many: go away"), None);
    }

    #[test]
    fn a_flood_of_strangers_is_bounded_and_logged_seldom() {
        let mut strangers = Strangers::default();
        let log = |i: u64| strangers.refused(&format!("s{i}"), "no", Mono(i));
        let logged = (0..10_000).map(log).filter(|&log| log).count();
        assert_eq!(logged, STRANGERS_MAX);
        assert_eq!(strangers.count, 10_000);
        assert_eq!(strangers.report(Mono(10_000)).len(), STRANGERS_MAX);
        assert!(!strangers.refused("s9999", "no", Mono(10_001)));
        let later = Mono(10_000).after_millis(LOG_EVERY_MS);
        assert!(strangers.refused("s9999", "no", later));
    }

    #[test]
    fn details_travel_in_the_released_sentences() {
        let (name, old, new) = (NodeName::new("a").unwrap(), NodeId(1), NodeId(2));
        let requirement = Requirement { level: FeatureLevel(3), envelope: 4 };
        let runs = format!(
            "name-lives: a is running in this cluster with node ID {old}, but this node has ID \
             {new}: two nodes have the same name; stop the one that should not run, or give it \
             another node.name"
        );
        let may_run =
            format!("later: node ID {old} of a may still be running; checking whether it is alive");
        let level = format!(
            "stranger: node {old} requires feature level 3 and message format 4: upgrade the \
             rejected node to the build that the cluster runs"
        );
        for (rejection, text) in [
            (Rejection::predecessor_runs(&name, old, new), runs),
            (Rejection::predecessor_may_run(&name, old), may_run),
            (Rejection::level_required(old, requirement), level),
        ] {
            assert_eq!(rejection.to_string(), text);
            assert_eq!(Rejection::parse(&text), Some(rejection));
        }
        let duplicate = format!("later: another running process has the node ID {old} of a");
        assert_eq!(Rejection::parse(&duplicate).unwrap().detail, None);
    }
}
