//! Who is at the other end of a connection, and what they may do.
//!
//! Every command is authenticated against the current files, so a revocation applies to open connections.

use std::sync::Arc;

use axum::http::HeaderValue;
use bytes::Bytes;
use coterie_redis::{Access, Command, Error, ErrorKind, Options};

use crate::ports::admission::access::{self, Denial, Grant, Rule};
use crate::ports::admission::remote::Remote;
use crate::security::{AuthError, Security};

const WRONG_PASSWORD: Error =
    Error::of(ErrorKind::WrongPass, "invalid username-password pair or user is disabled.");
/// The name that clients send if they were given only a password.
const ANY_USER: &[u8] = b"default";

pub(super) struct Login {
    security: Option<Security>,
    remote: Arc<Remote>,
    authorization: Option<HeaderValue>,
    is_known: bool,
}

impl Login {
    pub(super) fn new(security: Option<Security>, remote: Arc<Remote>) -> Self {
        let is_known = !security.as_ref().is_some_and(Security::is_enforced);
        Self { security, remote, authorization: None, is_known }
    }

    /// Whether the client has ever had valid credentials, or needs none.
    pub(super) fn is_known(&mut self) -> bool {
        if let (false, Some(security), Some(caller)) =
            (self.is_known, &self.security, self.remote.caller())
        {
            let authorization = self.authorization.as_ref().map(HeaderValue::as_bytes);
            self.is_known = security.authenticate(caller, authorization).is_ok();
        }
        self.is_known
    }

    /// The name of the user whose credentials are valid now.
    pub(super) fn user(&self) -> Option<String> {
        let authorization = self.authorization.as_ref().map(HeaderValue::as_bytes);
        let user = self.security.as_ref()?.authenticate(self.remote.caller()?, authorization);
        Some(user.ok()?.name().to_owned())
    }

    /// AUTH. A failure leaves the earlier credentials in place.
    pub(super) fn authenticate(&mut self, user: Option<&Bytes>, token: &[u8]) -> Result<(), Error> {
        let name = user.map(|user| &user[..]).filter(|user| *user != ANY_USER);
        let Some(security) = &self.security else {
            return match (user, name) {
                (None, _) => Err(Error::fixed(
                    "AUTH <password> called without any password configured for the default \
                     user. Are you sure your configuration is correct?",
                )),
                (Some(_), None) => Ok(()),
                (Some(_), Some(_)) => Err(WRONG_PASSWORD),
            };
        };
        let header = HeaderValue::from_bytes(&[b"Bearer ", token].concat());
        let (header, route) = (header.map_err(|_| WRONG_PASSWORD)?, ("redis/auth", Rule::User));
        match access::admit_with(security, self.remote.clone(), Some(header.clone()), route) {
            Ok(grant) if name.is_none_or(|name| grant.user().map(str::as_bytes) == Some(name)) => {
                self.authorization = Some(header);
                Ok(())
            }
            Ok(_)
            | Err(Denial::Unauthenticated(AuthError::UnknownToken | AuthError::Malformed)) => {
                Err(WRONG_PASSWORD)
            }
            Err(denial) => Err(denial.into()),
        }
    }

    pub(super) fn require(&self, command: &Command, rule: Rule) -> Result<Grant, Error> {
        let Some(security) = &self.security else { return Ok(Grant::default()) };
        let (remote, authorization) = (self.remote.clone(), self.authorization.clone());
        Ok(access::admit_with(security, remote, authorization, (command.label, rule))?)
    }

    /// Checks the roles that a command needs.
    pub(super) fn check(&self, command: &Command, args: &[Bytes]) -> Result<Grant, Error> {
        let (rule, reads) = match command.access {
            _ if self.security.is_none() => return Ok(Grant::default()),
            Access::Open => (Rule::Open, false),
            Access::User | Access::Erase => (Rule::User, false),
            Access::Scan => (Rule::Read, false),
            Access::Read | Access::Update => (Rule::User, true),
            Access::Write => (
                Rule::User,
                command.name == "set" && Options::of_set(args).is_ok_and(|it| it.reads()),
            ),
        };
        let grant = self.require(command, rule)?;
        if command.access == Access::Erase {
            grant.erase()?;
        }
        for key in command.keys_in(args) {
            reads.then(|| grant.read(key)).transpose()?;
            command.writes().then(|| grant.write(key)).transpose()?;
        }
        Ok(grant)
    }
}

impl From<Denial> for Error {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Unauthenticated(AuthError::Missing) => {
                Self::of(ErrorKind::NoAuth, "Authentication required.")
            }
            Denial::Plaintext | Denial::Unauthenticated(_) => {
                Self::new(ErrorKind::NoAuth, denial.to_string())
            }
            Denial::Forbidden(_) => Self::new(ErrorKind::NoPerm, denial.to_string()),
        }
    }
}
