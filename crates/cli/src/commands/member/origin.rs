//! Where the CA and the configuration of a new member come from: the directory of `howdah init`, or else the member on
//! which the command runs.

use std::path::{Path, PathBuf};

use howdah_core::report::ClusterReport;
use howdah_pki::files::CA_KEY;

use super::FileArgs;
use crate::args::Global;
use crate::commands::init::{CONFIG, MemberArg, PKI};
use crate::failure::Failure;
use crate::own_files::{config_file, local_ca_dir};

pub(super) struct Origin {
    /// The directory that gets the new member's files.
    pub dir: PathBuf,
    /// The directory of the CA.
    pub pki: PathBuf,
    /// This machine's configuration, if its member stands in for the directory of `howdah init`.
    local_config: Option<PathBuf>,
}

impl Origin {
    pub fn find(global: &Global, args: &FileArgs, scope: &str) -> Result<Self, Failure> {
        let has_ca = |dir: &Path| dir.join(PKI).join(CA_KEY).is_file();
        let beside_keys = global.keys.as_deref().and_then(Path::parent);
        let beside_keys = beside_keys.filter(|dir| !dir.as_os_str().is_empty() && has_ca(dir));
        let dir = args.dir.as_deref().or(beside_keys).unwrap_or(Path::new(scope)).to_owned();
        if !has_ca(&dir)
            && let Some(pki) = local_ca_dir(global)
        {
            return Ok(Self { dir, pki, local_config: Some(config_file(global)) });
        }
        if dir.is_dir() {
            return Ok(Self { pki: dir.join(PKI), dir, local_config: None });
        }
        Err(Failure::Refused(format!(
            "{} is not a directory; name the one that `howdah init` has created with --dir; if it is lost, run the command \
             as root on a member that has the CA's key; if you create the member's files yourself, omit =HOST",
            dir.display()
        )))
    }

    /// The configuration to copy.
    pub fn template(
        &self,
        args: &FileArgs,
        status: &ClusterReport,
        member: &MemberArg,
    ) -> Result<PathBuf, Failure> {
        let file_of =
            |name: &str| Some(self.dir.join(name).join(CONFIG)).filter(|file| file.is_file());
        if let Some(like) = &args.like {
            return Ok(file_of(like).unwrap_or_else(|| like.into()));
        }
        let own = status.any_member(&member.name).and_then(|_| file_of(&member.name));
        let of_servers = status.members.iter().filter_map(|member| file_of(member.name.as_str()));
        let newest = of_servers
            .max_by_key(|file| file.metadata().and_then(|metadata| metadata.modified()).ok());
        own.or_else(|| self.local_config.clone()).or(newest).ok_or_else(|| {
            let dir = self.dir.display();
            Failure::Refused(format!(
                "{dir} contains no member's {CONFIG}; run the command as root on a member, which needs no such directory, or name a \
                 file with --like"
            ))
        })
    }
}
