//! Reads and writes files with certificates and keys.
//!
//! Files are replaced atomically. Other users can never read a key file, not even while it is written.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use howdah_os::files as os;

use crate::text::{self, EncodingError};
use crate::{Container, pem};

/// The trusted CAs; in a CA's directory, the CA's certificate.
pub const CA_CERT: &str = "ca.crt";
pub const CA_KEY: &str = "ca.key";
pub const CERT: &str = "tls.crt";
pub const KEY: &str = "tls.key";

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot {doing} {}: {source}", path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("other users can access {}, which contains a secret (mode {mode:04o}); run `chmod 0600 {}`", path.display(), howdah_core::text::shell_path(path))]
    Exposed { path: PathBuf, mode: u32 },
    #[error("{} is larger than {MAX_SIZE} bytes; it does not contain certificates or keys", path.display())]
    TooLarge { path: PathBuf },
    #[error("{} is a binary file, not a PEM file; convert DER with `openssl x509 -inform der` or `openssl pkey -inform der`, and PKCS #12 with `openssl pkcs12 -nodes`", path.display())]
    Binary { path: PathBuf },
    #[error("{} is in UTF-16, which PostgreSQL cannot read; convert it with `iconv -f UTF-16 -t UTF-8`", path.display())]
    Utf16 { path: PathBuf },
    #[error("{}: {source}; save the file as UTF-8", path.display())]
    Encoding { path: PathBuf, source: EncodingError },
}

/// Maximum size of a file, in bytes.
const MAX_SIZE: u64 = 1 << 20;

pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    let path = path.to_owned();
    move |source| FileError::Io { doing, path, source }
}

pub(crate) fn read_bytes(path: &Path) -> Result<Vec<u8>, FileError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_SIZE + 1).read_to_end(&mut bytes));
    if read.map_err(io("read", path))? as u64 > MAX_SIZE {
        return Err(FileError::TooLarge { path: path.to_owned() });
    }
    Ok(bytes)
}

/// Reads a PEM file. Text outside the BEGIN and END lines has no meaning, so it can be in any code page.
///
/// # Errors
/// If the file cannot be read, is too large, or is in UTF-16 or a binary format.
pub fn read(path: &Path) -> Result<String, FileError> {
    /// DER and PKCS #12 begin with the tag of a sequence.
    const SEQUENCE: u8 = 0x30;
    let bytes = read_bytes(path)?;
    if text::is_utf16(&bytes) {
        return Err(FileError::Utf16 { path: path.to_owned() });
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let is_binary = text.contains(|c: char| c.is_control() && !c.is_whitespace());
    if bytes.first() == Some(&SEQUENCE) && is_binary && !text.contains("-----BEGIN") {
        return Err(FileError::Binary { path: path.to_owned() });
    }
    Ok(text)
}

/// Reads only the certificates in a PEM file, which can also contain a key.
///
/// # Errors
/// As for [`read`], and if the file contains no valid certificate.
pub fn read_certificates(path: &Path) -> Result<String, FileError> {
    let invalid = |why: String| io("read", path)(io::Error::other(why));
    let all = pem::certificates(&read(path)?).map_err(|why| invalid(why.to_string()))?;
    Ok(all.iter().map(|der| pem::encode(der)).collect())
}

/// Reads a PEM file with a private key. The file's group may have read permission (0640), other users none.
///
/// # Errors
/// As for [`read`], and if the mode of the file permits too much.
pub fn read_key(path: &Path) -> Result<String, FileError> {
    let text = read(path)?;
    // If the file is a certificate, the fault is not its mode.
    if pem::has_key(&text) || !pem::has_certificate(&text) {
        check_private(path)?;
    }
    Ok(text)
}

/// Reads a secret in a text file, such as a token. The mode is checked as for a key.
///
/// # Errors
/// If the file cannot be read or decoded, or if its mode permits too much.
pub fn read_secret(path: &Path) -> Result<String, FileError> {
    check_private(path)?;
    text::decode(&read_bytes(path)?)
        .map_err(|source| FileError::Encoding { path: path.to_owned(), source })
}

fn check_private(path: &Path) -> Result<(), FileError> {
    let mode = fs::metadata(path).map_err(io("read", path))?.mode() & 0o7777;
    if is_private(mode) || Container::detect().is_some() {
        Ok(())
    } else {
        Err(FileError::Exposed { path: path.to_owned(), mode })
    }
}

/// Whether only the owner can write the file, and only the owner and the group can read it.
pub fn is_private(mode: u32) -> bool {
    mode & 0o027 == 0
}

/// Creates a directory that only its owner can access. An existing directory is not changed.
///
/// # Errors
/// If the directory cannot be created.
pub fn make_dir(path: &Path) -> Result<(), FileError> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(path).map_err(io("create", path))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))
        .map_err(io("change the mode of", path))
}

/// Replaces a file atomically. The new file has the given mode from the beginning.
///
/// # Errors
/// If the file cannot be written; the old file remains. Also if the directory cannot be synced; the new
/// file is then already in place.
pub fn write(path: &Path, text: &str, mode: u32) -> Result<(), FileError> {
    write_bytes(path, text.as_bytes(), mode)
}

pub(crate) fn write_bytes(path: &Path, bytes: &[u8], mode: u32) -> Result<(), FileError> {
    os::replace_shared(path, bytes, mode).map_err(io("write", path))
}

/// Syncs the directory of a file, so that a created or renamed file survives a power failure.
pub(crate) fn sync_parent(path: &Path) -> Result<(), FileError> {
    let parent = os::parent(path);
    os::sync_dir(parent).map_err(io("sync", parent))
}

/// The inode and the time of the last change of each file, which show whether it was changed.
pub type Stamps = Vec<Option<(u64, i64, i64)>>;

pub fn stamps(paths: impl IntoIterator<Item: AsRef<Path>>) -> Stamps {
    use std::os::unix::fs::MetadataExt as _;
    let stamp = |meta: fs::Metadata| (meta.ino(), meta.ctime(), meta.ctime_nsec());
    paths.into_iter().map(|path| fs::metadata(path).ok().map(stamp)).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Paths {
    /// The trusted CAs; more than one while a CA is being replaced.
    pub ca: PathBuf,
    /// The certificate, followed by intermediate certificates.
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl Paths {
    /// The standard file names in a directory.
    pub fn in_dir(dir: &Path) -> Self {
        Self { ca: dir.join(CA_CERT), cert: dir.join(CERT), key: dir.join(KEY) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_other_users_can_access_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("a.key");
        write(&key, "secret", 0o600).unwrap();
        assert_eq!(fs::metadata(&key).unwrap().mode() & 0o777, 0o600);
        assert_eq!(read_key(&key).unwrap(), "secret");
        for (mode, accepted) in [(0o640, true), (0o400, true), (0o644, false), (0o660, false)] {
            fs::set_permissions(&key, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(read_key(&key).is_ok(), accepted, "{mode:o}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "temporary files remain");
    }
}
