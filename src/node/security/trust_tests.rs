//! Expiry, revocation and PEM files, with CAs of the operator's own.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use coterie_client::security::{
    Error, Identity, Mode, NamedServer, Roots, algorithms, certificates, describe, files,
    verify_signature, x509,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SerialNumber,
    SigningKey as _,
};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, UnixTime, alg_id};

use super::testing::Fixture;
use super::tests::{assert_contains, metrics_of};
use super::*;

const DAY: u64 = 86_400;
const USERS: &str = "[users.app]\nroles = ['admin']\ncommon_names = ['app']\n";

/// A certificate and its key.
struct Issued {
    params: CertificateParams,
    key: KeyPair,
    pem: String,
}

/// The files of `node-0`, whose user `app` is the only admin.
struct Site(Fixture);

impl Issued {
    /// It expires in `days`. Every one has the serial number 1000, and a name with a dot is a node's.
    fn new(name: &str, days: i64, is_ca: bool, by: Option<&Self>, key: KeyPair) -> Self {
        let hosts = Vec::from_iter(name.contains('.').then(|| name.to_owned()));
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from(0x1000));
        params.not_after =
            (SystemTime::UNIX_EPOCH + Duration::from_secs(day(days).as_secs())).into();
        if is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        let signed = match by {
            Some(by) => params.signed_by(&key, &Issuer::from_params(&by.params, &by.key)),
            None => params.self_signed(&key),
        };
        Self { pem: signed.unwrap().pem(), params, key }
    }

    fn ca(name: &str, days: i64, by: Option<&Self>) -> Self {
        Self::new(
            name,
            days,
            true,
            by,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
    }

    fn issue(&self, name: &str) -> Self {
        Self::new(
            name,
            100,
            false,
            Some(self),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
    }
}

impl Site {
    /// `chain` starts with the node's certificate.
    fn new(bundle: &[&Issued], chain: &[&Issued]) -> Self {
        let site = Self(Fixture::new(&[]));
        site.write("ca.crt", &pem(bundle));
        site.write("node-0.crt", &pem(chain));
        site.write("node-0.key", &chain[0].key.serialize_pem());
        site.write("access.toml", USERS);
        site
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.directory.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    fn start(&self) -> Security {
        self.0.load("node-0", Mode::Enforced)
    }

    fn plan(&self, target: Target<'_>) -> Result<Revocation<'_>, Error> {
        Revocation::plan(&self.0.directory, target)
    }
}

fn day(days: i64) -> UnixTime {
    let seconds = UnixTime::now().as_secs().saturating_add_signed(days * DAY.cast_signed());
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

fn pem(all: &[&Issued]) -> String {
    all.iter().map(|it| it.pem.as_str()).collect()
}

fn chain(all: &[&Issued]) -> Vec<CertificateDer<'static>> {
    certificates(pem(all).as_bytes()).unwrap()
}

fn admits(node: &Security, client: &Issued) -> Result<(), AuthError> {
    node.authenticate(&Caller::new(&chain(&[client])), None).map(drop)
}

/// Each certificate of the node's concerns, and in how many days it expires.
fn watched(node: &Security) -> Vec<String> {
    let left = |end: i64| (end.cast_unsigned() + DAY / 2 - day(0).as_secs()) / DAY;
    node.posture()
        .certificates
        .iter()
        .map(|it| format!("{} {}", it.name, left(it.expires_seconds)))
        .collect()
}

#[test]
fn a_ca_that_expires_while_a_node_runs_is_refused_as_after_a_restart() {
    let (own, short, gone) =
        (Issued::ca("own", 200, None), Issued::ca("short", 2, None), Issued::ca("gone", -1, None));
    let node = Site::new(&[&gone, &own, &short], &[&own.issue("node-0.node.coterie")]).start();
    assert_contains(admits(&node, &gone.issue("app")).unwrap_err(), "its CA \"gone\" expired at");

    let (snapshot, cause) = (node.current(), "its CA \"short\" expired at");
    let connection = Caller::new(&chain(&[&short.issue("app")]));
    connection.by_certificate(&snapshot, day(1)).unwrap();
    assert_contains(connection.by_certificate(&snapshot, day(3)).unwrap_err(), cause);

    let peer = chain(&[&short.issue("node-1.node.coterie")]);
    snapshot.trust.peer(&peer, "node-1", day(1)).unwrap();
    assert_contains(snapshot.trust.peer(&peer, "node-1", day(3)).unwrap_err(), cause);

    let (client, name) =
        (NamedServer(snapshot.material.roots.clone()), "node-1.node.coterie".try_into().unwrap());
    client.verify_server_cert(&peer[0], &[], &name, &[], day(1)).unwrap();
    let error = client.verify_server_cert(&peer[0], &[], &name, &[], day(3)).unwrap_err();
    assert_contains(describe(&error), cause);
}

#[test]
fn only_the_chain_in_use_counts_for_expiry() {
    let (old, other) = (Issued::ca("root", 2, None), Issued::ca("other", 5, None));
    let renewed =
        Issued::new("root", 200, true, None, KeyPair::from_pem(&old.key.serialize_pem()).unwrap());
    let (middle, stray) = (Issued::ca("middle", 50, Some(&old)), Issued::ca("stray", 1, None));
    let own = [&middle.issue("node-0.node.coterie"), &stray, &middle];
    let node = Site::new(&[&old, &other, &renewed], &own).start();
    let mut expected = vec![
        "the node certificate 100",
        "the CA certificate \"middle\" 50",
        "the CA certificate \"root\" 200",
    ];
    assert_eq!(watched(&node), expected);
    let end = node.posture().certificates[1].expires_seconds;
    assert_contains(metrics_of(&node), &format!("{{certificate=\"ca\"}} {end}\n"));

    admits(&node, &other.issue("app")).unwrap();
    expected.push("the CA certificate \"other\" 5");
    assert_eq!(watched(&node), expected);

    let snapshot = node.current();
    snapshot.trust.peer(&chain(&own), "node-0", day(10)).unwrap();
    let error = snapshot.trust.peer(&chain(&own), "node-0", day(60)).unwrap_err();
    assert_contains(error, "its CA \"middle\" expired at");
}

#[test]
fn a_rejected_file_is_a_concern_until_it_is_fixed() {
    let ca = Issued::ca("ca", 200, None);
    let site = Site::new(&[&ca], &[&ca.issue("node-0.node.coterie")]);
    let (node, secret) = (site.start(), "9f86d081884c7d65".repeat(4));
    site.write("access.toml", &format!("{secret} = 1"));
    node.reload();
    assert_contains(
        node.posture().rejected.unwrap(),
        "access.toml: line 1: unknown field `<redacted>`",
    );
    site.write("access.toml", USERS);
    node.reload();
    assert_eq!(node.posture().rejected, None);
}

#[test]
fn revoking_a_serial_number_spares_the_same_number_of_another_ca() {
    let (nodes, clients) = (Issued::ca("nodes", 200, None), Issued::ca("clients", 200, None));
    let (own, leaked) = (nodes.issue("node-0.node.coterie"), clients.issue("app"));
    let site = Site::new(&[&nodes, &clients], &[&own]);
    let by_serial = |issuer| Target::Serial { serial: "serial=1000", issuer };
    assert_contains(site.plan(by_serial(None)).err().unwrap(), "may be from any of the CAs");

    let (ca, file) =
        (site.write("ca.pem", &clients.pem), site.write("app.pem", &pem(&[&clients, &leaked])));
    assert_contains(site.plan(Target::File(&ca)).err().unwrap(), "is a CA");
    for target in [by_serial(Some(&ca)), Target::File(&file)] {
        site.write("access.toml", USERS);
        site.plan(target).unwrap().apply().unwrap();
        let node = site.start();
        assert_contains(admits(&node, &leaked).unwrap_err(), "is revoked");
        admits(&node, &nodes.issue("app")).unwrap();
    }

    let by_hand = "[[revoked_certificates]]\nissuer = 'issuer=CN = clients'\nserial = '10:00'";
    site.write("access.toml", &format!("{USERS}{by_hand}"));
    let node = site.start();
    assert_contains(admits(&node, &leaked).unwrap_err(), "is revoked");
    site.write("access.toml", &format!("revoked_serials = ['1000']\n{USERS}"));
    node.reload();
    assert_contains(admits(&node, &nodes.issue("app")).unwrap_err(), "is revoked");
}

#[test]
fn with_one_ca_a_revocation_stays_readable_for_older_builds() {
    let ca = Issued::ca("ca", 200, None);
    let (site, leaked) = (Site::new(&[&ca], &[&ca.issue("node-0.node.coterie")]), ca.issue("app"));
    site.plan(Target::File(&site.write("app.pem", &leaked.pem))).unwrap().apply().unwrap();
    let access = fs::read_to_string(site.0.directory.path().join("access.toml")).unwrap();
    assert!(access.contains("1000") && !access.contains("revoked_certificates"), "{access}");
}

#[test]
fn an_issuer_matches_with_the_escapes_that_openssl_prints() {
    use coterie_client::security::Issuer;
    assert!(Issuer::new(r"issuer=O = M\C3\BCller, CN = ca") == Issuer::new("O=Müller, CN=ca"));
}

#[test]
fn the_attributes_that_openssl_prints_before_a_certificate_are_skipped() {
    let subject = "subject=/C=US/ST=California/L=Sunnyvale/O=Example/OU=Platform/CN=node0";
    let text = format!("{subject}\n{}", Issued::ca("ca", 200, None).pem);
    assert_eq!(certificates(text.as_bytes()).unwrap().len(), 1);
}

#[test]
fn revoking_warns_of_a_certificate_in_use_and_of_the_last_admin() {
    let site = Site(Fixture::new(&["node-0"]));
    let (directory, year) = (&site.0.directory, Duration::from_secs(365 * DAY));
    let warnings = |target| site.plan(target).unwrap().warnings.join("\n");
    assert_contains(warnings(Target::User("admin")), "the last admin");
    assert_contains(warnings(Target::Node("node-0")), "node-0.crt is in use");

    directory.add_client("ops", &["admin"], year).unwrap();
    assert_eq!(warnings(Target::User("admin")) + &warnings(Target::User("ops")), "");
    directory.revoke_user("admin").unwrap();
    assert_contains(warnings(Target::Client("ops")), "clients/ops.crt is in use");
    assert_contains(warnings(Target::Client("ops")), "the last admin");

    let old = directory.path().join("old.pem");
    fs::copy(directory.node_files("node-0").0, &old).unwrap();
    directory.renew(&[], &[], None).unwrap();
    assert_eq!(warnings(Target::File(&old)), "");
}

#[test]
fn the_steps_for_a_leaked_client_key_restore_the_user_but_not_the_key() {
    let site = Site(Fixture::new(&["node-0"]));
    let (directory, year) = (&site.0.directory, Duration::from_secs(365 * DAY));
    let current =
        || Caller::new(&files::parse(&directory.client_files("app").0, certificates).unwrap());
    directory.add_client("app", &["read"], year).unwrap();
    let leaked = current();
    site.plan(Target::Client("app")).unwrap().apply().unwrap();
    directory.renew(&[], &["app"], None).unwrap();
    assert_contains(site.start().authenticate(&leaked, None).unwrap_err(), "is revoked");
    assert!(site.start().authenticate(&current(), None).unwrap().may_read(b""));
    // With a single CA, the serial number suffices.
    let access = fs::read_to_string(directory.path().join("access.toml")).unwrap();
    assert!(access.contains("revoked_serials") && !access.contains("revoked_certificates"));

    // An older build renewed the certificate of a user that it had removed.
    site.write("access.toml", "[users]");
    assert_contains(directory.renew(&[], &["app"], None).unwrap_err(), "add-client app");
    directory.add_client("app", &["read"], year).unwrap();
    site.start().authenticate(&current(), None).unwrap();
}

#[test]
fn the_first_token_creates_the_access_file() {
    let ca = Issued::ca("ca", 200, None);
    let site = Site::new(&[&ca], &[&ca.issue("node-0.node.coterie")]);
    let directory = &site.0.directory;
    fs::remove_file(directory.path().join("access.toml")).unwrap();
    assert_contains(directory.inventory().unwrap_err(), "add-token admin");
    let header = format!("Bearer {}", directory.add_token("root", &["admin"]).unwrap().expose());
    assert!(
        site.start().authenticate(&Caller::default(), Some(header.as_bytes())).unwrap().is_admin()
    );
}

#[test]
fn a_pem_file_is_read_whole_or_rejected() {
    let (a, b) = (Issued::ca("a", 9, None), Issued::ca("b", 9, None));
    let count = |second: &str| {
        Roots::from_pem(format!("{}{second}", a.pem).as_bytes()).map(|it| it.cas.len())
    };
    for second in [
        format!("\u{feff}{}", b.pem),
        format!("  {}", b.pem.replace('\n', "\n  ")),
        format!("subject=CN = b\n-----\n# {}\n{}", a.pem.replace('\n', "\n# "), b.pem),
    ] {
        assert_eq!(count(&second), Ok(2), "{second}");
    }
    assert_eq!(certificates([a.pem.trim_end(), &b.pem].concat().as_bytes()).unwrap().len(), 2);
    for second in [
        b.pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE"),
        b.pem.replace("CERTIFICATE", "X509 CRL"),
        b.pem.replace("-----BEGIN", "----BEGIN"),
        b.pem.replacen("MII", "AAA", 1),
        b.pem.split_once('\n').unwrap().1.to_owned(),
        format!("{}\n{}", &b.pem[..100], b.pem),
    ] {
        assert!(count(&second).is_err(), "{second}");
    }
    for length in 1..b.pem.trim_end().len() {
        assert!(count(&b.pem[..length]).is_err(), "{length}");
    }
    let keys = a.key.serialize_pem() + &b.key.serialize_pem();
    assert_contains(Identity::from_pem(a.pem.as_bytes(), keys.as_bytes()).unwrap_err(), "several");
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let length = match u16::try_from(contents.len()).unwrap().to_be_bytes() {
        [0, low @ 0..128] => vec![low],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag][..], &length, &contents].concat()
}

#[test]
fn a_version_1_certificate_gets_the_checks_of_webpki() {
    let ca = Issued::ca("ca", 200, None);
    let node = Site::new(&[&ca], &[&ca.issue("node-0.node.coterie")]).start();
    let model = chain(&[&ca.issue("app")]);
    let model = x509(&model[0]).unwrap();
    let dates = der(0x30, &[&der(0x17, &[b"200101000000Z"]), &der(0x18, &[b"21200101000000Z"])]);
    // The signature is always ECDSA with SHA-256, whatever the certificate declares.
    let admit = |inner: &[u8], outer: &[u8], extensions: &[u8]| {
        let (issuer, subject, key) =
            (model.issuer().as_raw(), model.subject().as_raw(), model.public_key().raw);
        let signed = der(
            0x30,
            &[&[2, 1, 7], &der(0x30, &[inner]), issuer, &dates, subject, key, extensions],
        );
        let signature = der(3, &[&[0], &ca.key.sign(&signed).unwrap()]);
        let certificate = der(0x30, &[&signed, &der(0x30, &[outer]), &signature]);
        node.authenticate(&Caller::new(&[certificate.into()]), None)
    };
    let (right, other, rsa) =
        (alg_id::ECDSA_SHA256, alg_id::ECDSA_SHA384, alg_id::RSA_PKCS1_SHA256);
    admit(&right, &right, &[]).unwrap();
    assert_contains(admit(&other, &other, &[]).unwrap_err(), "not signed by a trusted CA");
    assert_contains(admit(&rsa, &rsa, &[]).unwrap_err(), "not signed by a trusted CA");
    assert_contains(admit(&other, &right, &[]).unwrap_err(), "two different signature algorithms");
    let constraints = der(0x30, &[&[6, 3, 0x55, 0x1d, 0x13], &der(4, &[&[0x30, 0]])]);
    assert_contains(
        admit(&right, &right, &der(0xa3, &[&der(0x30, &[&constraints])])).unwrap_err(),
        "has extensions",
    );

    let (signature, point) =
        (ca.key.sign(b"text").unwrap(), der(3, &[&[0], ca.key.public_key_raw()]));
    for (curve, is_right) in [(alg_id::ECDSA_P256, true), (alg_id::ECDSA_P384, false)] {
        let key = der(0x30, &[&der(0x30, &[&curve]), &point]);
        let verified = verify_signature(&key, algorithms().all, b"text", &signature);
        assert_eq!(verified.is_ok(), is_right);
    }
}
