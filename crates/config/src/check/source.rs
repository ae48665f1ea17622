//! Checks the source of a standby cluster.

use howdah_core::cluster::standby_cluster::SourceHost;
use howdah_pgdata::conf::judge;
use howdah_pgdata::create::clone::Source;
use howdah_pgdata::install;

use crate::schema::error::Finding;
use crate::sections::Config;
use crate::sections::standby_cluster::PATH;

impl Config {
    /// Connects to each host of the source, unless this member has its data already. A host that does not answer is only a
    /// warning, because the file of a cluster that has been promoted can still name it.
    pub(crate) fn check_source(&self) -> Vec<Finding> {
        let pg = &self.postgresql;
        let cluster = self.bootstrap.settings.standby_cluster.as_ref();
        let needs_data = !self.is_witness && install::data_major(&pg.data_dir).is_none();
        let (Some(cluster), Some(user), true) =
            (cluster, judge::server_user(&self.user), needs_data)
        else {
            return Vec::new();
        };
        let role = &pg.authentication.replication;
        let check = |host: &SourceHost| {
            let server = Source {
                host: host.host.clone(),
                last_address: None,
                port: host.port,
                user: role.username.clone(),
                passfile: None,
                tls: None,
                options: pg.authentication.connection_options.clone(),
            };
            let finding = |what: String, remedy: &str| {
                self.finding(&format!("{PATH}.host"), what, remedy.to_owned())
            };
            match howdah_pgdata::identify::ask_as(
                &pg.bin_dir,
                &user,
                &server,
                role.password.as_ref()?.reveal(),
            ) {
                Ok(Ok(found)) => pg.programs.find_as(found.major, &user).err().map(|why| {
                    finding(
                        format!("{host} runs PostgreSQL {}: {why}", found.major),
                        "a standby needs the same major version",
                    )
                }),
                Ok(Err(why)) => Some(finding(
                    format!("{host} refuses the connection: {why}"),
                    "check postgresql.authentication.replication, and that pg_hba.conf there admits this machine for replication",
                )),
                Err(why) => {
                    let finding = finding(
                        format!("{host} does not answer: {why}"),
                        "check the address and the firewall",
                    );
                    Some(Finding { fails_check: false, ..finding })
                }
            }
        };
        cluster.hosts.iter().filter_map(check).collect()
    }
}
