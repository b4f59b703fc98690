//! What an operator must watch on a secured node.

use rustls::pki_types::UnixTime;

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
        let own = ("the node certificate".to_owned(), snapshot.material.chain.leaf.not_after);
        let cas = snapshot.cas_in_use(UnixTime::now());
        let cas = cas.map(|ca| (format!("the CA certificate {:?}", ca.name()), ca.not_after));
        let certificates = [own].into_iter().chain(cas);
        let certificates =
            certificates.map(|(name, end)| (name, i64::try_from(end).unwrap_or(i64::MAX)));
        Concerns { certificates: certificates.collect(), rejected: self.rejection() }
    }
}
