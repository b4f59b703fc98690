//! A secured node, with certificates and an access file that its own tools did not write.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::pin::Pin;
use std::process::Stdio;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fs, io};

use coterie::client::{Client, ClientBuilder};
use hyper_util::rt::TokioIo;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Request;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::common::wait_until;
use crate::ports::{SPAWNING, free_address};

pub const WITHIN: Duration = Duration::from_secs(60);
const NODE_NAME: &str = "node-0.node.coterie";

/// Each user's token is `token-of-NAME`, and its certificate has the common name `NAME`.
pub const USERS: [(&str, &str); 6] = [
    ("nobody", ""),
    ("reader", r#""read:app/""#),
    ("writer", r#""write:app/""#),
    ("outsider", r#""read:other/", "write:other/""#),
    ("monitor", r#""monitor""#),
    ("admin", r#""admin""#),
];

pub struct Node {
    _process: Child,
    dir: TempDir,
    pub ca: Ca,
    pub client: SocketAddr,
    pub admin: SocketAddr,
}

pub struct Ca(CertifiedIssuer<'static, KeyPair>);

pub type Identity = (Certificate, KeyPair);

/// Opens TLS connections to one port.
#[derive(Clone)]
struct Dialer(SocketAddr, Arc<ClientConfig>);

impl Ca {
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    pub fn issue(&self, name: &str, expires_in_year: i32) -> Identity {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(expires_in_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap(), key)
    }
}

impl Node {
    pub async fn start(mode: &str) -> Self {
        let (dir, ca) = (TempDir::new().unwrap(), Ca::new("test CA"));
        let (certificate, key) = ca.issue(NODE_NAME, 2100);
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        write("ca.crt", &ca.0.pem());
        write("tls.crt", &certificate.pem());
        write("tls.key", &key.serialize_pem());
        write("gossip.keys", "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=\n");
        write("access.toml", &access_file(&USERS));
        let [client, internal, admin] = [(); 3].map(|()| free_address());
        let config = format!(
            "node = {{ name = 'node-0', data = 'data' }}\n\
             listen = {{ client = '{client}', internal = '{internal}', admin = '{admin}' }}\n\
             bootstrap = {{ expect = 1, automatic = true }}\n\
             replication = {{ replicas = 1, partitions = 16 }}\n\
             storage.durability = 'buffered'\n\
             log.level = 'error'\n\
             security = {{ mode = '{mode}', dir = '.' }}\n"
        );
        write("node.toml", &config);
        let _spawning = SPAWNING.read().await;
        let process = Command::new(env!("CARGO_BIN_EXE_coterie"))
            .args(["serve", "--config", "node.toml", "--exit-with-parent"])
            .current_dir(dir.path())
            .env_clear()
            .stdin(Stdio::piped())
            .stderr(fs::File::create(dir.path().join("log")).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let node = Self { _process: process, dir, ca, client, admin };
        let is_ready = async || {
            assert!(!node.log().starts_with("error"), "{}", node.log());
            let Ok(tcp) = TcpStream::connect(admin).await else { return false };
            exchange(tcp, "/readyz", None).await.0 == 200
        };
        wait_until(WITHIN, "the node is not ready", is_ready).await;
        node
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Waits for a log line with all of `parts`.
    pub async fn logs(&self, parts: &[&str]) {
        let has = |line: &str| parts.iter().all(|part| line.contains(part));
        let failure = format!("no log line has {parts:?}");
        wait_until(WITHIN, &failure, async || self.log().lines().any(has)).await;
    }

    pub fn set_users(&self, users: &[(&str, &str)]) {
        let new = self.dir.path().join("access.new");
        fs::write(&new, access_file(users)).unwrap();
        fs::rename(new, self.dir.path().join("access.toml")).unwrap();
    }

    /// A TLS channel. Its small window keeps a scan running for as long as it is not read.
    pub async fn channel(&self, identity: Option<&Identity>) -> Channel {
        let dialer = self.dialer(self.client, b"h2", identity);
        let endpoint = self.endpoint().initial_stream_window_size(64 << 10);
        endpoint.connect_with_connector(dialer).await.unwrap()
    }

    /// The Rust client, with the token of `user`.
    pub fn client_of(&self, user: &str) -> ClientBuilder {
        let trusting = Client::builder().ca_pem(self.ca.0.pem()).server_name(NODE_NAME);
        trusting.token(format!("token-of-{user}"))
    }

    pub async fn plaintext_channel(&self) -> Channel {
        self.endpoint().connect().await.unwrap()
    }

    /// The status code and the whole response.
    pub async fn https(&self, path: &str, user: Option<&str>) -> (u16, String) {
        let tls = self.dialer(self.admin, b"http/1.1", None).connect().await.unwrap();
        exchange(tls, path, user).await
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::from_shared(format!("http://{}", self.client)).unwrap()
    }

    #[expect(deprecated, reason = "the node uses the same provider")]
    fn dialer(&self, address: SocketAddr, alpn: &[u8], identity: Option<&Identity>) -> Dialer {
        let mut roots = RootCertStore::empty();
        roots.add(self.ca.0.der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match identity {
            Some((certificate, key)) => {
                let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
                builder.with_client_auth_cert(vec![certificate.der().clone()], key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![alpn.to_vec()];
        Dialer(address, Arc::new(config))
    }
}

/// A request with the token of `user`.
pub fn by<M>(user: Option<&str>, message: M) -> Request<M> {
    let mut request = Request::new(message);
    if let Some(user) = user {
        let value = format!("Bearer token-of-{user}").parse().unwrap();
        request.metadata_mut().insert("authorization", value);
    }
    request
}

/// Sends one HTTP/1.1 request, and returns the status code and the whole response.
pub async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
    user: Option<&str>,
) -> (u16, String) {
    let token = user.map(|user| format!("Authorization: Bearer token-of-{user}\r\n"));
    let token = token.unwrap_or_default();
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{token}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    (response[9..12].parse().unwrap(), response)
}

fn access_file(users: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (name, roles) in users {
        let token = format!("token-of-{name}");
        write!(text, "[users.{name}]\nroles = [{roles}]\ntokens = ['sha256:").unwrap();
        for byte in ring::digest::digest(&ring::digest::SHA256, token.as_bytes()).as_ref() {
            write!(text, "{byte:02x}").unwrap();
        }
        writeln!(text, "']\ncommon_names = ['{name}']").unwrap();
    }
    text
}

impl Dialer {
    async fn connect(self) -> io::Result<TlsStream<TcpStream>> {
        let tcp = TcpStream::connect(self.0).await?;
        tcp.set_nodelay(true)?;
        TlsConnector::from(self.1).connect(NODE_NAME.try_into().unwrap(), tcp).await
    }
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move { dialer.connect().await.map(TokioIo::new) })
    }
}
