//! Adds security warnings to a verdict.
//!
//! They change neither the verdict nor an exit code: a rolling switch to TLS and a certificate renewal
//! both wait for a healthy cluster after each restart.

use coterie_base::SmallMap;
use coterie_base::text::{coarse, some_of};
use coterie_proto::{CertificateExpiry, ClusterHealth, ClusterView, NodeReport, SecurityWarning};

use super::verdict::conclude;

/// As in the alert `CoterieCertificateExpiresSoon`.
const EXPIRY_NOTICE_MS: u64 = 21 * 86_400_000;

/// What an operator should know about a node's security. Warnings are listed in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Concern {
    Expiry(String),
    Rejected(String),
    Off,
    Permissive,
}

/// Adds the warnings to `health`, and names their nodes in its notes and its summary.
pub(super) fn add_warnings(health: &mut ClusterHealth, view: &ClusterView) {
    let is_secured = view.reports().any(|(_, report)| report.security.is_some());
    let mut affected: SmallMap<Concern, Vec<String>> = SmallMap::new();
    let (mut off, mut permissive, mut others) = (Vec::new(), Vec::new(), Vec::new());
    for (node, seen) in health.nodes.iter_mut().zip(&view.nodes) {
        let mut notes = vec![node.note.as_str()];
        for concern in seen.report.iter().flat_map(|it| concerns(it, is_secured)) {
            let names = match concern {
                Concern::Off => &mut off,
                Concern::Permissive => &mut permissive,
                Concern::Expiry(_) | Concern::Rejected(_) => &mut others,
            };
            names.push(node.name.clone());
            notes.push(concern.title());
            affected.entry(concern).or_default().push(node.name.clone());
        }
        notes.retain(|note| !note.is_empty());
        notes.dedup();
        node.note = notes.join("; ");
    }
    others.dedup();
    let mut cause = vec![health.cause.clone()];
    for (what, names) in [("is OFF", &off), ("is PERMISSIVE", &permissive), ("warnings", &others)] {
        if !names.is_empty() {
            cause.push(format!("security {what} on {}", some_of(names, ", ")));
        }
    }
    conclude(health, health.verdict(), cause.join("; "));
    health.permissive = permissive;
    let warning = |(it, nodes): (Concern, _)| SecurityWarning { nodes, message: it.explain() };
    health.security_warnings = affected.into_iter().map(warning).collect();
}

/// A node without security is a concern only if another node has it.
fn concerns(report: &NodeReport, is_cluster_secured: bool) -> Vec<Concern> {
    let Some(security) = &report.security else {
        return is_cluster_secured.then_some(Concern::Off).into_iter().collect();
    };
    // Names and reasons come from files, and must stay within one line.
    let plain = |text: &str| text.replace(char::is_control, " ");
    let expiry = |CertificateExpiry { name, expires_seconds }: &CertificateExpiry| {
        let at_ms = u64::try_from(*expires_seconds).unwrap_or(0).saturating_mul(1000);
        let when = match at_ms.checked_sub(report.wall_ms) {
            Some(EXPIRY_NOTICE_MS..) => return None,
            Some(left_ms) => format!("expires in {}", coarse(left_ms)),
            None => format!("expired {} ago", coarse(report.wall_ms - at_ms)),
        };
        Some(Concern::Expiry(plain(&format!("{name} {when}"))))
    };
    let rejected = security.rejected.iter().map(|why| Concern::Rejected(plain(why)));
    let permissive = security.is_permissive.then_some(Concern::Permissive);
    security.certificates.iter().filter_map(expiry).chain(rejected).chain(permissive).collect()
}

impl Concern {
    fn title(&self) -> &'static str {
        match self {
            Self::Expiry(_) => "security certificate needs renewal",
            Self::Rejected(_) => "security file rejected",
            Self::Off => "security is off",
            Self::Permissive => "security is permissive",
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
        }
    }
}

#[cfg(test)]
mod tests {
    use coterie_proto::{NodeHealth, NodeView, SecurityState, Verdict};

    use super::*;

    const DAY: i64 = 86_400;
    const NOW: i64 = 1_000 * DAY;

    /// The verdict on healthy nodes `a`, `b` and so on, which have these states.
    fn judged(states: &[Option<SecurityState>]) -> ClusterHealth {
        let (mut view, mut health) = (ClusterView::default(), ClusterHealth::default());
        for (name, security) in ('a'..).map(String::from).zip(states.iter().cloned()) {
            let wall_ms = NOW.unsigned_abs() * 1000;
            let report = Some(NodeReport { security, wall_ms, ..NodeReport::default() });
            view.nodes.push(NodeView { report, ..NodeView::default() });
            health.nodes.push(NodeHealth { name, ..NodeHealth::default() });
        }
        conclude(&mut health, Verdict::Ok, "fine".to_owned());
        add_warnings(&mut health, &view);
        assert!(health.healthy);
        health
    }

    fn warnings(health: &ClusterHealth) -> Vec<String> {
        let line = |it: &SecurityWarning| format!("{}: {}", it.nodes.join(" "), it.message);
        health.security_warnings.iter().map(line).collect()
    }

    fn expiring_in(days: i64) -> SecurityState {
        let (name, expires_seconds) = ("the node certificate".to_owned(), NOW + days * DAY);
        let certificates = vec![CertificateExpiry { name, expires_seconds }];
        SecurityState { certificates, ..SecurityState::default() }
    }

    #[test]
    fn a_node_without_security_is_named_only_beside_a_secured_one() {
        assert_eq!(judged(&[None, None]).summary, "OK: fine");
        let permissive = SecurityState { is_permissive: true, ..expiring_in(90) };
        let health = judged(&[Some(permissive), None, Some(expiring_in(90))]);
        assert_eq!(health.summary, "OK: fine; security is OFF on b; security is PERMISSIVE on a");
        assert_eq!(health.permissive, ["a"]);
    }

    #[test]
    fn a_certificate_is_named_from_three_weeks_before_its_expiry() {
        let health = judged(&[21, 20, 20, -3].map(|days| Some(expiring_in(days))));
        assert_eq!(health.summary, "OK: fine; security warnings on b, c, d");
        assert_eq!(
            warnings(&health),
            [
                "d: the node certificate expired 3d ago. Renew it.",
                "b c: the node certificate expires in 20d. Renew it."
            ]
        );
    }

    #[test]
    fn the_reason_for_a_rejected_file_stays_one_line_of_one_warning() {
        let rejected = Some("access.toml: bad\u{1b}[2J;\nsecurity is off".to_owned());
        let health =
            judged(&[Some(SecurityState { rejected, is_permissive: true, ..expiring_in(90) })]);
        assert_eq!(health.nodes[0].note, "security file rejected; security is permissive");
        assert!(warnings(&health)[0].ends_with("in effect: access.toml: bad [2J; security is off"));
    }
}
