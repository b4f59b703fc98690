//! The CA bundle, client certificate and token, which follow changes to their files.

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::sync::lock;
use rustls::ClientConfig;
use tonic::codegen::http::HeaderValue;

use crate::security;
use crate::security::{Identity, Roots, Token};

/// The ALPN name of HTTP/2.
pub(super) const HTTP2: &[u8] = b"h2";
/// How often a client that sends requests reads its files again. Nodes poll theirs as often.
const RELOAD_EVERY: Duration = Duration::from_secs(1);
/// Far more than any CA bundle. It keeps a wrong path from exhausting memory.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// A file and what it last held, or text that the caller gave.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Source {
    path: Option<PathBuf>,
    contents: Bytes,
}

/// Where the credentials come from.
#[derive(Clone, Debug, Default)]
pub(super) struct Sources {
    pub(super) ca: Option<[Source; 1]>,
    /// The certificate and the key.
    pub(super) identity: Option<[Source; 2]>,
    pub(super) token: Option<[Source; 1]>,
}

/// Credentials that were loaded.
#[derive(Debug)]
pub(super) struct Credentials(Mutex<CredentialsState>);

/// The credentials at one time.
#[derive(Debug)]
pub(super) struct Current {
    /// Rises with every change.
    pub(super) version: u64,
    /// Stays the same allocation until the CA bundle or the certificate changes.
    pub(super) config: Arc<ClientConfig>,
    /// Marked as sensitive, which hides it from `Debug`.
    pub(super) authorization: Option<HeaderValue>,
}

#[derive(Debug)]
struct CredentialsState {
    sources: Sources,
    roots: Roots,
    identity: Option<Identity>,
    current: Arc<Current>,
    read_at: Instant,
    /// Why files were rejected at the last reload, so that each cause is logged once.
    rejected: Vec<String>,
}

type Parse<T, const N: usize> = fn(&[Source; N]) -> Result<T, String>;

impl Source {
    pub(super) fn file(path: PathBuf) -> Self {
        Self { path: Some(path), contents: Bytes::new() }
    }

    pub(super) fn given(contents: &[u8]) -> Self {
        Self { path: None, contents: Bytes::copy_from_slice(contents) }
    }

    fn read(&mut self) -> Result<(), String> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut contents = Vec::new();
        let file = File::open(path);
        match file.and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut contents)) {
            Ok(_) => self.contents = contents.into(),
            Err(_) if is_secret(path) => return Err("expected a path, but got a secret".into()),
            Err(error) => return Err(format!("{}: {error}", path.display())),
        }
        Ok(())
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) if !is_secret(path) => path.fmt(f),
            Some(_) | None => f.write_str("<redacted>"),
        }
    }
}

impl Sources {
    pub(super) fn is_empty(&self) -> bool {
        self.ca.is_none() && self.identity.is_none() && self.token.is_none()
    }
}

impl Credentials {
    /// The error is a sentence that names the file.
    pub(super) fn load(mut sources: Sources) -> Result<Self, String> {
        let roots = load("CA bundle", &mut sources.ca, parse_roots)?;
        let identity = load("client certificate", &mut sources.identity, parse_identity)?;
        let authorization = load("token", &mut sources.token, parse_token)?;
        let roots = roots.map_or_else(Roots::system, Ok);
        let roots = roots.map_err(|error| format!("no CA bundle was given, and {error}"))?;
        let config = security::client_config(&roots, identity.as_ref(), &[HTTP2]);
        let current = Arc::new(Current { version: 0, config, authorization });
        let (read_at, rejected) = (Instant::now(), Vec::new());
        Ok(Self(Mutex::new(CredentialsState {
            sources,
            roots,
            identity,
            current,
            read_at,
            rejected,
        })))
    }

    /// The credentials as the files held them at most a second ago.
    pub(super) fn current(&self) -> Arc<Current> {
        self.no_older_than(RELOAD_EVERY)
    }

    /// The credentials as the files hold them now.
    pub(super) fn reload(&self) -> Arc<Current> {
        self.no_older_than(Duration::ZERO)
    }

    fn no_older_than(&self, age: Duration) -> Arc<Current> {
        let mut state = lock(&self.0);
        if state.read_at.elapsed() >= age {
            state.reload();
        }
        state.current.clone()
    }
}

impl CredentialsState {
    fn reload(&mut self) {
        let mut rejected = Vec::new();
        let roots = reload(&mut self.sources.ca, parse_roots, &mut rejected);
        let identity = reload(&mut self.sources.identity, parse_identity, &mut rejected);
        let token = reload(&mut self.sources.token, parse_token, &mut rejected);
        for why in rejected.iter().filter(|why| !self.rejected.contains(why)) {
            tracing::warn!(%why, "cannot reload a credential; the previous one stays in use");
        }
        (self.read_at, self.rejected) = (Instant::now(), rejected);
        let config = if roots.is_some() || identity.is_some() {
            self.roots = roots.unwrap_or_else(|| self.roots.clone());
            self.identity = identity.or(self.identity.take());
            security::client_config(&self.roots, self.identity.as_ref(), &[HTTP2])
        } else if token.is_some() {
            self.current.config.clone()
        } else {
            return;
        };
        let authorization = token.or_else(|| self.current.authorization.clone());
        self.current =
            Arc::new(Current { version: self.current.version + 1, config, authorization });
    }
}

fn load<T, const N: usize>(
    what: &str,
    sources: &mut Option<[Source; N]>,
    parse: Parse<T, N>,
) -> Result<Option<T>, String> {
    let Some(sources) = sources else { return Ok(None) };
    let parsed = sources.iter_mut().try_for_each(Source::read).and_then(|()| parse(sources));
    parsed.map(Some).map_err(|why| format!("cannot load the {what}: {why}"))
}

/// Returns a value only if the files have changed and are valid.
fn reload<T, const N: usize>(
    sources: &mut Option<[Source; N]>,
    parse: Parse<T, N>,
    rejected: &mut Vec<String>,
) -> Option<T> {
    let sources = sources.as_mut()?;
    let mut now = sources.clone();
    // A pipe can be read only once, and opening it again would block.
    let mut files = now.iter_mut().filter(|it| it.path.as_deref().is_some_and(Path::is_file));
    files.try_for_each(Source::read).map_err(|why| rejected.push(why)).ok()?;
    if now == *sources {
        return None;
    }
    let parsed = parse(&now).map_err(|why| rejected.push(why)).ok()?;
    *sources = now;
    Some(parsed)
}

fn parse_roots(sources: &[Source; 1]) -> Result<Roots, String> {
    Roots::from_pem(&sources[0].contents).map_err(|error| naming(sources, &error))
}

fn parse_identity(sources: &[Source; 2]) -> Result<Identity, String> {
    let identity = Identity::from_pem(&sources[0].contents, &sources[1].contents);
    let identity = identity.and_then(|identity| identity.check_dates().map(|()| identity));
    identity.map_err(|error| naming(sources, &error))
}

fn parse_token(sources: &[Source; 1]) -> Result<HeaderValue, String> {
    let text = String::from_utf8_lossy(&sources[0].contents);
    let token = Token::new(text.trim_start_matches('\u{feff}'));
    let token = token.map_err(|error| naming(sources, &error))?;
    let header = HeaderValue::try_from(format!("Bearer {}", token.expose()));
    let mut header = header.expect("a token is visible ASCII");
    header.set_sensitive(true);
    Ok(header)
}

/// Prefixes an error with the files that it is about.
fn naming(sources: &[Source], error: &security::Error) -> String {
    let paths = sources.iter().filter_map(|source| source.path.as_deref());
    let mut paths: Vec<String> = paths.map(|path| path.display().to_string()).collect();
    paths.dedup();
    if paths.is_empty() { error.to_string() } else { format!("{}: {error}", paths.join(" and ")) }
}

/// Whether a token or a key was passed where a path belongs.
fn is_secret(path: &Path) -> bool {
    security::secrets::holds_secret(&path.to_string_lossy())
}
