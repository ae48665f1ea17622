//! The only parser of PEM files. Its messages never contain a part of the file, which can be a private key.
//!
//! It accepts more than OpenSSL, with which PostgreSQL reads the same files. [`defect`] finds the differences.

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::text::BOM;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
/// The end of an END line and a BEGIN line, after `cat` of a file without a final line break.
const JOINED: &str = "----------BEGIN ";

/// Why a file cannot be used, and what to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PemError {
    #[error("an END line is missing; the file may be truncated, so copy it again")]
    Truncated,
    #[error("the file has lost its line breaks; write it as it was issued")]
    LineBreaksLost,
    #[error("the text between BEGIN and END is not valid base64; copy the file again")]
    Base64,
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
    #[error(transparent)]
    Defect(Defect),
}

/// Something for which OpenSSL rejects a file, or for which a certificate or key is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    #[error(
        "line {0} ends with CR alone, which PostgreSQL cannot read; save the file with LF or CRLF"
    )]
    CarriageReturn(usize),
    #[error("line {0} joins END and BEGIN, which PostgreSQL cannot read; insert a line break")]
    Joined(usize),
    #[error("line {0} is empty, which PostgreSQL cannot read between BEGIN and END; remove it")]
    EmptyLine(usize),
    #[error(
        "line {0} begins with a byte order mark, so PostgreSQL skips what begins there; remove the mark"
    )]
    ByteOrderMark(usize),
    #[error("line {0} is indented, so what begins there is skipped; remove the indentation")]
    Indented(usize),
    #[error(
        "the certificate in line {0} has a format that Howdah skips; convert it with `openssl x509 -in FILE`"
    )]
    OtherLabel(usize),
    #[error(
        "line {0} begins a PKCS #7 bundle, which is skipped; convert it with `openssl pkcs7 -print_certs -in FILE`"
    )]
    Bundle(usize),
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
        Ok(_) => Err(nothing_found(text, PemError::NoCertificate)),
        Err(error) => Err(translated(text, &error)),
    }
}

/// Returns the first private key of a file.
pub(crate) fn private_key(text: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    PrivateKeyDer::from_pem_slice(repaired(text).as_bytes()).map_err(|error| match error {
        _ if has_certificate(text) && !has_key(text) => PemError::CertificateInstead,
        pem::Error::NoItemsFound => nothing_found(text, PemError::NoKey),
        error => translated(text, &error),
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

fn is_encrypted(text: &str) -> bool {
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED")
}

fn has_lost_line_breaks(text: &str) -> bool {
    let is_whole_block =
        |line: &str| line.split_once(BEGIN).is_some_and(|(_, rest)| rest.contains(END));
    text.split(['\n', '\r']).any(is_whole_block)
}

/// The parser's own messages contain lines of the file.
fn translated(text: &str, error: &pem::Error) -> PemError {
    match error {
        _ if is_encrypted(text) => PemError::Passphrase,
        _ if has_lost_line_breaks(text) => PemError::LineBreaksLost,
        pem::Error::IllegalSectionStart { .. } => PemError::LineBreaksLost,
        pem::Error::MissingSectionEnd { .. } => PemError::Truncated,
        _ => PemError::Base64,
    }
}

fn nothing_found(text: &str, otherwise: PemError) -> PemError {
    if is_encrypted(text) {
        PemError::Passphrase
    } else if has_lost_line_breaks(text) {
        PemError::LineBreaksLost
    } else {
        defect(text).map_or(otherwise, PemError::Defect)
    }
}

/// Returns the first defect of a file.
pub(crate) fn defect(text: &str) -> Option<Defect> {
    let mut inside = false;
    let mut previous = "";
    for (line, number) in text.lines().map(str::trim_end).zip(1..) {
        let bare = line.trim_start_matches(BOM);
        // OpenSSL skips the mark only in the first line that it reads for each certificate.
        let skips_mark = number == 1 || previous.starts_with(END);
        let label = bare.trim_start().strip_prefix(BEGIN);
        let found = match label {
            _ if line.contains('\r') && (inside || line.contains(BEGIN)) => {
                Some(Defect::CarriageReturn(number))
            }
            _ if inside && line.replace(BOM, "").contains(JOINED) => Some(Defect::Joined(number)),
            None if inside && line.is_empty() && !previous.starts_with(BEGIN) => {
                // The headers of an encrypted key end with an empty line.
                (!previous.contains(':')).then_some(Defect::EmptyLine(number))
            }
            None => None,
            Some(_) if !bare.starts_with(BEGIN) => Some(Defect::Indented(number)),
            Some(_) if bare != line && !skips_mark => Some(Defect::ByteOrderMark(number)),
            Some("TRUSTED CERTIFICATE-----" | "X509 CERTIFICATE-----") => {
                Some(Defect::OtherLabel(number))
            }
            Some("PKCS7-----") => Some(Defect::Bundle(number)),
            Some(_) => None,
        };
        if found.is_some() {
            return found;
        }
        inside = label.is_some() || (inside && !bare.starts_with(END));
        previous = bare;
    }
    None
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
            (format!("{commented}{CERT}"), 1, None),
            (format!("# CA\n{BOM}{two}"), 2, Some(Defect::ByteOrderMark(2))),
            (format!("{}{CERT}", CERT.trim_end()), 2, Some(Defect::Joined(4))),
            (format!("{}{BOM}{CERT}", CERT.trim_end()), 2, Some(Defect::Joined(4))),
            (two.replace('\n', "\r"), 2, Some(Defect::CarriageReturn(1))),
            (two.replace("BBBB", "\nBBBB"), 2, Some(Defect::EmptyLine(3))),
            (format!("{CERT}{indented}"), 1, Some(Defect::Indented(5))),
            (CERT.replace(" CERT", " TRUSTED CERT") + CERT, 1, Some(Defect::OtherLabel(1))),
            (CERT.replace("CERTIFICATE", "PKCS7") + CERT, 1, Some(Defect::Bundle(1))),
        ] {
            let found = certificates(&text).map(|all| all.len());
            assert_eq!((found, defect(&text)), (Ok(count), expected), "{text:?}");
        }
    }

    #[test]
    fn errors_about_a_key_name_the_cause() {
        let headers = "-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
        for (text, expected) in [
            (KEY.replace('\n', ""), PemError::LineBreaksLost),
            (KEY.replace('\n', " "), PemError::LineBreaksLost),
            (KEY.replace('\n', "\\n"), PemError::LineBreaksLost),
            (format!("\"{}\"", KEY.replace('\n', "\\n")), PemError::LineBreaksLost),
            (KEY[..40].to_owned(), PemError::Truncated),
            (KEY.replace("c2V", "(2V"), PemError::Base64),
            (KEY.replace("PRIVATE", "ENCRYPTED PRIVATE"), PemError::Passphrase),
            (
                KEY.replace("PRIVATE", "EC PRIVATE").replacen("-----\n", headers, 1),
                PemError::Passphrase,
            ),
            (KEY.replace("-----BEGIN", " -----BEGIN"), PemError::Defect(Defect::Indented(1))),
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
            (CERT.replace("CERTIFICATE", "PKCS7"), PemError::Defect(Defect::Bundle(1))),
            (CERT.replace('\n', " "), PemError::LineBreaksLost),
            (String::new(), PemError::NoCertificate),
        ] {
            assert_eq!(certificates(&text).err(), Some(expected), "{text:?}");
        }
    }
}
