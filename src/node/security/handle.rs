//! The handle through which a node's parts get the current security settings.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use std::{fmt, io, thread};

use coterie_base::NodeName;
use coterie_base::metrics::{Kind, Page};
use coterie_base::sync::lock;
use coterie_client::security::{Error, Mode, Result, SecuritySettings, Stream, date, is_tls};
use rustls::pki_types::UnixTime;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::access::Principal;
use super::caller::{AuthError, Caller};
use super::reload::{Contents, Loader};
use super::snapshot::{Port, Snapshot};

/// Files are polled because Kubernetes replaces them by swapping a symbolic link. A change applies
/// once two polls agree, so that a half-written file is not used.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// The security of a node whose mode is permissive or enforced. Cheap to clone.
#[derive(Clone)]
pub struct Security(Arc<Shared>);

pub struct Shared {
    settings: SecuritySettings,
    node: NodeName,
    current: watch::Sender<Arc<Snapshot>>,
    loader: Mutex<Loader>,
}

impl Security {
    /// Reads and checks the files of `node`. Returns `None` if security is off.
    pub fn load(settings: &SecuritySettings, node: &NodeName) -> Result<Option<Self>> {
        if let Some(why) = settings.conflict() {
            return Err(Error::new(format!("security.mode is {}: {why}", settings.mode.name())));
        }
        if settings.mode == Mode::Off {
            return Ok(None);
        }
        let (contents, domain) =
            (Contents::read(settings.paths(node.as_str())), &settings.node_domain);
        let (loader, material) = Loader::start(contents, node.as_str(), domain)?;
        Ok(Some(Self(Arc::new(Shared {
            settings: settings.clone(),
            node: node.clone(),
            current: watch::Sender::new(Arc::new(Snapshot::new(0, material, domain))),
            loader: Mutex::new(loader),
        }))))
    }

    pub fn mode(&self) -> Mode {
        self.0.settings.mode
    }

    pub(crate) fn is_enforced(&self) -> bool {
        self.mode() == Mode::Enforced
    }

    pub fn current(&self) -> Arc<Snapshot> {
        self.0.current.borrow().clone()
    }

    /// Notifies of each later reload.
    pub fn changes(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.0.current.subscribe()
    }

    /// The user behind a request, whatever the mode. `authorization` is the value of that header.
    /// A token takes precedence over a certificate, but an invalid certificate is always an error.
    pub(crate) fn authenticate(
        &self,
        caller: &Caller,
        authorization: Option<&[u8]>,
    ) -> Result<Arc<Principal>, AuthError> {
        caller.authenticate(&self.current(), authorization)
    }

    /// Applies the files as they are now.
    #[cfg(test)]
    pub(crate) fn reload(&self) {
        self.apply(&self.read());
    }

    /// Starts a thread that reloads changed files until the last handle is dropped.
    pub(crate) fn watch_files(&self) -> io::Result<()> {
        let certificate_expires = date(self.current().material.chain.expiry());
        if self.is_enforced() {
            tracing::info!(%certificate_expires, "security is enforced");
        } else {
            tracing::warn!(
                %certificate_expires,
                "security is permissive: plaintext and anonymous callers are still accepted"
            );
        }
        let shared = Arc::downgrade(&self.0);
        thread::Builder::new().name("security".into()).spawn(move || poll(&shared)).map(drop)
    }

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let snapshot = self.current();
        let chain = &snapshot.material.chain;
        let own =
            chain.intermediates.iter().map(|ca| ca.not_after).fold(chain.leaf.not_after, u64::min);
        let cas = snapshot.cas_in_use(UnixTime::now()).map(|ca| ca.not_after);
        let help = "When this node's certificate, and the first of the CAs in use, expire.";
        let family = page.family("coterie_certificate_expiry_timestamp_seconds", Kind::Gauge, help);
        family.sample(&[("certificate", "node")], own);
        family.sample(&[("certificate", "ca")], cas.min().unwrap_or(0));
        lock(&self.0.loader).write_metrics(page);
    }

    /// Why the files on disk are not in effect.
    pub(super) fn rejection(&self) -> Option<String> {
        lock(&self.0.loader).rejection()
    }

    fn read(&self) -> Contents {
        Contents::read(self.0.settings.paths(self.0.node.as_str()))
    }

    fn apply(&self, contents: &Contents) {
        let mut loader = lock(&self.0.loader);
        let old = self.current();
        if let Some(material) = loader.update(contents, &old.material) {
            let new = Snapshot::new(old.generation + 1, material, &self.0.settings.node_domain);
            self.0.current.send_replace(Arc::new(new));
        }
    }

    /// Why the peers now refuse this node's certificate.
    fn own_problem(&self) -> Option<&'static str> {
        let snapshot = self.current();
        let material = &snapshot.material;
        if material.access.revoked.contains(&material.chain.leaf) {
            return Some("is revoked");
        }
        let now = UnixTime::now().as_secs();
        if material.chain.leaf.not_after < now {
            return Some("has expired");
        }
        (material.chain.expiry() < now).then_some("is from a CA that has expired")
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").field("mode", &self.mode()).finish_non_exhaustive()
    }
}

fn poll(shared: &Weak<Shared>) {
    let (mut previous, mut reported) = (None, None);
    while let Some(security) = shared.upgrade().map(Security) {
        let contents = security.read();
        if previous.as_ref() == Some(&contents) {
            security.apply(&contents);
        }
        previous = Some(contents);
        let problem = security.own_problem();
        if let Some(problem) = problem.filter(|_| problem != reported) {
            tracing::error!("this node's certificate {problem}: replace it; no restart is needed");
        }
        reported = problem;
        drop(security);
        thread::sleep(POLL_EVERY);
    }
}

/// Completes the handshake if the other side starts one. The caller decides about plaintext.
pub(crate) async fn accept(tcp: TcpStream, security: &Security, port: Port) -> io::Result<Stream> {
    if !is_tls(&tcp).await? {
        return Ok(Stream::Plain(tcp));
    }
    let acceptor = TlsAcceptor::from(security.current().server(port));
    Ok(Stream::Tls(Box::new(acceptor.accept(tcp).await?.into())))
}
