//! Authentication and authorization for the client and admin ports.
//!
//! ```text
//!  request ─▶ route's Rule ─▶ admit: TLS? ─▶ who? ─▶ role? ─▶ Grant ─▶ service: each key
//!                                └──────────┴────────┴─▶ Denial, audited ◀──────────┘
//! ```
//!
//! - A route without a rule never reaches a service.
//! - Every request is authenticated against the current files, so a revocation applies to open
//!   connections. Streams renew their grant for every message.
//! - Keys are checked as the service decoded them, so no second parser can disagree with it.

use std::fmt;
use std::sync::{Arc, OnceLock};

use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use tonic::{Code, Status};

use super::remote::Remote;
use crate::ports::error;
use crate::security::audit::Attempt;
use crate::security::{AuthError, Caller, Principal, Security};

/// Messages travel in headers, and can quote a certificate or a long list of prefixes.
const MESSAGE_CHARS_MAX: usize = 500;
/// The longest description of an admin request in the audit log.
const REQUEST_CHARS_MAX: usize = 4000;

/// What a route requires. The admin role satisfies every rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Nothing, not even TLS. Only for probes.
    Open,
    /// TLS, but no credentials. Only for the console's static files.
    Tls,
    /// Any authenticated user.
    User,
    /// A read role. The service checks each key with the [`Grant`].
    Read,
    /// A write role. The service checks each key with the [`Grant`].
    Write,
    /// A read or a write role. The service checks each key with the [`Grant`].
    ReadOrWrite,
    /// The monitor role, or a role on keys. The service checks the request with the [`Grant`].
    MonitorOrKey,
    Monitor,
    /// The admin role. Each call is audited.
    Admin,
}

/// An RPC or an HTTP path, and its rule.
pub(crate) type Route = (&'static str, Rule);

/// Only authenticated users learn that a route does not exist.
pub(crate) const UNKNOWN_ROUTE: Route = ("unknown", Rule::User);

/// Why a request was not started. It has been audited.
#[derive(Debug)]
pub(crate) enum Denial {
    Plaintext,
    Unauthenticated(AuthError),
    Forbidden(String),
}

/// What an admitted request may do. The default, for a node without security, allows everything.
#[derive(Clone, Default)]
pub(crate) struct Grant(Option<Arc<Admitted>>);

struct Admitted {
    credentials: Credentials,
    /// `None` for an anonymous caller in permissive mode.
    principal: Option<Arc<Principal>>,
    /// The arguments of an admin action.
    request: OnceLock<String>,
}

#[derive(Clone)]
struct Credentials {
    security: Security,
    remote: Arc<Remote>,
    authorization: Option<HeaderValue>,
    action: &'static str,
}

/// Decides whether a request may reach its service, and removes its token from `headers`.
pub(crate) fn admit(
    security: &Security,
    remote: Arc<Remote>,
    headers: &mut HeaderMap,
    route: Route,
) -> Result<Grant, Denial> {
    admit_with(security, remote, headers.remove(header::AUTHORIZATION), route)
}

/// Like [`admit`], given the value of the authorization header.
pub(crate) fn admit_with(
    security: &Security,
    remote: Arc<Remote>,
    authorization: Option<HeaderValue>,
    (action, rule): Route,
) -> Result<Grant, Denial> {
    if rule == Rule::Open {
        return Ok(Grant::default());
    }
    let credentials = Credentials { security: security.clone(), remote, authorization, action };
    if rule == Rule::Tls {
        let is_refused = security.is_enforced() && credentials.remote.caller().is_none();
        return if is_refused {
            Err(credentials.deny(None, Denial::Plaintext))
        } else {
            Ok(Grant::default())
        };
    }
    let grant = credentials.authenticate()?;
    grant.require(rule)?;
    if let Some(admitted) = &grant.0 {
        let remote = &admitted.credentials.remote;
        // Only after both checks, so that a connection whose requests are all denied can still be evicted.
        remote.admit();
        if remote.caller().is_none() {
            admitted.attempt().tolerated(Denial::Plaintext.reason());
        } else if admitted.principal.is_none() {
            admitted.attempt().tolerated(AuthError::Missing.reason());
        }
    }
    Ok(grant)
}

impl Credentials {
    fn authenticate(self) -> Result<Grant, Denial> {
        let authorization = self.authorization.as_ref().map(HeaderValue::as_bytes);
        let is_enforced = self.security.is_enforced();
        let identified = match self.remote.caller() {
            Some(caller) => self.security.authenticate(caller, authorization),
            None if is_enforced => return Err(self.deny(None, Denial::Plaintext)),
            None => self.security.authenticate(&Caller::default(), authorization),
        };
        let principal = match identified {
            Ok(principal) => Some(principal),
            // Permissive mode tolerates missing credentials, but never wrong ones.
            Err(AuthError::Missing) if !is_enforced => None,
            Err(error) => {
                if matches!(error, AuthError::Certificate(_)) {
                    // A client presents a renewed certificate only when it reconnects.
                    self.remote.close_soon();
                }
                return Err(self.deny(None, Denial::Unauthenticated(error)));
            }
        };
        let admitted = Admitted { credentials: self, principal, request: OnceLock::new() };
        Ok(Grant(Some(Arc::new(admitted))))
    }

    fn attempt<'a>(&self, user: Option<&'a str>) -> Attempt<'a> {
        Attempt { user, address: self.remote.address(), action: self.action }
    }

    fn deny(&self, user: Option<&str>, denial: Denial) -> Denial {
        self.attempt(user).denied(denial.reason(), &denial);
        denial
    }
}

impl Admitted {
    fn attempt(&self) -> Attempt<'_> {
        self.credentials.attempt(self.principal.as_deref().map(Principal::name))
    }
}

impl Grant {
    /// The grant that the access layer attached to a call.
    pub(crate) fn of<M>(request: &tonic::Request<M>) -> Self {
        request.extensions().get::<Self>().cloned().unwrap_or_default()
    }

    /// Authenticates the same credentials against the current files.
    pub(crate) fn renew(&self) -> Result<Self, Denial> {
        self.0.as_ref().map_or(Ok(Self::default()), |it| it.credentials.clone().authenticate())
    }

    pub(crate) fn require(&self, rule: Rule) -> Result<(), Denial> {
        let reads = |user: &Principal| !user.read_prefixes().is_empty();
        let writes = |user: &Principal| !user.write_prefixes().is_empty();
        let needs = |role: &'static str| move |_: &Principal| format!("needs {role} for this");
        match rule {
            Rule::Open | Rule::Tls | Rule::User => Ok(()),
            Rule::Read => self.check(reads, needs("a read role")),
            Rule::Write => self.check(writes, needs("a write role")),
            Rule::ReadOrWrite => {
                self.check(|user| reads(user) || writes(user), needs("a read or a write role"))
            }
            Rule::MonitorOrKey => self.check(
                |user| user.may_monitor() || reads(user) || writes(user),
                needs("the monitor role or a role on the key"),
            ),
            Rule::Monitor => self.check(Principal::may_monitor, needs("the monitor role")),
            Rule::Admin => self.check(Principal::is_admin, needs("the admin role")),
        }
    }

    pub(crate) fn read(&self, key: &[u8]) -> Result<(), Denial> {
        let why = |user: &Principal| outside("read this key", "read", user.read_prefixes());
        self.check(|user| user.may_read(key), why)
    }

    pub(crate) fn write(&self, key: &[u8]) -> Result<(), Denial> {
        let why = |user: &Principal| outside("write this key", "write", user.write_prefixes());
        self.check(|user| user.may_write(key), why)
    }

    /// Requires write access to every key.
    pub(crate) fn erase(&self) -> Result<(), Denial> {
        let why = |user: &Principal| outside("delete all keys", "write", user.write_prefixes());
        self.check(|user| user.may_write(b""), why)
    }

    /// `None` for an anonymous caller.
    pub(crate) fn user(&self) -> Option<&str> {
        self.0.as_ref()?.principal.as_deref().map(Principal::name)
    }

    /// Requires read access to every key that `prefix` could match.
    pub(crate) fn scan(&self, prefix: &[u8]) -> Result<(), Denial> {
        let what = if prefix.is_empty() { "scan all keys" } else { "scan this prefix" };
        self.check(|user| user.may_read(prefix), |user| outside(what, "read", user.read_prefixes()))
    }

    /// Requires read access to the items of a group whose keys start with `prefix`.
    pub(crate) fn query(&self, prefix: &[u8]) -> Result<(), Denial> {
        let why = |user: &Principal| outside("query this group", "read", user.read_prefixes());
        self.check(|user| user.may_read(prefix), why)
    }

    pub(crate) fn locate(&self, key: &[u8]) -> Result<(), Denial> {
        self.check(
            |user| user.may_monitor() || user.may_read(key) || user.may_write(key),
            |_| "needs the monitor role or a role on this key".to_owned(),
        )
    }

    /// Unlike [`Self::read`], a refusal is not audited.
    pub(crate) fn may_read(&self, key: &[u8]) -> bool {
        self.0.as_ref().and_then(|it| it.principal.as_deref()).is_none_or(|user| user.may_read(key))
    }

    /// The prefixes of the keys that the caller may write.
    pub(crate) fn write_prefixes(&self) -> Vec<Bytes> {
        match self.0.as_ref().and_then(|it| it.principal.as_deref()) {
            Some(user) => user.write_prefixes().iter().cloned().map(Bytes::from).collect(),
            None => vec![Bytes::new()],
        }
    }

    /// Whether the caller may see the state of the cluster.
    pub(crate) fn may_monitor(&self) -> bool {
        self.0.as_ref().and_then(|it| it.principal.as_deref()).is_none_or(Principal::may_monitor)
    }

    /// Notes the arguments of an admin action for its audit line.
    pub(crate) fn describe(&self, request: &dyn fmt::Debug) {
        if let Some(admitted) = &self.0 {
            admitted.request.get_or_init(|| shorten(&format!("{request:?}"), REQUEST_CHARS_MAX));
        }
    }

    /// Writes the audit line of an admin action.
    pub(crate) fn audit(&self, outcome: &str) {
        if let Some(admitted) = &self.0 {
            let request = admitted.request.get().map_or("", String::as_str);
            admitted.attempt().admin_action(request, outcome);
        }
    }

    fn check(
        &self,
        allows: impl FnOnce(&Principal) -> bool,
        why_not: impl FnOnce(&Principal) -> String,
    ) -> Result<(), Denial> {
        let Some(admitted) = &self.0 else { return Ok(()) };
        let Some(user) = admitted.principal.as_deref().filter(|user| !allows(user)) else {
            return Ok(());
        };
        let denial = Denial::Forbidden(format!("user {} {}", user.name(), why_not(user)));
        Err(admitted.credentials.deny(Some(user.name()), denial))
    }
}

/// The key is left out, because the sentence also goes to the log.
fn outside(what: &str, verb: &str, prefixes: &[Vec<u8>]) -> String {
    if prefixes.is_empty() {
        return format!("needs a {verb} role to {what}");
    }
    let quoted = |prefix: &Vec<u8>| format!("'{}'", String::from_utf8_lossy(prefix));
    let prefixes: Vec<String> = prefixes.iter().map(quoted).collect();
    format!("may not {what}; it may only {verb} keys that start with {}", prefixes.join(" or "))
}

fn shorten(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

impl Denial {
    /// The label in the audit log and in metrics.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Plaintext => "plaintext",
            Self::Unauthenticated(error) => error.reason(),
            Self::Forbidden(_) => "permission_denied",
        }
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plaintext => f.write_str(
                "this port requires TLS, but the request was sent in plaintext; connect with TLS \
                 and the cluster's CA certificate",
            ),
            Self::Unauthenticated(error) => {
                f.write_str(&shorten(&error.to_string(), MESSAGE_CHARS_MAX))
            }
            Self::Forbidden(why) => f.write_str(&shorten(why, MESSAGE_CHARS_MAX)),
        }
    }
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Self {
        let (reason, code) = match denial {
            Denial::Plaintext => ("tls_required", Code::Unauthenticated),
            Denial::Unauthenticated(_) => (denial.reason(), Code::Unauthenticated),
            Denial::Forbidden(_) => (denial.reason(), Code::PermissionDenied),
        };
        error::not_begun(&reason.to_ascii_uppercase(), code, denial.to_string())
    }
}
