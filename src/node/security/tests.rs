use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use coterie_base::metrics::Page;
use coterie_base::{NodeName, metrics};
use coterie_client::security::{
    Error, Identity, Mode, PROVIDER, Roots, SecuritySettings, Stream, Token, client_config,
    connect, describe_io, is_not_tls,
};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::access::Access;
use super::authority::{Authority, Request};
use super::keyring::Keyring;
use super::testing::Fixture;
use super::*;

const DAY: Duration = Duration::from_hours(24);
const STEPS: [Step; 3] = [Step::Add, Step::Use, Step::Remove];

fn node(fixture: &Fixture, name: &str) -> Security {
    fixture.load(name, Mode::Enforced)
}

fn load_error(fixture: &Fixture, name: &str) -> String {
    let settings = SecuritySettings::in_dir(Mode::Enforced, fixture.directory.path());
    Security::load(&settings, &NodeName::new(name).unwrap()).unwrap_err().to_string()
}

fn client(fixture: &Fixture, user: &str) -> Identity {
    let (certificate, key) = fixture.directory.client_files(user);
    Identity::from_files(&certificate, &key).unwrap()
}

fn by_token(security: &Security, token: &Token) -> Result<Arc<Principal>, AuthError> {
    let header = format!("Bearer {}", token.expose());
    security.authenticate(&Caller::default(), Some(header.as_bytes()))
}

fn accepts(security: &Security, peer: &Security, name: &str) -> Result<(), Error> {
    security.current().check_peer(peer.current().material.identity.chain(), name)
}

pub(super) fn metrics_of(security: &Security) -> String {
    let mut page = Page::default();
    security.write_metrics(&mut page);
    metrics::text(&page)
}

#[track_caller]
pub(super) fn assert_contains(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "no {part:?} in: {text}");
}

async fn tcp_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (dialled, listener.accept().await.unwrap().0)
}

/// What the server and the client make of a handshake.
async fn handshake(
    server: &Security,
    port: Port,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> (Result<Stream, String>, Result<Stream, String>) {
    let (dialled, accepted) = tcp_pair().await;
    let ends = tokio::join!(accept(accepted, server, port), connect(dialled, config, name));
    (ends.0.map_err(|error| describe_io(&error)), ends.1.map_err(|error| describe_io(&error)))
}

fn version_1_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/x509-v1").join(name)
}

fn version_1_chain(names: &[&str]) -> Vec<CertificateDer<'static>> {
    names.iter().map(|name| CertificateDer::from_pem_file(version_1_file(name)).unwrap()).collect()
}

/// A node that also trusts `ca`, and has the user `app` for the common names "app" and "".
fn version_1_node(ca: &str) -> (Fixture, Security) {
    let fixture = Fixture::new(&["node-0"]);
    let bundle = [fixture.directory.ca_file(), version_1_file(ca)].map(|it| fs::read(it).unwrap());
    fs::write(fixture.directory.ca_file(), bundle.join(&b'\n')).unwrap();
    let access = "[users.app]\nroles = ['read']\ncommon_names = ['app', '']";
    fs::write(fixture.directory.path().join("access.toml"), access).unwrap();
    let security = node(&fixture, "node-0");
    (fixture, security)
}

#[test]
fn a_version_1_certificate_must_be_current_unrevoked_and_signed_by_a_root() {
    let (fixture, server) = version_1_node("ca.crt");
    let caller = |names: &[&str]| Caller::new(&version_1_chain(names));
    let error = |names: &[&str]| server.authenticate(&caller(names), None).unwrap_err();
    assert_eq!(server.authenticate(&caller(&["client.crt"]), None).unwrap().name(), "app");
    assert_contains(error(&["client-forged.crt"]), "not signed by a trusted CA");
    assert_contains(error(&["client-indirect.crt", "client.crt"]), "trusted CA directly");
    assert_contains(error(&["client-sha1.crt"]), "unsupported algorithm");
    for (seconds, cause) in [(0, "is not valid until 2020"), (5_000_000_000, "expired at 2120")] {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let outcome = caller(&["client.crt"]).by_certificate(&server.current(), time);
        assert_contains(outcome.unwrap_err(), cause);
    }
    let as_peer = server.current().check_peer(&version_1_chain(&["client.crt"]), "app");
    assert_contains(as_peer.unwrap_err(), "X.509 version 1");

    fs::write(fixture.directory.path().join("access.toml"), "revoked_serials = ['8A01']").unwrap();
    server.reload();
    assert_contains(error(&["client.crt"]), "is revoked");

    let (_fixture, constrained) = version_1_node("ca-constrained.crt");
    let outcome = constrained.authenticate(&caller(&["client.crt"]), None);
    assert_contains(outcome.unwrap_err(), "has name constraints");
}

#[test]
fn a_certificate_without_a_common_name_is_no_user() {
    let (_fixture, server) = version_1_node("ca.crt");
    let caller = Caller::new(&version_1_chain(&["client-nameless.crt"]));
    assert_eq!(server.authenticate(&caller, None), Err(AuthError::NoCommonName));
}

#[tokio::test]
async fn a_version_1_certificate_needs_its_private_key_in_both_tls_versions() {
    let (fixture, server) = version_1_node("ca.crt");
    let roots = Roots::from_file(&fixture.directory.ca_file()).unwrap();
    let keys =
        [(version_1_file("client.key"), true), (fixture.directory.node_files("node-0").1, false)];
    for version in rustls::ALL_VERSIONS {
        for (key, is_own) in &keys {
            let key = PrivateKeyDer::from_pem_file(key).unwrap();
            let key = PROVIDER.key_provider.load_private_key(key).unwrap();
            let certified = CertifiedKey::new(version_1_chain(&["client.crt"]), key);
            let config = ClientConfig::builder_with_provider(PROVIDER.clone())
                .with_protocol_versions(&[*version])
                .unwrap()
                .with_root_certificates(roots.store.clone())
                .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
            let name = "localhost".try_into().unwrap();
            let (accepted, _) = handshake(&server, Port::Client, Arc::new(config), name).await;
            if *is_own {
                let caller = Caller::new(accepted.unwrap().peer_chain());
                assert_eq!(server.authenticate(&caller, None).unwrap().name(), "app");
            } else {
                assert_contains(accepted.unwrap_err(), "bad signature");
            }
        }
    }
}

#[test]
fn init_writes_private_files_and_never_overwrites_them() {
    fn check_modes(path: &Path) {
        for entry in fs::read_dir(path).unwrap().map(Result::unwrap) {
            let metadata = entry.metadata().unwrap();
            let expected = if metadata.is_dir() { 0o700 } else { 0o600 };
            assert_eq!(metadata.permissions().mode() & 0o777, expected, "{entry:?}");
            if metadata.is_dir() {
                check_modes(&entry.path());
            }
        }
    }
    let fixture = Fixture::new(&["node-0"]);
    let (directory, options) = (&fixture.directory, CertificateOptions::default());
    directory.add_token("app", &["read"]).unwrap();
    check_modes(directory.path());
    let ca = fs::read(directory.ca_file()).unwrap();
    assert_contains(directory.init(&["node-1"], &options).unwrap_err(), "already exists");
    assert_contains(directory.add_node("node-0", &options).unwrap_err(), "already exists");
    assert_contains(directory.add_token("app", &[]).unwrap_err(), "already exists");
    assert_contains(directory.add_token("../app", &["read"]).unwrap_err(), "not a user name");
    assert_contains(directory.add_client("app", &["admin"], DAY).unwrap_err(), "exists with");
    assert!(!directory.has_node("node-1") && fs::read(directory.ca_file()).unwrap() == ca);
}

#[test]
fn new_and_reissued_certificates_have_the_names_that_the_other_nodes_share() {
    let options = |hosts: &[&str]| CertificateOptions {
        hosts: hosts.iter().map(|&host| host.to_owned()).collect(),
        ..CertificateOptions::default()
    };
    let root = tempfile::tempdir().unwrap();
    let directory = Directory::at(root.path());
    let first = CertificateOptions { domain: Some("db.test".into()), ..options(&["lb.test"]) };
    directory.init(&["a"], &first).unwrap();
    let hosts = |node: &str| directory.certificate(node).unwrap().hosts.join(" ");
    let usual = |node: &str| format!("{node}.db.test localhost 127.0.0.1 ::1 lb.test");
    directory.add_node("b", &options(&["10.0.0.2"])).unwrap();
    assert_eq!(hosts("b"), "b.db.test 10.0.0.2 localhost 127.0.0.1 ::1 lb.test");
    directory.add_node("c", &options(&[])).unwrap();
    assert_eq!(hosts("c"), usual("c"));

    let authority = Authority::from_pem(&fs::read(root.path().join("private/ca.key")).unwrap());
    let bare = Request::node("d", &CertificateOptions { hosts: Vec::new(), ..first }).unwrap();
    let bare = authority.unwrap().issue(&bare).unwrap().certificate;
    let lose_the_name = || fs::write(directory.node_files("d").0, &bare).unwrap();
    lose_the_name();
    directory.add_node("e", &options(&[])).unwrap();
    assert_eq!(hosts("e"), usual("e"));
    directory.renew(&["d"], &[], None).unwrap();
    assert_eq!(hosts("d"), usual("d"));
    lose_the_name();
    directory.add_client("app", &["read"], DAY).unwrap();
    [Step::Add, Step::Use].into_iter().for_each(|step| directory.rotate_ca(step).unwrap());
    assert_eq!((hosts("d"), hosts("clients/app")), (usual("d"), String::new()));
}

#[test]
fn a_node_does_not_start_with_a_certificate_that_its_peers_would_refuse() {
    let (fixture, foreign) = (Fixture::new(&["node-0", "node-1"]), Fixture::new(&["node-0"]));
    let (certificate, key) = fixture.directory.node_files("node-0");
    let install = |(from_certificate, from_key)| {
        fs::copy(from_certificate, &certificate).unwrap();
        fs::copy(from_key, &key).unwrap();
        load_error(&fixture, "node-0")
    };
    let (other, stranger) =
        (fixture.directory.node_files("node-1"), foreign.directory.node_files("node-0"));
    assert_contains(install((other.0.clone(), stranger.1.clone())), "does not match");
    assert_contains(install(other), "valid for node-1.node.coterie, localhost");
    assert_contains(install(stranger), "not signed by a trusted CA");

    let ca_key = fs::read(fixture.directory.path().join("private/ca.key")).unwrap();
    let request = Request::node("node-0", &CertificateOptions::default()).unwrap();
    let long_ago = SystemTime::now() - 400 * DAY;
    let expired = Authority::from_pem(&ca_key).unwrap().issue_at(&request, long_ago).unwrap();
    fs::write(&certificate, expired.certificate).unwrap();
    fs::write(&key, expired.key).unwrap();
    assert_contains(load_error(&fixture, "node-0"), "node-0.crt: the certificate expired at 2");
    assert_contains(load_error(&fixture, "node-7"), "node-7.crt");
}

#[test]
fn a_wildcard_certificate_serves_every_node() {
    let fixture = Fixture::new(&[WILDCARD]);
    accepts(&node(&fixture, "db-0"), &node(&fixture, "db-9"), "db-9").unwrap();
}

#[test]
fn pem_may_have_crlf_a_byte_order_mark_and_the_ca_first() {
    let fixture = Fixture::new(&["node-0"]);
    let (certificate, key) = fixture.directory.node_files("node-0");
    let read = |path: &Path| fs::read_to_string(path).unwrap().replace('\n', "\r\n");
    let chain = format!("\u{feff}{}{}", read(&fixture.directory.ca_file()), read(&certificate));
    fs::write(&key, format!("\u{feff}{}", read(&key))).unwrap();
    fs::write(&certificate, chain).unwrap();
    assert_eq!(node(&fixture, "node-0").current().material.identity.chain().len(), 2);
}

#[tokio::test]
async fn only_a_node_of_the_cluster_completes_a_peer_handshake() {
    let (fixture, foreign) = (Fixture::new(&["node-0", "node-1"]), Fixture::new(&["node-1"]));
    let (server, peer) = (node(&fixture, "node-0"), node(&fixture, "node-1"));
    let (accepted, dialled) =
        handshake(&server, Port::Peer, peer.current().peer_client(), any_peer()).await;
    let (accepted, dialled) = (accepted.unwrap(), dialled.unwrap());
    server.current().check_peer(accepted.peer_chain(), "node-1").unwrap();
    peer.current().check_peer(dialled.peer_chain(), "node-0").unwrap();
    let impostor = server.current().check_peer(accepted.peer_chain(), "node-2").unwrap_err();
    assert_contains(impostor, "not for the name node-2.node.coterie");

    fixture.directory.add_client("node-1.node.coterie", &["admin"], DAY).unwrap();
    let roots = Roots::from_file(&fixture.directory.ca_file()).unwrap();
    let stranger = node(&foreign, "node-1").current().material.identity.clone();
    for (identity, cause) in [
        (Some(client(&fixture, "node-1.node.coterie")), "does not allow server authentication"),
        (Some(stranger), "not signed by a trusted CA"),
        (None, "presented no certificate"),
    ] {
        let config = client_config(&roots, identity.as_ref(), &[]);
        let (accepted, _) =
            handshake(&server, Port::Peer, config, "localhost".try_into().unwrap()).await;
        assert_contains(accepted.unwrap_err(), cause);
    }

    fixture.directory.renew(&["node-1"], &[], None).unwrap();
    fixture.directory.revoke_node("node-1").unwrap();
    server.reload();
    let earlier = server.current().check_peer(accepted.peer_chain(), "node-1");
    assert_contains(earlier.unwrap_err(), "is revoked");
}

#[tokio::test]
async fn plaintext_is_told_from_tls_in_both_directions() {
    let security = node(&Fixture::new(&["node-0"]), "node-0");
    let (mut dialled, accepted) = tcp_pair().await;
    dialled.write_all(b"GET").await.unwrap();
    let mut stream = accept(accepted, &security, Port::Admin).await.unwrap();
    assert!(!stream.is_tls());
    assert_eq!(stream.read_u8().await.unwrap(), b'G');

    stream.write_all(b"HTTP/1.1 400 Bad Request\r\n").await.unwrap();
    let error = connect(dialled, security.current().peer_client(), any_peer()).await.unwrap_err();
    assert!(is_not_tls(&error));
    assert_contains(describe_io(&error), "does not speak TLS");
}

#[tokio::test]
async fn a_client_certificate_is_checked_again_after_expiry_and_after_a_reload() {
    let (fixture, foreign) = (Fixture::new(&["node-0"]), Fixture::new(&["node-0"]));
    fixture.directory.add_client("app", &["read"], DAY).unwrap();
    foreign.directory.add_client("app", &["read"], DAY).unwrap();
    let server = node(&fixture, "node-0");
    let roots = Roots::from_file(&fixture.directory.ca_file()).unwrap();
    let mut callers = Vec::new();
    for identity in [client(&fixture, "app"), client(&foreign, "app")] {
        let config = client_config(&roots, Some(&identity), &[b"h2"]);
        let (accepted, _) =
            handshake(&server, Port::Client, config, "127.0.0.1".try_into().unwrap()).await;
        callers.push(Caller::new(accepted.unwrap().peer_chain()));
    }
    assert_eq!(server.authenticate(&callers[0], None).unwrap().name(), "app");
    assert_contains(server.authenticate(&callers[1], None).unwrap_err(), "trusted CA");

    let later =
        UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs()) + 2 * DAY);
    assert_contains(callers[0].by_certificate(&server.current(), later).unwrap_err(), "expired");

    // The user's name is used again, but the old certificate stays revoked.
    fixture.directory.revoke_user("app").unwrap();
    fixture.directory.add_client("app", &["admin"], DAY).unwrap();
    server.reload();
    assert_contains(server.authenticate(&callers[0], None).unwrap_err(), "is revoked");
}

#[test]
fn a_token_has_exactly_the_roles_of_its_user() {
    let fixture = Fixture::new(&["node-0"]);
    let token = fixture.directory.add_token("app", &["read:a/", "write:a/b/"]).unwrap();
    let security = node(&fixture, "node-0");
    let app = by_token(&security, &token).unwrap();
    assert!(app.may_read(b"a/1") && app.may_write(b"a/b/1"));
    assert!(!app.may_read(b"a") && !app.may_read(b"") && !app.may_write(b"a/1"));
    assert!(!app.may_monitor() && !app.is_admin());
    let admin = Token::from_file(&fixture.directory.token_file("admin")).unwrap();
    let admin = by_token(&security, &admin).unwrap();
    assert!(admin.is_admin() && admin.may_monitor() && admin.may_read(b"") && admin.may_write(b""));

    assert_eq!(by_token(&security, &Token::generate()), Err(AuthError::UnknownToken));
    let with = |header: Option<&[u8]>| security.authenticate(&Caller::default(), header);
    assert_eq!(with(None), Err(AuthError::Missing));
    assert_eq!(with(Some(b"Basic YTpi")), Err(AuthError::Malformed));
    assert_eq!(with(Some(format!("bearer  {}", token.expose()).as_bytes())), Ok(app));
    let shown = format!("{token:?} {security:?} {:?}", security.current());
    assert!(!shown.contains(token.expose()));
}

#[test]
fn a_bad_access_file_names_the_cause_and_no_secret() {
    let hash = format!("sha256:{}", "ab".repeat(32));
    let twice = format!("[users.a]\ntokens = [\"{hash}\"]\n[users.b]\ntokens = [\"{hash}\"]");
    for (text, cause) in [
        (" \n", "is empty"),
        ("[users.a]\nrole = []", "line 2: unknown field `role`"),
        ("[users.a]\ntokens = \"hunter2\"", "line 2: invalid type"),
        ("[users.a]\ntokens = [\"hunter2\"]", "token 1 is not a hash"),
        ("[users.a]\ntokens = [cot_hunter2]", "line 2"),
        ("[users.a]\nroles = [\"root\"]", "unknown role `root`"),
        ("[users.a]\nroles = [\"admin:x\"]", "unknown role"),
        ("[users.a]\nroles = [\"read:\"]", "has no prefix"),
        ("[users.a]\nroles = [\"read:a/*\"]", "not a pattern"),
        ("revoked_serials = [\"xyz\"]", "not a hexadecimal number"),
        (&twice, "also belongs to user \"a\""),
    ] {
        let error = Access::parse(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn a_bad_file_keeps_its_old_settings_and_does_not_block_the_others() {
    let fixture = Fixture::new(&["node-0"]);
    let security = node(&fixture, "node-0");
    let (changes, before) = (security.changes(), security.current());
    let (certificate, _) = fixture.directory.node_files("node-0");
    let good = fs::read(&certificate).unwrap();
    fs::write(&certificate, &good[..100]).unwrap();
    security.reload();
    security.reload();
    assert!(!changes.has_changed().unwrap());
    assert_contains(metrics_of(&security), "{part=\"tls\",result=\"failed\"} 1\n");
    assert_contains(metrics_of(&security), "reload_failing{part=\"tls\"} 1\n");

    let token = fixture.directory.add_token("app", &["read"]).unwrap();
    security.reload();
    assert!(changes.has_changed().unwrap() && by_token(&security, &token).is_ok());
    assert_eq!(security.current().certificate(), before.certificate());

    fs::write(&certificate, good).unwrap();
    security.reload();
    assert_contains(metrics_of(&security), "reload_failing{part=\"tls\"} 0\n");
}

#[test]
fn nodes_that_are_one_rotation_step_apart_understand_each_other() {
    let fixture = Fixture::new(&["node-0", "node-1"]);
    let (ahead, behind) = (node(&fixture, "node-0"), node(&fixture, "node-1"));
    let original = node(&fixture, "node-1");
    let opens = |to: &Security, from: &Security| {
        let sealed = from.current().keyring().seal(b"header", b"datagram");
        to.current().keyring().open(b"header", &sealed).is_some_and(|it| it == b"datagram")
    };
    assert_contains(fixture.directory.rotate_ca(Step::Use).unwrap_err(), "rotate-ca add");
    for step in STEPS {
        fixture.directory.rotate_gossip_key(step).unwrap();
        fixture.directory.rotate_ca(step).unwrap();
        if step == Step::Add {
            assert!(fixture.directory.rotate_gossip_key(Step::Remove).is_err());
            assert!(fixture.directory.rotate_ca(Step::Remove).is_err());
        }
        ahead.reload();
        assert!(opens(&ahead, &behind) && opens(&behind, &ahead), "{step:?}");
        accepts(&ahead, &behind, "node-1").unwrap();
        accepts(&behind, &ahead, "node-0").unwrap();
        behind.reload();
    }
    assert!(!opens(&ahead, &original));
    assert_contains(accepts(&ahead, &original, "node-1").unwrap_err(), "trusted CA");
}

#[test]
fn the_token_in_the_file_works_throughout_a_rotation() {
    let fixture = Fixture::new(&["node-0"]);
    let security = node(&fixture, "node-0");
    let in_file = || Token::from_file(&fixture.directory.token_file("admin")).unwrap();
    let old = in_file();
    for step in STEPS {
        fixture.directory.rotate_token("admin", step).unwrap();
        assert!(by_token(&security, &in_file()).is_ok(), "{step:?}");
        security.reload();
        assert_eq!(by_token(&security, &old).is_ok(), step != Step::Remove);
    }
}

#[test]
fn a_sealed_message_opens_only_unchanged() {
    let keyring = Keyring::parse(format!("# key\r\n{}\r\n", keyring::generate_key()).as_bytes());
    let keyring = keyring.unwrap();
    let sealed = keyring.seal(b"a", b"text");
    assert_eq!(sealed.len(), 4 + Keyring::OVERHEAD);
    assert!(keyring.open(b"a", &sealed).is_some() && keyring.open(b"b", &sealed).is_none());
    for at in 0..sealed.len() {
        let mut changed = sealed.clone();
        changed[at] ^= 1;
        assert!(keyring.open(b"a", &changed).or(keyring.open(b"a", &sealed[..at])).is_none());
    }
    assert_contains(Keyring::parse(b"\nc2hvcnQ=").unwrap_err(), "line 2 is not a gossip key");
}
