//! The directory of a new cluster. With `--install`, the same command can be repeated with it.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use howdah_pki::ca::{CA_LIFETIME, LIFETIME};
use howdah_pki::{CertificateAuthority, CertificateRequest, Identity, Paths, Role, files};

use super::remote::Purpose;
use super::{ADMIN, CONFIG, MemberArg, PKI, error};
use crate::args::InitArgs;
use crate::failure::Failure;

/// Exists from the creation by `--install` until all members are installed.
const UNFINISHED: &str = ".unfinished";

pub(super) struct Directory<'a> {
    pub path: &'a Path,
    pub args: &'a InitArgs,
    pub members: &'a [MemberArg],
    /// One for each member.
    pub configurations: &'a [String],
    /// Of what the arguments have determined. It stays the same if the user edits a configuration.
    pub hash: String,
}

impl Directory<'_> {
    /// Creates the directory, or continues with that of an earlier command.
    pub fn create_or_continue(&self) -> Result<Purpose, Failure> {
        if self.path.symlink_metadata().is_err() {
            return self.create().map(|()| Purpose::NewCluster);
        }
        let has_hash = |member: &MemberArg| {
            files::read(&self.path.join(&member.name).join(CONFIG))
                .is_ok_and(|text| text.contains(&self.hash))
        };
        let is_same = self.members.iter().all(has_hash);
        let scope = CertificateAuthority::load(&self.path.join(PKI)).ok().and_then(|ca| ca.scope());
        let is_unfinished =
            self.path.join(UNFINISHED).exists() && scope.as_ref() == Some(&self.args.scope);
        let name = self.path.display();
        match (self.args.install, is_unfinished, is_same) {
            (true, true, true) => Ok(Purpose::NewCluster),
            (true, true, false) => self.write_members(self.path).map(|()| Purpose::NewCluster),
            (true, false, true) => Ok(Purpose::Repetition),
            (true, false, false) => Err(Failure::Refused(format!(
                "{name} already exists, and was not created with these arguments; to change that cluster, use `howdah member`; for \
                 a new one, choose another directory with --dir"
            ))),
            (false, ..) => Err(Failure::Refused(format!(
                "{name} already exists; move it away, or choose another directory with --dir"
            ))),
        }
    }

    pub fn mark_installed(&self) -> Result<(), Failure> {
        howdah_pgdata::files::remove_durably(&self.path.join(UNFINISHED)).map(drop).map_err(error)
    }

    /// Creates the files in a temporary directory, and then renames it.
    fn create(&self) -> Result<(), Failure> {
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        let temporary = tempfile::Builder::new()
            .prefix(".howdah-init-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)
            .map_err(Failure::io(format!("cannot create a directory in {}", parent.display())))?;
        let scope = &self.args.scope;
        let at = |name: &str| temporary.path().join(name);
        let ca = CertificateAuthority::create(&at(PKI), scope, CA_LIFETIME).map_err(error)?;
        let identity = Identity::new(scope, Role::Admin, ADMIN).map_err(error)?;
        let wanted = CertificateRequest { identity, hosts: Vec::new(), lifetime: LIFETIME };
        ca.issue_into(&wanted, &Paths::in_dir(&at(ADMIN))).map_err(error)?;
        self.write_members(temporary.path())?;
        if self.args.install {
            files::write(&at(UNFINISHED), "", 0o600).map_err(error)?;
        }
        fs::rename(temporary.path(), self.path).map_err(Failure::io(self.path.display()))?;
        // The temporary directory has another name now and must not be deleted.
        let _ = temporary.keep();
        File::open(parent).and_then(|dir| dir.sync_all()).map_err(Failure::io(parent.display()))
    }

    fn write_members(&self, dir: &Path) -> Result<(), Failure> {
        for (member, text) in self.members.iter().zip(self.configurations) {
            let home = dir.join(&member.name);
            howdah_pgdata::files::remove_tree(&home).map_err(error)?;
            member.issue(
                &self.args.scope,
                &dir.join(PKI),
                &home,
                !self.args.without_ca_key && !member.is_witness,
            )?;
            let mark = format!(
                "# `howdah init --install` recognizes its arguments by this hash: {}\n",
                self.hash
            );
            files::write(
                &home.join(CONFIG),
                &text.replacen("\nscope:", &format!("\n{mark}scope:"), 1),
                0o600,
            )
            .map_err(error)?;
        }
        Ok(())
    }
}
