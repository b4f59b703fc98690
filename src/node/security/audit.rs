//! The audit log: one line for each admin action, and rate-limited lines for denials.
//!
//! No line contains a token, a key or a value. The counters belong to the process, as the log does.

use std::fmt::Display;
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use coterie_base::metrics::{Kind, Page};
use coterie_base::sync::lock;
use rustc_hash::FxHasher;

/// The log target of every audit line.
pub(crate) const TARGET: &str = "coterie::audit";

/// The same user, IP address and action are logged once for each reason in this time.
const WINDOW: Duration = Duration::from_secs(10);
/// The most lines for one reason in one window.
const LINES_MAX: usize = 10;

static DENIED: [Tally; 8] = [
    Tally::new("plaintext"),
    Tally::new("tls_handshake"),
    Tally::new("no_credentials"),
    Tally::new("malformed_credentials"),
    Tally::new("unknown_token"),
    Tally::new("invalid_certificate"),
    Tally::new("unknown_certificate"),
    Tally::new("permission_denied"),
];
static TOLERATED: [Tally; 2] = [Tally::new("plaintext"), Tally::new("no_credentials")];

/// Who tried what.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt<'a> {
    /// `None` if the caller is not authenticated.
    pub(crate) user: Option<&'a str>,
    pub(crate) address: SocketAddr,
    /// The RPC or the HTTP route.
    pub(crate) action: &'static str,
}

/// Each reason has its own limit, so a flood of one kind does not hide the others.
struct Tally {
    reason: &'static str,
    count: AtomicU64,
    window: Mutex<LogPeriod>,
}

struct LogPeriod {
    began: Option<Instant>,
    /// Hashes of the attempts that were logged since `began`.
    logged: Vec<u64>,
    suppressed: u64,
}

impl Attempt<'_> {
    /// Logs an admin action that has ended.
    pub(crate) fn admin_action(self, request: &str, outcome: &str) {
        let (user, address, action) = (self.user.unwrap_or("-"), self.address, self.action);
        tracing::info!(target: TARGET, user, %address, action, request, outcome, "admin action");
    }

    /// Counts a denial, and logs it unless it is rate-limited.
    pub(crate) fn denied(self, reason: &'static str, cause: &dyn Display) {
        let Some(suppressed) = self.count(&DENIED, reason) else { return };
        let (user, address, action) = (self.user.unwrap_or("-"), self.address, self.action);
        // As a string, the cause is escaped. It can quote a certificate that anyone could make.
        let cause = cause.to_string();
        tracing::warn!(
            target: TARGET, user, %address, action, reason, cause, suppressed, "request denied"
        );
    }

    /// Counts a request that only permissive mode admits, and logs it unless it is rate-limited.
    pub(crate) fn tolerated(self, reason: &'static str) {
        let Some(suppressed) = self.count(&TOLERATED, reason) else { return };
        let (user, address, action) = (self.user.unwrap_or("-"), self.address, self.action);
        tracing::warn!(
            target: TARGET, user, %address, action, reason, suppressed,
            "permissive mode admitted a request that enforced mode will refuse"
        );
    }

    /// Returns the number of suppressed lines if a line is due.
    fn count(self, tallies: &[Tally], reason: &str) -> Option<u64> {
        let tally = tallies.iter().find(|tally| tally.reason == reason)?;
        tally.count.fetch_add(1, Ordering::Relaxed);
        let mut hasher = FxHasher::default();
        (self.user, self.address.ip(), self.action).hash(&mut hasher);
        lock(&tally.window).allow(hasher.finish(), Instant::now())
    }
}

/// Writes a series for every reason, including those that never occurred.
pub(crate) fn write_metrics(page: &mut Page) {
    let mut write = |name, help, tallies: &[Tally]| {
        let family = page.family(name, Kind::Counter, help);
        for tally in tallies {
            family.sample(&[("reason", tally.reason)], tally.count.load(Ordering::Relaxed));
        }
    };
    let help =
        "Requests, keys of batches and TLS handshakes that the client and admin ports denied.";
    write("coterie_auth_denials_total", help, &DENIED);
    let help = "Requests that permissive mode admitted and enforced mode would refuse.";
    write("coterie_auth_permissive_requests_total", help, &TOLERATED);
}

impl Tally {
    const fn new(reason: &'static str) -> Self {
        Self { reason, count: AtomicU64::new(0), window: Mutex::new(LogPeriod::new()) }
    }
}

impl LogPeriod {
    const fn new() -> Self {
        Self { began: None, logged: Vec::new(), suppressed: 0 }
    }

    fn allow(&mut self, attempt: u64, now: Instant) -> Option<u64> {
        if self.began.is_none_or(|began| now.duration_since(began) >= WINDOW) {
            self.began = Some(now);
            self.logged.clear();
        }
        if self.logged.len() == LINES_MAX || self.logged.contains(&attempt) {
            self.suppressed += 1;
            return None;
        }
        self.logged.push(attempt);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_logs_each_attempt_once_and_a_bounded_number_in_all() {
        let (mut window, now) = (LogPeriod::new(), Instant::now());
        assert_eq!(window.allow(0, now), Some(0));
        assert_eq!(window.allow(0, now), None);
        assert_eq!(window.allow(1, now), Some(1));
        let logged = (2..100).filter_map(|attempt| window.allow(attempt, now)).count();
        assert_eq!(logged, LINES_MAX - 2);
        assert_eq!(window.allow(0, now + WINDOW), Some(90));
    }
}
