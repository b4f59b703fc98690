//! What an operator must watch on a secured node.

use coterie_client::security::Mode;
use coterie_proto::{CertificateExpiry, SecurityState};
use rustls::pki_types::UnixTime;

use super::handle::Security;

impl Security {
    pub(crate) fn posture(&self) -> SecurityState {
        let snapshot = self.current();
        let own = ("the node certificate".to_owned(), snapshot.material.chain.leaf.not_after);
        let cas = snapshot.cas_in_use(UnixTime::now());
        let cas = cas.map(|ca| (format!("the CA certificate {:?}", ca.name()), ca.not_after));
        let certificates = [own].into_iter().chain(cas);
        let certificates = certificates.map(|(name, end)| CertificateExpiry {
            name,
            expires_seconds: i64::try_from(end).unwrap_or(i64::MAX),
        });
        SecurityState {
            certificates: certificates.collect(),
            rejected: self.rejection(),
            is_permissive: self.mode() == Mode::Permissive,
        }
    }
}
