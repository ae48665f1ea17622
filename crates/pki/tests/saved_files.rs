//! Certificates and keys as editors, shells and other CAs write them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::Path;

use howdah_pki::ca::{CA_KEY, CA_LIFETIME, LIFETIME};
use howdah_pki::certificate_info::in_file;
use howdah_pki::tls_store::check;
use howdah_pki::{
    CertificateAuthority, CertificateRequest, Identity, Paths, Role, TlsStore, files,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

const BOM: &[u8] = b"\xef\xbb\xbf";

struct Member {
    dir: tempfile::TempDir,
    ca: CertificateAuthority,
    paths: Paths,
}

fn request() -> CertificateRequest {
    let identity = Identity::new("demo", Role::Member, "n1").unwrap();
    CertificateRequest { identity, hosts: Vec::new(), lifetime: LIFETIME }
}

fn member() -> Member {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::create(&dir.path().join("pki"), "demo", CA_LIFETIME).unwrap();
    let paths = Paths::in_dir(&dir.path().join("n1"));
    ca.issue_into(&request(), &paths).unwrap();
    Member { dir, ca, paths }
}

fn load(paths: &Paths) -> Result<TlsStore, String> {
    TlsStore::load(paths.clone(), Some("demo")).map_err(|why| why.to_string())
}

fn prepend(path: &Path, bytes: &[u8]) {
    fs::write(path, [bytes, &fs::read(path).unwrap()].concat()).unwrap();
}

#[test]
fn byte_order_marks_and_comments_in_code_pages_are_accepted() {
    for start in [BOM, b"# B\xe4ckerei\r\n"] {
        let (Member { dir, paths, .. }, other) = (member(), member());
        let ca_key = dir.path().join("pki").join(CA_KEY);
        let both = fs::read_to_string(&paths.ca).unwrap() + other.ca.cert();
        fs::write(&paths.ca, both).unwrap();
        for path in [&paths.ca, &paths.cert, &paths.key, &ca_key] {
            prepend(path, start);
            check::pem_format(path).unwrap();
        }
        assert_eq!(in_file(&paths.ca).unwrap().len(), 2);
        check::own_chain(&load(&paths).unwrap()).unwrap();
        // A renewal finds its CA in the file, and does not change the file.
        let before = fs::read(&paths.ca).unwrap();
        let ca = CertificateAuthority::load_from(&paths.ca, &ca_key).unwrap();
        ca.issue_into(&request(), &paths).unwrap();
        assert_eq!(fs::read(&paths.ca).unwrap(), before);
        // Another CA is appended to the bytes that are there.
        member().ca.issue_into(&request(), &paths).unwrap();
        assert!(fs::read(&paths.ca).unwrap().starts_with(&before));
        assert_eq!(in_file(&paths.ca).unwrap().len(), 3);
    }
}

#[test]
fn unusable_files_are_rejected_with_the_cause() {
    let Member { dir: _dir, ca, paths } = member();
    let (cert, key) = (fs::read(&paths.cert).unwrap(), fs::read(&paths.key).unwrap());
    let der = CertificateDer::from_pem_slice(&cert).unwrap().to_vec();
    let utf16 =
        format!("\u{feff}{}", ca.cert()).encode_utf16().flat_map(u16::to_le_bytes).collect();
    // PKCS #8 with the algorithm 1.3.101.113, which is Ed448.
    let ed448 = format!(
        "-----BEGIN PRIVATE KEY-----\nMEcCAQAwBQYDK2VxBDsEOQ{}==\n-----END PRIVATE KEY-----\n",
        "A".repeat(76)
    );
    let cases: [(&Path, Vec<u8>, &str); 8] = [
        (&paths.cert, der, "openssl x509 -inform der"),
        (&paths.ca, utf16, "UTF-16"),
        (&paths.cert, key, "but a private key"),
        (&paths.key, cert.clone(), "but a certificate"),
        (&paths.cert, [ca.cert().as_bytes(), &cert].concat(), "must be the first"),
        (&paths.cert, ca.cert().into(), "certificate of a CA"),
        (&paths.key, ed448.into(), "type or size of the key is not supported"),
        (&paths.key, ca.issue(&request()).unwrap().key.into(), "not the key of the certificate"),
    ];
    for (path, bytes, expected) in cases {
        let original = fs::read(path).unwrap();
        fs::write(path, bytes).unwrap();
        let why = load(&paths).unwrap_err();
        assert!(why.starts_with(path.to_str().unwrap()) && why.contains(expected), "{why}");
        fs::write(path, original).unwrap();
    }
    // The certificate is readable by all users, but its mode is not the fault.
    let exchanged = Paths { cert: paths.key.clone(), key: paths.cert.clone(), ..paths };
    let why = load(&exchanged).unwrap_err();
    assert!(why.contains("exchanged"), "{why}");
}

#[test]
fn a_file_of_cas_that_cannot_be_read_is_not_overwritten() {
    let Member { dir: _dir, ca, paths } = member();
    let der = CertificateDer::from_pem_slice(ca.cert().as_bytes()).unwrap();
    fs::write(&paths.ca, &der).unwrap();
    assert!(ca.issue_into(&request(), &paths).is_err());
    assert_eq!(fs::read(&paths.ca).unwrap(), der.to_vec());
}

#[test]
fn own_certificate_is_verified_as_the_other_members_do() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params, KeyPair::generate().unwrap())
    };
    let ((root, root_key), (middle, middle_key)) = (authority("root"), authority("middle"));
    let root_pem = root.self_signed(&root_key).unwrap().pem();
    let middle_pem = middle.signed_by(&middle_key, &Issuer::new(root, root_key)).unwrap().pem();
    let issuer = Issuer::new(middle, middle_key);
    let Member { dir: _dir, ca: foreign, paths } = member();
    for (trusted, appended, usages, expected) in [
        (root_pem.as_str(), middle_pem.as_str(), vec![ClientAuth, ServerAuth], None),
        (&root_pem, "", vec![ClientAuth, ServerAuth], Some("does not lead to a CA")),
        (foreign.cert(), &middle_pem, vec![ClientAuth, ServerAuth], Some("does not lead to a CA")),
        (&root_pem, &middle_pem, vec![ServerAuth], Some("extended key usage")),
        (&root_pem, &middle_pem, vec![ClientAuth], Some("extended key usage")),
    ] {
        let (mut own, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        own.subject_alt_names = vec![SanType::URI(request().identity.uri().try_into().unwrap())];
        own.extended_key_usages = usages;
        let chain = own.signed_by(&key, &issuer).unwrap().pem() + appended;
        files::write(&paths.ca, trusted, 0o644).unwrap();
        files::write(&paths.cert, &chain, 0o644).unwrap();
        files::write(&paths.key, &key.serialize_pem(), 0o600).unwrap();
        let why = check::own_chain(&load(&paths).unwrap()).err().map(|why| why.to_string());
        match (&why, expected) {
            (None, None) => {}
            (Some(why), Some(expected)) if why.contains(expected) => {}
            _ => panic!("{why:?} instead of {expected:?}"),
        }
    }
}
