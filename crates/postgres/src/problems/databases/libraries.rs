//! Loads the libraries of a database's extensions. A library can exist, but be incomplete, or lack another one that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use howdah_pgdata::session::{Session, SessionError, get};
use howdah_pki::files::{Stamps, stamps};

use super::visit::Failure;

/// The path of each library, without its suffix, and one of its functions.
const LIBRARIES: &str = "SELECT replace(probin, '$libdir', (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR')), \
    min(p.oid::int8) FROM pg_proc p \
    JOIN pg_depend d ON d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e' \
    WHERE p.oid >= 16384 AND p.prolang = 13 GROUP BY probin";
/// The file of PostgreSQL's source code that loads libraries.
const LOADER: &str = "dfmgr.c";
const UNDEFINED_FUNCTION: &str = "42883";

#[derive(Debug, Default)]
pub(super) struct Libraries {
    /// In one round of visits, each library is loaded in only one of the databases that use it.
    loaded: BTreeSet<PathBuf>,
    /// The server has crashed while it loaded these files, and must not do so again.
    fatal: BTreeMap<PathBuf, Stamps>,
}

impl Libraries {
    pub fn begin_round(&mut self) {
        self.loaded.clear();
    }

    pub async fn load(&mut self, session: &Session) -> Result<(), Failure> {
        let rows =
            session.query(LIBRARIES, &[]).await.map_err(|why| Failure::Unknown(why.to_string()))?;
        for row in rows {
            let name: &str = get(&row, 0, "a library")?;
            let file = PathBuf::from(format!("{}.so", name.trim_end_matches(".so")));
            if !self.loaded.contains(&file) {
                self.load_one(session, &file, get(&row, 1, "a function")?).await?;
                self.loaded.insert(file);
            }
        }
        Ok(())
    }

    /// The validator loads the library as `CREATE EXTENSION` has done.
    async fn load_one(
        &mut self,
        session: &Session,
        file: &Path,
        function: i64,
    ) -> Result<(), Failure> {
        let shown = file.display();
        let path = file.to_owned();
        let looking = howdah_os::spawn_blocking(move || (is_truncated(&path), stamps([&path])));
        let (is_truncated, stamps) =
            looking.await.map_err(|why| Failure::Unknown(why.to_string()))?;
        if is_truncated {
            return Err(Failure::Broken(format!("the library {shown} is incomplete")));
        }
        let crash = || {
            Failure::Broken(format!(
                "PostgreSQL has crashed while it loaded {shown}; `howdah reload` tries again"
            ))
        };
        if self.fatal.get(file) == Some(&stamps) {
            return Err(crash());
        }
        match session.execute(&format!("SELECT fmgr_c_validator({function})")).await {
            // A newer library can lack a function until ALTER EXTENSION UPDATE has run.
            Err(SessionError::Statement { code, message, origin })
                if origin == LOADER && code != UNDEFINED_FUNCTION =>
            {
                Err(Failure::Broken(message))
            }
            Ok(()) | Err(SessionError::Statement { .. }) => Ok(()),
            // A shutdown ends the session with a message of the server, and a crash without one.
            Err(SessionError::Lost(why)) if why.starts_with("connection closed") => {
                self.fatal.insert(file.to_owned(), stamps);
                Err(crash())
            }
            Err(why) => Err(Failure::Unknown(why.to_string())),
        }
    }
}

/// A process that loads a truncated library ends with SIGBUS. The table of sections is the end of a 64-bit ELF file.
fn is_truncated(path: &Path) -> bool {
    let end_of_table = |file: &mut File| {
        let mut header = [0; 64];
        file.read_exact(&mut header).ok().filter(|()| header.starts_with(b"\x7fELF\x02"))?;
        let offset = u64::from_ne_bytes(*header[0x28..].first_chunk()?);
        let [entry_bytes, entries] =
            [0x3a, 0x3c].map(|at| u16::from_ne_bytes([header[at], header[at + 1]]));
        offset.checked_add(u64::from(entry_bytes) * u64::from(entries))
    };
    let Ok(mut file) = File::open(path) else { return false };
    end_of_table(&mut file).zip(file.metadata().ok()).is_some_and(|(end, meta)| end > meta.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_ends_early_is_recognized() {
        let (program, copy) = (Path::new("/bin/sh"), tempfile::NamedTempFile::new().unwrap());
        let bytes = std::fs::read(program).unwrap();
        std::fs::write(&copy, &bytes[..bytes.len() / 2]).unwrap();
        assert!(is_truncated(copy.path()));
        assert!(!is_truncated(program) && !is_truncated(Path::new("/nowhere")));
    }
}
