//! Replaces a certificate and its key, which are two files, as one unit.
//!
//! Two files cannot be renamed at once, and a key is useless with another key's certificate. Therefore both new files
//! are first written as `tls.key.next` and `tls.crt.next`. Then the key is renamed, and after it the certificate. If
//! this is interrupted before the key is renamed, the old pair remains valid. If it is interrupted later, [`read`]
//! finds the matching certificate in `tls.crt.next`, and renames it if it can write to the directory.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustls::sign::CertifiedKey;

use crate::files::{self, FileError, Paths};
use crate::pem;

/// The steps of a replacement. A power failure can occur between any two of them.
#[derive(Clone, Copy, Debug)]
enum Step {
    WriteKey,
    WriteCert,
    RenameKey,
    RenameCert,
}

const STEPS: [Step; 4] = [Step::WriteKey, Step::WriteCert, Step::RenameKey, Step::RenameCert];

/// The path of the new file until it is renamed.
fn next(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".next");
    name.into()
}

/// Replaces the certificate and the key.
pub(crate) fn write(paths: &Paths, new: &Issued) -> Result<(), FileError> {
    if paths.key == paths.cert {
        // A single file is replaced atomically.
        return files::write(&paths.key, &format!("{}{}", new.cert, new.key), 0o600);
    }
    // If an earlier replacement was interrupted after the key was renamed, it is completed first: its new certificate
    // is the only one that matches the key, and would be overwritten.
    let _ = read(paths);
    for step in STEPS {
        if let Err(why) = run_step(step, paths, new) {
            // Until the new key is renamed, the old pair is valid, and the new files are removed. After that, only the
            // new certificate matches the key, so `tls.crt.next` is kept.
            if next(&paths.key).exists() {
                for path in [&paths.key, &paths.cert] {
                    let _ = fs::remove_file(next(path));
                }
            }
            return Err(why);
        }
    }
    Ok(())
}

fn run_step(step: Step, paths: &Paths, new: &Issued) -> Result<(), FileError> {
    match step {
        Step::WriteKey => write_next(&paths.key, &new.key, true),
        Step::WriteCert => write_next(&paths.cert, &new.cert, false),
        Step::RenameKey => rename_next(&paths.key),
        Step::RenameCert => match rename_next(&paths.cert) {
            // Another process has called [`read`] and renamed the file in the meantime.
            Err(_) if files::read(&paths.cert).is_ok_and(|text| text == new.cert) => Ok(()),
            renamed => renamed,
        },
    }
}

/// Writes the new file with the owner of the old one: if root renews a certificate, the user that runs Howdah must still
/// be able to read it. A key also gets the mode of the old key, unless that permits too much.
fn write_next(path: &Path, text: &str, secret: bool) -> Result<(), FileError> {
    let new = next(path);
    let written = || -> io::Result<()> {
        let file = howdah_os::files::create_synced(&new, text.as_bytes(), 0o600)?;
        let old = fs::metadata(path).ok();
        let old = old.filter(|old| fchown(&file, Some(old.uid()), Some(old.gid())).is_ok());
        let mode = match old {
            _ if !secret => 0o644,
            Some(old) if files::is_private(old.mode()) => old.mode() & 0o777,
            _ => 0o600,
        };
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()
    };
    written().map_err(files::io("write", &new))?;
    files::sync_parent(path)
}

fn rename_next(path: &Path) -> Result<(), FileError> {
    fs::rename(next(path), path).map_err(files::io("replace", path))?;
    // Synced before the next step, so that a power failure cannot preserve only the later rename.
    files::sync_parent(path)
}

/// Reads the certificate and its key, and completes an interrupted replacement.
pub(crate) fn read(paths: &Paths) -> Result<(String, String), FileError> {
    let key = files::read_key(&paths.key)?;
    let cert = files::read(&paths.cert);
    let next_cert = next(&paths.cert);
    if !next_cert.exists() || cert.as_ref().is_ok_and(|cert| match_each_other(cert, &key)) {
        return Ok((cert?, key));
    }
    match files::read(&next_cert) {
        Ok(new) if match_each_other(&new, &key) => {
            // The certificate can also be used if the directory is not writable.
            let _ = rename_next(&paths.cert);
            Ok((new, key))
        }
        _ => Ok((cert?, key)),
    }
}

fn match_each_other(cert: &str, key: &str) -> bool {
    let (Ok(chain), Ok(key)) = (pem::certificates(cert), pem::private_key(key)) else {
        return false;
    };
    let provider = crate::crypto_provider();
    CertifiedKey::from_der(chain, key, &provider).is_ok()
}

/// A certificate and its private key in PEM format.
#[derive(Clone)]
pub struct Issued {
    pub cert: String,
    pub key: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::{CA_LIFETIME, CertificateRequest, LIFETIME};
    use crate::{CertificateAuthority, Identity, Role, TlsStore};

    struct TestFiles {
        dir: tempfile::TempDir,
        ca: CertificateAuthority,
        paths: Paths,
    }

    fn test_files() -> TestFiles {
        let dir = tempfile::tempdir().unwrap();
        let ca =
            CertificateAuthority::create(&dir.path().join("pki"), "demo", CA_LIFETIME).unwrap();
        let paths = Paths::in_dir(&dir.path().join("n1"));
        let files = TestFiles { dir, ca, paths };
        files.ca.issue_into(&files.request(), &files.paths).unwrap();
        files
    }

    impl TestFiles {
        fn request(&self) -> CertificateRequest {
            let identity = Identity::new("demo", Role::Member, "n1").unwrap();
            CertificateRequest { identity, hosts: Vec::new(), lifetime: LIFETIME }
        }

        fn issued(&self) -> Issued {
            self.ca.issue(&self.request()).unwrap()
        }

        fn count(&self) -> usize {
            fs::read_dir(self.dir.path().join("n1")).unwrap().count()
        }

        /// Loads the files as an agent does when it starts, and returns the certificate.
        fn load_cert(&self) -> String {
            TlsStore::load(self.paths.clone(), Some("demo")).unwrap();
            read(&self.paths).unwrap().0
        }
    }

    #[test]
    fn an_interrupted_replacement_leaves_a_valid_pair_and_can_be_repeated() {
        for stop in 0..=STEPS.len() {
            // The interruption may also have left a partly written new file.
            for torn in [None, Some(0), Some(40), Some(400)] {
                let files = test_files();
                let (old, new) = (files.load_cert(), files.issued());
                for step in &STEPS[..stop] {
                    run_step(*step, &files.paths, &new).unwrap();
                }
                if let (Some(length), Some(Step::WriteKey | Step::WriteCert)) =
                    (torn, STEPS.get(stop))
                {
                    let path = if stop == 0 { &files.paths.key } else { &files.paths.cert };
                    let text = if stop == 0 { &new.key } else { &new.cert };
                    fs::write(next(path), &text[..length.min(text.len() / 2)]).unwrap();
                }
                let expected = if stop < 3 { &old } else { &new.cert };
                assert_eq!(files.load_cert(), *expected, "after {stop} steps, torn at {torn:?}");
                let another = files.issued();
                write(&files.paths, &another).unwrap();
                assert_eq!(files.load_cert(), another.cert, "after {stop} steps, torn at {torn:?}");
                assert_eq!(files.count(), 3, "temporary files remain");
            }
        }
    }

    #[test]
    fn two_replacements_in_succession_can_be_interrupted() {
        for first in 0..STEPS.len() {
            for second in 0..STEPS.len() {
                let files = test_files();
                let (one, two) = (files.issued(), files.issued());
                for step in &STEPS[..first] {
                    run_step(*step, &files.paths, &one).unwrap();
                }
                let _ = read(&files.paths);
                for step in &STEPS[..second] {
                    run_step(*step, &files.paths, &two).unwrap();
                }
                files.load_cert();
            }
        }
    }

    #[test]
    fn the_first_pair_is_usable_once_its_key_is_in_place() {
        let files = test_files();
        fs::remove_file(&files.paths.key).unwrap();
        fs::remove_file(&files.paths.cert).unwrap();
        let new = files.issued();
        for step in &STEPS[..3] {
            run_step(*step, &files.paths, &new).unwrap();
        }
        assert_eq!(files.load_cert(), new.cert);
    }

    #[test]
    fn a_key_is_not_combined_with_an_unrelated_new_certificate() {
        let files = test_files();
        let (one, two) = (files.issued(), files.issued());
        fs::write(next(&files.paths.cert), &two.cert).unwrap();
        fs::write(&files.paths.key, &one.key).unwrap();
        let why = TlsStore::load(files.paths.clone(), None).unwrap_err().to_string();
        assert!(why.contains("not the key of the certificate"), "{why}");
    }

    #[test]
    fn the_new_certificate_is_used_even_if_it_cannot_be_renamed() {
        let files = test_files();
        let new = files.issued();
        for step in &STEPS[..3] {
            run_step(*step, &files.paths, &new).unwrap();
        }
        // Even root cannot replace a directory by a file.
        fs::remove_file(&files.paths.cert).unwrap();
        fs::create_dir(&files.paths.cert).unwrap();
        assert_eq!(read(&files.paths).unwrap().0, new.cert);
        assert!(next(&files.paths.cert).exists());
    }

    #[test]
    fn the_mode_of_the_key_is_kept_and_a_failure_leaves_no_files() {
        let files = test_files();
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        let set_mode = |bits| fs::set_permissions(&files.paths.key, Permissions::from_mode(bits));
        for (before, after) in [(0o640, 0o640), (0o400, 0o400), (0o644, 0o600), (0o600, 0o600)] {
            set_mode(before).unwrap();
            write(&files.paths, &files.issued()).unwrap();
            assert_eq!((mode(&files.paths.key), mode(&files.paths.cert)), (after, 0o644));
        }
        let old = files.load_cert();
        fs::create_dir(next(&files.paths.cert)).unwrap();
        assert!(write(&files.paths, &files.issued()).is_err());
        fs::remove_dir(next(&files.paths.cert)).unwrap();
        assert_eq!((files.load_cert(), files.count()), (old, 3));
    }

    #[test]
    fn a_certificate_and_key_in_one_file_can_be_replaced() {
        let files = test_files();
        let both = files.dir.path().join("both.pem");
        let paths = Paths { cert: both.clone(), key: both, ca: files.paths.ca.clone() };
        files.ca.issue_into(&files.request(), &paths).unwrap();
        TlsStore::load(paths, Some("demo")).unwrap();
    }
}
