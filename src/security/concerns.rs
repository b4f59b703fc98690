//! What an operator must watch on a secured node.

use super::handle::Security;

/// The state of a node's certificates and security files. It contains no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Concerns {
    /// The certificates on which the node depends: what each is called, such as "the node
    /// certificate", and when it expires, in Unix seconds.
    pub(crate) certificates: Vec<(String, i64)>,
    /// Why the security files on disk are rejected, while they are.
    pub(crate) rejected: Option<String>,
}

impl Security {
    pub(crate) fn concerns(&self) -> Concerns {
        let snapshot = self.current();
        let certificates =
            [("the node certificate", snapshot.expiry), ("a CA certificate", snapshot.ca_expiry)];
        let certificates = certificates
            .map(|(name, expiry)| (name.to_owned(), i64::try_from(expiry).unwrap_or(i64::MAX)));
        Concerns { certificates: certificates.into(), rejected: self.rejection() }
    }
}
