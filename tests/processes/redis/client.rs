//! A Redis client that shows each reply as one line of text.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub const CLOSED: &str = "(closed)";

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub struct Redis(BufReader<Box<dyn Stream>>);

impl Redis {
    pub async fn connect(address: SocketAddr) -> Self {
        Self(BufReader::new(Box::new(TcpStream::connect(address).await.unwrap())))
    }

    /// Trusts the CA in `dir`, and presents the certificate of `user` if one is given.
    pub async fn connect_tls(address: SocketAddr, dir: &Path, user: Option<&str>) -> Self {
        let certificate = |name: &str| CertificateDer::from_pem_file(dir.join(name)).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate("ca.crt")).unwrap();
        #[expect(deprecated, reason = "the server has no other provider")]
        let provider = rustls::crypto::ring::default_provider();
        let config = rustls::ClientConfig::builder_with_provider(provider.into());
        let config =
            config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = match user {
            Some(user) => {
                let key =
                    PrivateKeyDer::from_pem_file(dir.join(format!("clients/{user}.key"))).unwrap();
                config
                    .with_client_auth_cert(vec![certificate(&format!("clients/{user}.crt"))], key)
                    .unwrap()
            }
            None => config.with_no_client_auth(),
        };
        let (connector, tcp) =
            (tokio_rustls::TlsConnector::from(Arc::new(config)), TcpStream::connect(address).await);
        let stream = connector.connect("localhost".try_into().unwrap(), tcp.unwrap()).await;
        Self(BufReader::new(Box::new(stream.unwrap())))
    }

    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).await.unwrap();
        self.0.flush().await.unwrap();
    }

    /// Sends an inline command.
    pub async fn call(&mut self, line: &str) -> String {
        self.send(format!("{line}\r\n")).await;
        self.reply().await
    }

    pub async fn set(&mut self, key: &str, value: &str) -> String {
        let (key, value) =
            (format!("${}\r\n{key}", key.len()), format!("${}\r\n{value}", value.len()));
        self.call(&format!("*3\r\n$3\r\nSET\r\n{key}\r\n{value}")).await
    }

    /// Each line has a command, an arrow and its reply, or the start of its error. They go as one pipeline.
    pub async fn play(&mut self, lines: &str) {
        let steps: Vec<_> = lines.lines().filter_map(|line| line.split_once(" => ")).collect();
        self.send(steps.iter().flat_map(|(command, _)| [command, "\r\n"]).collect::<String>())
            .await;
        for (command, expected) in steps {
            let reply = self.reply().await;
            let matches =
                reply == expected || expected.starts_with('-') && reply.starts_with(expected);
            assert!(matches, "{command} => {reply}");
        }
    }

    /// Only errors keep their type byte. Aggregates are in brackets.
    pub async fn reply(&mut self) -> String {
        let mut line = String::new();
        let read = timeout(Duration::from_secs(60), self.0.read_line(&mut line)).await;
        if read.expect("no reply").unwrap_or(0) == 0 {
            return CLOSED.to_owned();
        }
        let (kind, text) = line.trim_end().split_at(1);
        match (kind, text.parse::<usize>()) {
            ("_", _) | ("$" | "*", Err(_)) => "nil".to_owned(),
            ("$" | "=", Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes).await.unwrap();
                String::from_utf8_lossy(&bytes[..length]).into_owned()
            }
            ("*" | "~" | ">" | "%", Ok(count)) => {
                let mut all = Vec::new();
                for _ in 0..if kind == "%" { 2 * count } else { count } {
                    all.push(Box::pin(self.reply()).await);
                }
                format!("[{}]", all.join(" "))
            }
            ("-", _) => format!("-{text}"),
            _ => text.to_owned(),
        }
    }
}
