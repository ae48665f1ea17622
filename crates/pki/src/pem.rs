//! The only parser of PEM files. Its messages never contain a part of the file, which can be a private key.
//!
//! It accepts more than OpenSSL, with which PostgreSQL reads the same files. [`check_form`] finds a file on which the two
//! could disagree.

use std::sync::LazyLock;

use regex::Regex;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::text::BOM;

const BEGIN: &str = "-----BEGIN ";
/// The end of an END line and a BEGIN line, after `cat` of a file without a final line break.
const JOINED: &str = "----------BEGIN ";

/// A section in the form that all programs read alike. An encrypted key has headers.
#[expect(clippy::expect_used, reason = "the pattern is a constant")]
static STANDARD: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(
        "(?m)^-----BEGIN (CERTIFICATE|(NEW )?CERTIFICATE REQUEST|X509 CRL|[A-Z0-9. ]+ (KEY|PARAMETERS))-----\n\
         (.+: .+\n)*\n?([A-Za-z0-9+/= \t]+\n)+-----END [A-Z0-9. ]+-----$",
    ).expect("a valid pattern")
});

/// Why a file cannot be used, and what to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PemError {
    #[error(
        "the text from BEGIN to END is incomplete or damaged, or has lost its line breaks; copy the file again"
    )]
    Damaged,
    #[error("the file contains no certificate; use a file with a line BEGIN CERTIFICATE")]
    NoCertificate,
    #[error(
        "the file contains no certificate, but a private key; check whether the two files are exchanged"
    )]
    KeyInstead,
    #[error("the file contains no certificate, but a request for one; let your CA sign it")]
    RequestInstead,
    #[error("the file contains no private key; use a file with a line BEGIN PRIVATE KEY")]
    NoKey,
    #[error(
        "the file contains no private key, but a certificate; check whether the two files are exchanged"
    )]
    CertificateInstead,
    #[error("the key has a passphrase; remove it with `openssl pkey -in FILE -out NEW_FILE`")]
    Passphrase,
    #[error(
        "the section in line {0} is not in the standard form of PEM, so PostgreSQL can skip or refuse it; it needs the type CERTIFICATE or PRIVATE KEY, BEGIN and END at the beginning of their own lines, and only base64 between them"
    )]
    NotStandard(usize),
}

/// Returns all certificates of a file; there is at least one.
pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let repaired = repaired(text);
    let found = CertificateDer::pem_slice_iter(repaired.as_bytes()).collect::<Result<Vec<_>, _>>();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        // The parser also fails at an encrypted key, which it would skip.
        _ if has_key(text) && !has_certificate(text) => Err(PemError::KeyInstead),
        Ok(_) if text.contains("CERTIFICATE REQUEST-----") => Err(PemError::RequestInstead),
        Ok(_) => check_form(text).and(Err(PemError::NoCertificate)),
        // The message of the parser contains lines of the file.
        Err(_) => Err(PemError::Damaged),
    }
}

/// Returns the first private key of a file.
pub(crate) fn private_key(text: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    PrivateKeyDer::from_pem_slice(repaired(text).as_bytes()).map_err(|error| match error {
        _ if has_certificate(text) && !has_key(text) => PemError::CertificateInstead,
        _ if text.contains("ENCRYPTED") => PemError::Passphrase,
        pem::Error::NoItemsFound => check_form(text).err().unwrap_or(PemError::NoKey),
        _ => PemError::Damaged,
    })
}

pub(crate) fn has_certificate(text: &str) -> bool {
    text.contains("-----BEGIN CERTIFICATE-----")
}

pub(crate) fn has_key(text: &str) -> bool {
    text.contains("PRIVATE KEY")
}

/// Encodes a certificate.
pub(crate) fn encode(certificate: &CertificateDer<'_>) -> String {
    let with_lf = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    ::pem::encode_config(&::pem::Pem::new("CERTIFICATE", certificate.to_vec()), with_lf)
}

/// Removes what editors and `cat` leave around BEGIN and END lines.
fn repaired(text: &str) -> String {
    let separate = text.replace(BOM, "").replace(JOINED, &format!("-----\n{BEGIN}"));
    separate.split(['\n', '\r']).flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// Fails at the first section that is not in the standard form. A running PostgreSQL keeps its old certificates, so its own
/// verdict would come only with its next start.
pub(crate) fn check_form(text: &str) -> Result<(), PemError> {
    let lines: String = text.lines().flat_map(|line| [line.trim_end(), "\n"]).collect();
    // `cat` puts the mark of the second file after an END line.
    let lines = lines.trim_start_matches(BOM).replace(&format!("-----\n{BOM}"), "-----\n");
    let others =
        STANDARD.replace_all(&lines, |found: &regex::Captures<'_>| found[0].replace(BEGIN, ""));
    match others.lines().position(|line| line.contains(BEGIN) && !line.starts_with('#')) {
        Some(nth) => Err(PemError::NotStandard(nth + 1)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERT: &str = "-----BEGIN CERTIFICATE-----\nAAAA\nBBBB\n-----END CERTIFICATE-----\n";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0c2VjcmV0\n-----END PRIVATE KEY-----\n";

    #[test]
    fn no_certificate_is_skipped_without_a_message() {
        let indented: String = CERT.lines().map(|line| format!("  {line}\n")).collect();
        let commented: String = CERT.lines().map(|line| format!("# {line}\n")).collect();
        let two = CERT.repeat(2);
        for (text, count, expected) in [
            (format!("{BOM}{two}"), 2, None),
            (format!("{BOM}{CERT}{BOM}{CERT}"), 2, None),
            (two.replace('\n', "\r\n"), 2, None),
            (two.replace('\n', " \t\n"), 2, None),
            (two.replace("AAAA", "\nAAAA"), 2, None),
            (two.replace("AAAA", "  AAAA"), 2, None),
            (CERT.replace("CERTIFICATE", "NEW CERTIFICATE REQUEST") + CERT, 1, None),
            (format!("{commented}{CERT}"), 1, None),
            (format!("# CA\n{BOM}{two}"), 2, Some(2)),
            (format!("{}{CERT}", CERT.trim_end()), 2, Some(1)),
            (format!("{}{BOM}{CERT}", CERT.trim_end()), 2, Some(1)),
            (two.replace('\n', "\r"), 2, Some(1)),
            (two.replace("BBBB", "\nBBBB"), 2, Some(1)),
            (format!("{CERT}{indented}"), 1, Some(5)),
            (CERT.replace(" CERT", " TRUSTED CERT") + CERT, 1, Some(1)),
            (CERT.replace("CERTIFICATE", "PKCS7") + CERT, 1, Some(1)),
        ] {
            let found = certificates(&text).map(|all| all.len());
            assert_eq!(
                (found, check_form(&text).err()),
                (Ok(count), expected.map(PemError::NotStandard)),
                "{text:?}"
            );
        }
    }

    #[test]
    fn errors_about_a_key_name_the_cause() {
        let headers = "-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
        for (text, expected) in [
            (KEY.replace('\n', ""), PemError::Damaged),
            (KEY.replace('\n', " "), PemError::Damaged),
            (KEY.replace('\n', "\\n"), PemError::Damaged),
            (format!("\"{}\"", KEY.replace('\n', "\\n")), PemError::NotStandard(1)),
            (KEY[..40].to_owned(), PemError::Damaged),
            (KEY.replace("c2V", "(2V"), PemError::Damaged),
            (KEY.replace("PRIVATE", "ENCRYPTED PRIVATE"), PemError::Passphrase),
            (
                KEY.replace("PRIVATE", "EC PRIVATE").replacen("-----\n", headers, 1),
                PemError::Passphrase,
            ),
            (KEY.replace("-----BEGIN", " -----BEGIN"), PemError::NotStandard(1)),
            (CERT.to_owned(), PemError::CertificateInstead),
            (String::new(), PemError::NoKey),
        ] {
            assert_eq!(private_key(&text).err(), Some(expected), "{text:?}");
        }
    }

    #[test]
    fn errors_about_certificates_name_the_cause() {
        for (text, expected) in [
            (KEY.to_owned(), PemError::KeyInstead),
            (CERT.replace("CERTIFICATE", "CERTIFICATE REQUEST"), PemError::RequestInstead),
            (CERT.replace("CERTIFICATE", "PKCS7"), PemError::NotStandard(1)),
            (CERT.replace('\n', " "), PemError::Damaged),
            (String::new(), PemError::NoCertificate),
        ] {
            assert_eq!(certificates(&text).err(), Some(expected), "{text:?}");
        }
    }
}
