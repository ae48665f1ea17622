//! TLS handshakes with valid, foreign, expired and missing certificates.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use howdah_pki::ca::{CA_LIFETIME, LIFETIME};
use howdah_pki::tls_store::{CertificateValidity, verified_identity};
use howdah_pki::{
    CertificateAuthority, CertificateRequest, Identity, Paths, Role, TlsStore, TlsStoreError,
    describe_tls_error, files,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, ConnectionCommon, RootCertStore, ServerConnection};

struct TestPki {
    dir: tempfile::TempDir,
}

impl TestPki {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    /// Loads the CA with this name, or creates it.
    fn ca(&self, name: &str) -> CertificateAuthority {
        let dir = self.dir.path().join(name);
        CertificateAuthority::load(&dir)
            .or_else(|_| CertificateAuthority::create(&dir, name, CA_LIFETIME))
            .unwrap()
    }

    /// Creates the files of `identity`. `ca` issues its certificate, and `trusted` is the CA that it trusts.
    fn paths(&self, ca: &str, trusted: &str, identity: &Identity, lifetime: Duration) -> Paths {
        let (issuer, trusted) = (self.ca(ca), self.ca(trusted));
        let hosts = vec!["127.0.0.1".to_owned()];
        let issued = issuer
            .issue(&CertificateRequest { identity: identity.clone(), hosts, lifetime })
            .unwrap();
        let dir = self
            .dir
            .path()
            .join(format!("{ca}-{}-{}-{}", identity.scope, identity.role, identity.name));
        std::fs::create_dir_all(&dir).unwrap();
        let at = |name: &str| dir.join(name);
        files::write(&at("ca.crt"), trusted.cert(), 0o644).unwrap();
        files::write(&at("tls.crt"), &issued.cert, 0o644).unwrap();
        files::write(&at("tls.key"), &issued.key, 0o600).unwrap();
        Paths { ca: at("ca.crt"), cert: at("tls.crt"), key: at("tls.key") }
    }

    fn store(&self, ca: &str, trusted: &str, scope: &str, role: Role, name: &str) -> TlsStore {
        let identity = Identity::new(scope, role, name).unwrap();
        TlsStore::load(self.paths(ca, trusted, &identity, LIFETIME), Some(scope)).unwrap()
    }
}

/// Transfers bytes from one end to the other, and returns the error of the receiving end.
fn transfer<A, B>(
    from: &mut ConnectionCommon<A>,
    to: &mut ConnectionCommon<B>,
) -> Result<(), String> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets().map_err(|why| describe_tls_error(&why))?;
    }
    Ok(())
}

/// Performs a handshake in memory, and returns the client's identity as the server sees it.
fn handshake(client: &Arc<ClientConfig>, server: &TlsStore) -> Result<Option<Identity>, String> {
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let mut client = ClientConnection::new(client.clone(), name).unwrap();
    let mut server = ServerConnection::new(server.current().server.clone()).unwrap();
    for _ in 0..10 {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
        if !client.is_handshaking() && !server.is_handshaking() {
            let presented = server.peer_certificates().and_then(|chain| chain.first().cloned());
            return Ok(presented.as_ref().and_then(verified_identity));
        }
    }
    Err("the handshake does not end".into())
}

#[test]
fn the_chain_and_the_cluster_of_a_certificate_are_checked() {
    let test = TestPki::new();
    let member = test.store("ours", "ours", "demo", Role::Member, "n1");
    let client = |ca, trusted, scope, role| test.store(ca, trusted, scope, role, "other");
    for role in Role::ALL {
        let client = client("ours", "ours", "demo", role);
        let seen = handshake(&client.current().client, &member).unwrap().unwrap();
        assert_eq!((seen.role, seen.name.as_str()), (role, "other"));
    }
    // The client or the member does not trust the other one's CA.
    for (issuer, trusted) in [("ours", "theirs"), ("theirs", "ours")] {
        let client = client(issuer, trusted, "demo", Role::Member);
        let error = handshake(&client.current().client, &member).unwrap_err();
        assert!(error.contains("UnknownIssuer"), "{error}");
    }
    for role in [Role::Member, Role::Admin] {
        let client = client("ours", "ours", "prod", role);
        let error = handshake(&client.current().client, &member).unwrap_err();
        assert!(error.contains("to member n1 of demo"), "{error}");
        // If the client does not check the member's identity, the member still checks the client's.
        let error = handshake(&without_identity_check(client.paths()), &member).unwrap_err();
        assert!(error.contains(&format!("to {role} other of prod")), "{error}");
    }
}

/// A client that verifies only the chain and the address.
fn without_identity_check(paths: &Paths) -> Arc<ClientConfig> {
    let provider = howdah_pki::crypto_provider();
    let pem = |path: &Path| std::fs::read(path).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&pem(&paths.ca)).unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(&pem(&paths.cert)).unwrap()];
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(&pem(&paths.key)).unwrap())
        .unwrap();
    client.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(client)
}

#[test]
fn a_client_without_a_certificate_is_rejected() {
    let test = TestPki::new();
    let member = test.store("ours", "ours", "demo", Role::Member, "n1");
    let provider = howdah_pki::crypto_provider();
    let mut roots = RootCertStore::empty();
    let pem = test.ca("ours").cert().to_owned();
    roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    client.alpn_protocols = vec![b"h2".to_vec()];
    let error = handshake(&Arc::new(client), &member).unwrap_err();
    assert!(error.contains("no certificates"), "{error}");
}

#[test]
fn only_a_member_can_be_a_server() {
    let test = TestPki::new();
    let client = test.store("ours", "ours", "demo", Role::Member, "n1");
    for role in [Role::Viewer, Role::Operator, Role::Admin] {
        let impostor = test.store("ours", "ours", "demo", role, "mallory");
        let error = handshake(&client.current().client, &impostor).unwrap_err();
        assert!(error.contains("extended key usage"), "{error}");
    }
}

#[test]
fn an_expired_certificate_is_rejected() {
    let test = TestPki::new();
    let identity = Identity::new("demo", Role::Member, "n2").unwrap();
    let member = test.store("ours", "ours", "demo", Role::Member, "n1");
    let paths = test.paths("ours", "ours", &identity, Duration::from_secs(2));
    let short = TlsStore::load(paths.clone(), Some("demo")).unwrap();
    handshake(&short.current().client, &member).unwrap();
    let until = std::time::Instant::now() + Duration::from_secs(10);
    let error = loop {
        match handshake(&short.current().client, &member) {
            Err(error) => break error,
            Ok(_) => assert!(std::time::Instant::now() < until, "the certificate does not expire"),
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    assert!(error.contains("certificate expired"), "{error}");
    assert!(matches!(TlsStore::load(paths, None), Err(TlsStoreError::Expired { .. })));
}

#[test]
fn a_reload_accepts_only_matching_files_with_the_same_identity() {
    let test = TestPki::new();
    let identity = Identity::new("demo", Role::Member, "n1").unwrap();
    let paths = test.paths("ours", "ours", &identity, LIFETIME);
    let store = TlsStore::load(paths.clone(), Some("demo")).unwrap();
    let before = store.current();
    assert!(!store.reload().unwrap());
    // A certificate that does not belong to the key.
    let good = std::fs::read_to_string(&paths.cert).unwrap();
    let other_member = Identity::new("demo", Role::Member, "n9").unwrap();
    let other = test.paths("ours", "ours", &other_member, LIFETIME);
    std::fs::copy(&other.cert, &paths.cert).unwrap();
    let why = store.reload().unwrap_err().to_string();
    assert!(why.contains("not the key"), "{why}");
    // A matching pair, but of another member.
    let key = std::fs::read_to_string(&paths.key).unwrap();
    std::fs::copy(&other.key, &paths.key).unwrap();
    assert!(matches!(store.reload(), Err(TlsStoreError::WrongIdentity { .. })));
    files::write(&paths.key, &key, 0o600).unwrap();
    files::write(&paths.cert, &good, 0o644).unwrap();
    assert!(!store.reload().unwrap());
    assert!(Arc::ptr_eq(&before, &store.current()));
    // A new CA is added to the old one, and then issues a new certificate.
    let both = format!("{}{}", test.ca("ours").cert(), test.ca("next").cert());
    files::write(&paths.ca, &both, 0o644).unwrap();
    assert!(store.reload().unwrap());
    let by_next = test.store("next", "next", "demo", Role::Operator, "ops");
    assert!(handshake(&by_next.current().client, &store).unwrap_err().contains("UnknownIssuer"));
    let new = test.paths("next", "ours", &identity, LIFETIME);
    std::fs::copy(&new.cert, &paths.cert).unwrap();
    std::fs::copy(&new.key, &paths.key).unwrap();
    assert!(store.reload().unwrap());
    let seen = handshake(&by_next.current().client, &store).unwrap().unwrap();
    assert_eq!(seen.role, Role::Operator);
}

fn validity(of: &Paths, store: &TlsStore) -> CertificateValidity {
    let chain = std::fs::read(&of.cert).unwrap();
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&chain).map(Result::unwrap).collect();
    CertificateValidity::new(store.clone(), store.current(), &chain)
}

#[test]
fn a_presented_certificate_is_valid_until_its_ca_is_removed() {
    let test = TestPki::new();
    let identity = Identity::new("demo", Role::Member, "n1").unwrap();
    let paths = test.paths("ours", "ours", &identity, LIFETIME);
    let store = TlsStore::load(paths.clone(), Some("demo")).unwrap();
    let ops = Identity::new("demo", Role::Operator, "ops").unwrap();
    let mut presented = validity(&test.paths("ours", "ours", &ops, LIFETIME), &store);
    assert!(presented.is_valid());
    // Adding another CA changes nothing.
    let (ours, next) = (test.ca("ours").cert().to_owned(), test.ca("next").cert().to_owned());
    files::write(&paths.ca, &format!("{ours}{next}"), 0o644).unwrap();
    assert!(store.reload().unwrap());
    assert!(presented.is_valid());
    files::write(&paths.ca, &next, 0o644).unwrap();
    assert!(store.reload().is_err(), "the member's own certificate still needs the old CA");
    assert!(presented.is_valid());
    let renewed = test.paths("next", "next", &identity, LIFETIME);
    std::fs::copy(&renewed.cert, &paths.cert).unwrap();
    std::fs::copy(&renewed.key, &paths.key).unwrap();
    assert!(store.reload().unwrap());
    assert!(!presented.is_valid());
    files::write(&paths.ca, &format!("{ours}{next}"), 0o644).unwrap();
    assert!(store.reload().unwrap());
    assert!(presented.is_valid());
}

#[test]
fn a_presented_certificate_is_valid_until_it_expires() {
    let test = TestPki::new();
    let store = test.store("ours", "ours", "demo", Role::Member, "n1");
    let ops = Identity::new("demo", Role::Operator, "ops").unwrap();
    let paths = test.paths("ours", "ours", &ops, Duration::from_secs(2));
    let mut presented = validity(&paths, &store);
    assert!(presented.is_valid());
    let until = std::time::Instant::now() + Duration::from_secs(10);
    while presented.is_valid() {
        assert!(std::time::Instant::now() < until, "the certificate does not expire");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn errors_describe_the_invalid_file() {
    let test = TestPki::new();
    let identity = Identity::new("demo", Role::Member, "n1").unwrap();
    let valid = test.paths("ours", "ours", &identity, LIFETIME);
    let at = |name: &str| test.dir.path().join(name);
    let file = |name: &str, text: &str| -> PathBuf {
        files::write(&at(name), text, 0o600).unwrap();
        at(name)
    };
    let error =
        |paths: &Paths| TlsStore::load(paths.clone(), Some("demo")).unwrap_err().to_string();
    let cases = [
        (Paths { ca: at("gone"), ..valid.clone() }, "gone"),
        (Paths { ca: file("empty", ""), ..valid.clone() }, "contains no certificate"),
        (Paths { ca: file("half", "-----BEGIN CERTIFICATE-----\nMII"), ..valid.clone() }, "half"),
        (Paths { ca: valid.cert.clone(), ..valid.clone() }, "is not a CA certificate"),
        (Paths { cert: file("text", "hello"), ..valid.clone() }, "contains no certificate"),
        (Paths { key: file("nokey", "hello"), ..valid.clone() }, "contains no private key"),
        (Paths { cert: at("ours/ca.crt"), ..valid.clone() }, "certificate of a CA"),
    ];
    for (paths, why) in cases {
        assert!(error(&paths).contains(why), "{}", error(&paths));
    }
    let scope = TlsStore::load(valid, Some("prod")).unwrap_err().to_string();
    assert!(scope.contains("belongs to member n1 of demo, not to cluster `prod`"), "{scope}");
}
