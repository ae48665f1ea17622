//! `howdah adopt`: lets the cluster choose its data again, and keeps its settings, tokens and the key of its backups.
//!
//! It works on the files of a stopped member. The next agent founds the new Raft group, which the other members join.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;

use howdah_config::Config;
use howdah_core::options::raft::ADOPT;
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;

use super::act::{Confirm, confirm, say};
use crate::args::Global;
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure};
use crate::own_files::config_file;

#[derive(Debug, clap::Args)]
pub struct AdoptArgs {
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

pub(super) async fn run(global: &Global, args: &AdoptArgs) -> Result<u8, Failure> {
    let (config, _) =
        Config::load(&config_file(global)).map_err(|why| Failure::Usage(why.to_string()))?;
    let raft_dir = &config.raft.data_dir;
    let data_dir = &config.postgresql.data_dir;
    let lock = File::open(raft_dir.join("lock")).map_err(|why| {
        Failure::Refused(format!(
            "cannot use the replicated log in {}: {why}; run this command as root on a member",
            raft_dir.display()
        ))
    })?;
    if lock.try_lock().is_err() {
        return Err(Failure::Refused("Howdah is running; first stop it on all members".to_owned()));
    }
    if config.is_witness || !data_dir.join("PG_VERSION").is_file() {
        return Err(Failure::Refused(
            "this member has no data; run the command on the one with the data".to_owned(),
        ));
    }
    if let Some(address) = running_member(global, &config).await {
        return Err(Failure::Refused(format!(
            "Howdah is running at {address}; first stop it on all members. To use this machine apart from its cluster, see \
             docs/recovery.md"
        )));
    }
    let question = format!(
        "At its next start, cluster {} chooses its data again, and begins a new history and a new archive. Howdah must \
         be stopped on all members.{}",
        config.scope,
        match config.bootstrap.settings.standby_cluster {
            Some(_) =>
                " It then accepts no writes, because this member's file makes it a standby cluster.",
            None => "",
        }
    );
    confirm(&question, &Confirm::Type(&config.scope), args.yes)?;
    // They describe the previous data, which may have had more WAL.
    for file in config.identity_files().into_iter().chain([raft_dir.join(ADOPT)]) {
        match fs::remove_file(&file) {
            Err(why) if why.kind() != ErrorKind::NotFound => {
                return Err(Failure::io(file.display())(why));
            }
            _ => {}
        }
    }
    let request = File::create_new(raft_dir.join(ADOPT)).and_then(|file| {
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.sync_all().and_then(|()| File::open(raft_dir)?.sync_all())
    });
    request.map_err(Failure::io(raft_dir.display()))?;
    say(global.output, "Start Howdah on this member first, and then on all others.")?;
    Ok(DONE)
}

/// The address of another member that answers. One that is out of reach now refuses the adoption later.
async fn running_member(global: &Global, config: &Config) -> Option<String> {
    let endpoints = client::endpoints(global).ok()?;
    let remembered = config.members_file().map(|file| howdah_agent::remembered_addresses(&file));
    let mut addresses = config.raft.partner_addrs.clone();
    addresses.extend(remembered.unwrap_or_default());
    for address in addresses.into_iter().collect::<std::collections::BTreeSet<_>>() {
        let endpoints = Endpoints { addresses: vec![address.clone()], ..endpoints.clone() };
        if client::reach(&endpoints)
            .await
            .is_ok_and(|reached| !is_lone_witness(&reached.status, config))
        {
            return Some(address);
        }
    }
    None
}

/// Whether the answer is from a witness of this member's cluster, which has no other server. No data but this member's is
/// then at stake, and the witness joins the new group as it would after a restart.
fn is_lone_witness(status: &ClusterReport, config: &Config) -> bool {
    let is_this_machine = |server: &MemberReport| {
        server.name == config.name && server.control_address == config.raft.self_addr
    };
    status.witnesses.iter().any(|witness| witness.name == status.answered_by)
        && matches!(&status.members[..], [server] if is_this_machine(server))
}
