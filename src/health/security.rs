//! Adds security warnings to a verdict.
//!
//! They are notes, which change neither the verdict nor an exit code: a rolling switch to TLS and a
//! certificate renewal both wait for a healthy cluster after each restart. A note is a list of
//! phrases, and those of this module start with [`PREFIX`]. Older CLIs therefore show them too.
//! A verdict has no other field for them, so the phrases must not change. [`Note::parse`] reads them.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::vitals::{Posture, Vitals};
use crate::collections::SmallMap;
use crate::proto::{ClusterHealth, NodeHealth, NodeView};
use crate::text::coarse;

const PREFIX: &str = "security ";
const SEPARATOR: &str = "; ";
const OFF: &str = "security is off";
/// Older CLIs expect this phrase at the end of a note.
const PERMISSIVE: &str = "security is permissive";
/// These two are followed by a colon and details.
const EXPIRY: &str = "security certificate needs renewal";
const REJECTED: &str = "security file rejected";
/// As in the alert `CoterieCertificateExpiresSoon`.
const EXPIRY_NOTICE_MS: u64 = 21 * 86_400_000;

/// What an operator should know about a node's security. Warnings are listed in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Concern {
    Expiry(String),
    Rejected(String),
    Off,
    Permissive,
    /// The phrase of a newer build.
    Unknown(String),
}

/// The parts of a node's note in a verdict.
#[derive(Clone, Debug)]
pub(crate) struct Note {
    remarks: Vec<String>,
    concerns: Vec<Concern>,
}

/// The concerns of each node, by node ID.
#[derive(Debug, Default)]
pub(crate) struct SecurityNotes(SmallMap<String, Vec<Concern>>);

/// A warning, and the nodes that it applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct SecurityWarning {
    pub(crate) nodes: Vec<String>,
    pub(crate) message: String,
}

impl SecurityNotes {
    /// Judges the nodes that answered. `permissive` has node IDs, which are also the keys of `vitals`.
    pub(crate) fn new(
        nodes: &[NodeView],
        permissive: &[String],
        vitals: &BTreeMap<String, Vitals>,
        now_ms: u64,
    ) -> Self {
        let answered = || nodes.iter().filter(|node| node.report.is_some());
        // Only a node without TLS is queried at its client address.
        let posture = |node: &NodeView| {
            vitals.get(&node.member().node_id).filter(|_| !node.direct)?.security.as_ref()
        };
        let is_secured = answered().any(|node| posture(node).is_some());
        let entry = |node: &NodeView| {
            let id = &node.member().node_id;
            let mut all = posture(node).map(|it| concerns(it, now_ms)).unwrap_or_default();
            if permissive.contains(id) {
                all.push(Concern::Permissive);
            } else if is_secured && posture(node).is_none() {
                all.push(Concern::Off);
            }
            (id.clone(), all)
        };
        Self(answered().map(entry).collect())
    }

    /// The notes that a verdict already has.
    pub(crate) fn of(verdict: &ClusterHealth) -> Self {
        let views = verdict.view.iter().flat_map(|view| &view.nodes);
        let notes =
            verdict.nodes.iter().zip(views).map(|(node, view)| {
                (view.member().node_id.clone(), Note::parse(node, view).concerns)
            });
        Self(notes.collect())
    }

    /// Adds the phrases to the notes of a verdict, and names their nodes in its summary.
    pub(crate) fn add_to(&self, mut verdict: ClusterHealth) -> ClusterHealth {
        let views = verdict.view.iter().flat_map(|view| &view.nodes);
        let (mut off, mut permissive, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for (node, view) in verdict.nodes.iter_mut().zip(views) {
            for concern in self.0.get(&view.member().node_id).into_iter().flatten() {
                let separator = if node.note.is_empty() { "" } else { SEPARATOR };
                node.note = format!("{}{separator}{concern}", node.note);
                let names = match concern {
                    Concern::Off => &mut off,
                    Concern::Permissive => &mut permissive,
                    Concern::Expiry(_) | Concern::Rejected(_) | Concern::Unknown(_) => &mut others,
                };
                if names.last() != Some(&node.name) {
                    names.push(node.name.clone());
                }
            }
        }
        for (what, names) in [("is OFF", off), ("is PERMISSIVE", permissive), ("warnings", others)]
        {
            if !names.is_empty() {
                let names = names.join(", ");
                verdict.summary = format!("{}; security {what} on {names}", verdict.summary);
            }
        }
        verdict
    }
}

impl SecurityWarning {
    /// Groups the concerns in the notes of these nodes, given with their names.
    pub(super) fn collect<'a>(notes: impl Iterator<Item = (&'a str, Note)>) -> Vec<Self> {
        let mut nodes: SmallMap<Concern, Vec<String>> = SmallMap::new();
        for (name, note) in notes {
            for concern in note.concerns {
                nodes.entry(concern).or_default().push(name.to_owned());
            }
        }
        nodes.into_iter().map(|(it, nodes)| Self { nodes, message: it.explain() }).collect()
    }
}

impl Note {
    pub(super) fn parse(health: &NodeHealth, node: &NodeView) -> Self {
        // A note may start with the node's own text, in which a name or a zone can look like a phrase.
        let own = node.status().map_or("", |status| &status.not_ready_because);
        let (mut remarks, rest) = match health.note.strip_prefix(own) {
            Some(rest) if !own.is_empty() => (vec![own.to_owned()], rest),
            Some(_) | None => (Vec::new(), health.note.as_str()),
        };
        let mut concerns = Vec::new();
        for phrase in rest.split(SEPARATOR).filter(|phrase| !phrase.is_empty()) {
            match Concern::parse(phrase) {
                Some(concern) => concerns.push(concern),
                None => remarks.push(phrase.to_owned()),
            }
        }
        Self { remarks, concerns }
    }

    pub(super) fn is_permissive(&self) -> bool {
        self.concerns.contains(&Concern::Permissive)
    }

    /// The note without the details of its concerns, for a table.
    pub(crate) fn short(&self) -> String {
        let titles = self.concerns.iter().map(Concern::title);
        let mut short: Vec<&str> = self.remarks.iter().map(String::as_str).chain(titles).collect();
        short.dedup();
        short.join(SEPARATOR)
    }
}

impl Concern {
    fn parse(phrase: &str) -> Option<Self> {
        match phrase.split_once(": ") {
            Some((EXPIRY, detail)) => Some(Self::Expiry(detail.to_owned())),
            Some((REJECTED, why)) => Some(Self::Rejected(why.to_owned())),
            None if phrase == OFF => Some(Self::Off),
            None if phrase == PERMISSIVE => Some(Self::Permissive),
            Some(_) | None => phrase.starts_with(PREFIX).then(|| Self::Unknown(phrase.to_owned())),
        }
    }

    fn title(&self) -> &str {
        match self {
            Self::Expiry(_) => EXPIRY,
            Self::Rejected(_) => REJECTED,
            Self::Off => OFF,
            Self::Permissive => PERMISSIVE,
            Self::Unknown(phrase) => phrase.split_once(": ").map_or(phrase, |(title, _)| title),
        }
    }

    /// A message that says what follows from it.
    fn explain(self) -> String {
        match self {
            Self::Expiry(detail) => format!("{detail}. Renew it."),
            Self::Rejected(why) => {
                format!("a security file was rejected, so its changes are not in effect: {why}")
            }
            Self::Off => {
                "security is off, so anyone who reaches the node can read and write all data. Set \
                 security.dir."
                    .to_owned()
            }
            Self::Permissive => {
                "security is permissive, so plaintext and callers without credentials are accepted. \
                 When every node and client uses TLS, set security.mode = \"enforced\"."
                    .to_owned()
            }
            Self::Unknown(phrase) => phrase,
        }
    }
}

impl fmt::Display for Concern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expiry(detail) | Self::Rejected(detail) => {
                write!(f, "{}: {detail}", self.title())
            }
            Self::Off | Self::Permissive => f.write_str(self.title()),
            Self::Unknown(phrase) => f.write_str(phrase),
        }
    }
}

fn concerns(posture: &Posture, now_ms: u64) -> Vec<Concern> {
    // Names and reasons come from files, and must stay within one phrase and one line.
    let plain = |text: &str| text.replace(char::is_control, " ").replace(SEPARATOR, ", ");
    let expiry = |(name, seconds): &(String, i64)| {
        let at_ms = u64::try_from(*seconds).unwrap_or(0).saturating_mul(1000);
        let when = match at_ms.checked_sub(now_ms) {
            Some(EXPIRY_NOTICE_MS..) => return None,
            Some(left_ms) => format!("expires in {}", coarse(left_ms)),
            None => format!("expired {} ago", coarse(now_ms - at_ms)),
        };
        Some(Concern::Expiry(plain(&format!("{name} {when}"))))
    };
    let rejected = posture.rejected.iter().map(|why| Concern::Rejected(plain(why)));
    posture.certificates.iter().filter_map(expiry).chain(rejected).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{ClusterView, MemberStatus, NodeReport};

    const DAY: i64 = 86_400;
    const NOW: i64 = 1_000 * DAY;

    /// The verdict on healthy nodes `a`, `b` and so on, which have these postures.
    fn judged(postures: &[Option<Posture>], permissive: &[&str]) -> ClusterHealth {
        let (mut view, mut nodes, mut vitals) = (ClusterView::default(), vec![], BTreeMap::new());
        for (name, security) in ('a'..).map(String::from).zip(postures.iter().cloned()) {
            let member = Some(MemberStatus { node_id: name.clone(), ..MemberStatus::default() });
            let report = Some(NodeReport::default());
            view.nodes.push(NodeView { member, report, ..NodeView::default() });
            vitals.insert(name.clone(), Vitals { security, ..Vitals::default() });
            nodes.push(NodeHealth { name, ..NodeHealth::default() });
        }
        let permissive: Vec<String> = permissive.iter().map(ToString::to_string).collect();
        let notes =
            SecurityNotes::new(&view.nodes, &permissive, &vitals, NOW.unsigned_abs() * 1000);
        let (summary, view) = ("OK".to_owned(), Some(view));
        let plain = ClusterHealth { healthy: true, summary, nodes, view, ..Default::default() };
        let verdict = notes.add_to(plain.clone());
        assert!(verdict.healthy);
        assert_eq!(SecurityNotes::of(&verdict).add_to(plain), verdict);
        verdict
    }

    fn warnings(verdict: &ClusterHealth) -> Vec<String> {
        let notes = verdict
            .nodes
            .iter()
            .map(|node| (node.name.as_str(), Note::parse(node, &NodeView::default())));
        let line = |it: SecurityWarning| format!("{}: {}", it.nodes.join(" "), it.message);
        SecurityWarning::collect(notes).into_iter().map(line).collect()
    }

    fn expiring_in(days: i64) -> Posture {
        let certificates = vec![("the node certificate".to_owned(), NOW + days * DAY)];
        Posture { certificates, rejected: None }
    }

    #[test]
    fn a_node_without_security_is_named_only_beside_a_secured_one() {
        assert_eq!(judged(&[None, None], &[]).summary, "OK");
        let verdict = judged(&[Some(expiring_in(90)), None, Some(expiring_in(90))], &["a"]);
        assert_eq!(verdict.summary, "OK; security is OFF on b; security is PERMISSIVE on a");
    }

    #[test]
    fn a_certificate_is_named_from_three_weeks_before_its_expiry() {
        let verdict = judged(&[21, 20, 20, -3].map(|days| Some(expiring_in(days))), &[]);
        assert_eq!(verdict.summary, "OK; security warnings on b, c, d");
        assert_eq!(
            warnings(&verdict),
            [
                "d: the node certificate expired 3d ago. Renew it.",
                "b c: the node certificate expires in 20d. Renew it."
            ]
        );
    }

    #[test]
    fn the_reason_for_a_rejected_file_stays_one_line_of_one_warning() {
        let rejected = Some("access.toml: bad\u{1b}[2J;\nsecurity is off".to_owned());
        let verdict = judged(&[Some(Posture { rejected, ..expiring_in(90) })], &["a"]);
        let note = Note::parse(&verdict.nodes[0], &NodeView::default());
        assert_eq!(note.short(), "security file rejected; security is permissive");
        assert!(note.is_permissive());
        assert!(
            warnings(&verdict)[0].ends_with("in effect: access.toml: bad [2J, security is off")
        );
    }

    #[test]
    fn concerns_travel_as_the_released_phrases() {
        for (concern, phrase) in [
            (Concern::Off, "security is off"),
            (Concern::Permissive, "security is permissive"),
            (Concern::Expiry("a: b".into()), "security certificate needs renewal: a: b"),
            (Concern::Rejected("a: b".into()), "security file rejected: a: b"),
            (Concern::Unknown("security news: a".into()), "security news: a"),
        ] {
            assert_eq!(concern.to_string(), phrase);
            assert_eq!(Concern::parse(phrase), Some(concern));
        }
    }
}
