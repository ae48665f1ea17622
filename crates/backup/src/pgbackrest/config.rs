//! Renders pgBackRest's configuration file.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use howdah_config::Secret;
use howdah_config::sections::backup::{BackupConfig, S3Key, Store};
use howdah_core::safety_rules::safety_rules;
use howdah_pgdata::data::SideFile;
use howdah_pki::Paths;

use super::config_file;
use super::info::COMPARES_CONTENTS;
use crate::{BackupError, BackupOrder, Remote, Result, store_dir};

type Options = Vec<(String, String)>;

/// What pgBackRest must know about this member.
#[derive(Clone, Debug)]
pub struct Local {
    pub name: String,
    pub backup: BackupConfig,
    pub data_dir: PathBuf,
    pub postgres_port: u16,
    pub superuser: String,
    /// The version of PostgreSQL.
    pub major: u32,
    /// The environment names a token with which a role in AWS can be assumed.
    pub has_web_identity: bool,
    pub listen: IpAddr,
    pub tls: Option<Paths>,
    pub key: Option<Secret>,
    /// The member that has the directory, if it is another one.
    pub host: Option<Remote>,
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

fn prefixed<const N: usize>(prefix: &str, options: [(&str, String); N]) -> Options {
    options.into_iter().map(|(name, value)| (format!("{prefix}-{name}"), value)).collect()
}

fn server_options(prefix: &str, data_dir: &Path, port: u16, superuser: &str) -> Options {
    let socket = text(&SideFile::Sockets.path(data_dir));
    prefixed(
        prefix,
        [
            ("path", text(data_dir)),
            ("port", port.to_string()),
            ("socket-path", socket),
            ("user", superuser.to_owned()),
        ],
    )
}

impl Local {
    pub(super) fn render(&self, stanza: &str) -> Result<String> {
        let own = &self.backup.options;
        let mut global = [self.general_options(), self.store_options()].concat();
        // `exclude` is a list.
        global.retain(|(name, _)| name == "exclude" || !own.contains_key(name));
        global.extend(own.iter().map(|(name, value)| (name.clone(), value.reveal().to_owned())));
        let sections = [
            ("global".to_owned(), global),
            ("global:server".to_owned(), self.listen_options()),
            (
                stanza.to_owned(),
                server_options("pg1", &self.data_dir, self.postgres_port, &self.superuser),
            ),
        ];
        let mut text =
            format!("# {stanza}\n# Written by Howdah. Changes to this file are overwritten.\n");
        for (name, options) in sections {
            let _ = writeln!(text, "\n[{name}]");
            for (name, value) in options {
                // The format has no quotes.
                if value.contains(char::is_control) || value.trim() != value {
                    return Err(BackupError(format!(
                        "the value for pgBackRest's option {name} has a control character or outer spaces"
                    )));
                }
                let _ = writeln!(text, "{name}={value}");
            }
        }
        Ok(text)
    }

    /// The options of the command `backup`.
    pub(super) fn backup_options(&self, order: &BackupOrder<'_>) -> Options {
        let mut options = vec![
            ("type".to_owned(), if order.full { "full" } else { "incr" }.to_owned()),
            ("annotation".to_owned(), format!("member={}", self.name)),
            ("pg1-database".to_owned(), order.database.to_owned()),
            // pgBackRest finds unchanged files by their times on the primary, even if it copies them from a standby. The previous
            // backup, or the interrupted one that it resumes, can then have an older copy than that time suggests, which only the WAL
            // of that backup would repair. `delta` compares the contents instead.
            (
                "delta".to_owned(),
                if safety_rules().backup_compares_contents { "y" } else { "n" }.to_owned(),
            ),
            ("annotation".to_owned(), format!("{COMPARES_CONTENTS}=y")),
        ];
        if let Some(primary) = &order.primary {
            options.push(("backup-standby".to_owned(), "y".to_owned()));
            options.push(("pg2-database".to_owned(), order.database.to_owned()));
            options.extend(self.remote_options("pg2", primary));
            let data_dir = &primary.data_dir;
            let port = primary.postgres_port;
            options.extend(server_options("pg2", data_dir, port, &self.superuser));
        }
        options
    }

    fn general_options(&self) -> Options {
        let compression = match self.backup.compression.as_str() {
            "zstd" => "zst",
            "gzip" => "gz",
            other => other,
        };
        let dir = text(&store_dir(&self.data_dir, self.backup.name));
        let jobs = self.backup.jobs.to_string();
        let options = [
            ("compress-type", compression),
            ("process-max", &jobs),
            ("start-fast", "y"),
            // Standbys have `archive_mode = always`, but do not write to the archive.
            ("archive-mode-check", "n"),
            ("expire-auto", "n"),
            ("repo1-retention-full", "9999999"),
            ("repo1-bundle", "y"),
            ("repo1-block", "y"),
            ("exclude", "log/"),
            ("exclude", "lost+found"),
            ("lock-path", &dir),
            ("spool-path", &dir),
            ("log-level-console", "off"),
            ("log-level-file", "off"),
            ("log-level-stderr", "warn"),
            ("log-timestamp", "n"),
            ("neutral-umask", "n"),
            // A backup can wait long for a checkpoint.
            ("db-timeout", "7200"),
            // It also waits for its WAL, however far the archive is behind. The agent ends it if archiving fails.
            ("archive-timeout", "86400"),
            ("protocol-timeout", "7260"),
        ];
        options.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    fn store_options(&self) -> Options {
        let backup = &self.backup;
        let secret = |secret: &Secret| secret.reveal().to_owned();
        let mut options = prefixed("repo1", [("path", backup.path.clone())]);
        let mut add = |name: &str, value: String| options.push((format!("repo1-{name}"), value));
        let endpoint = backup.endpoint.as_ref().map(ToString::to_string);
        let uri_style = if backup.has_path_style { "path" } else { "host" };
        match &backup.store {
            Store::Directory { is_smb: false, .. } => {}
            Store::Directory { is_smb: true, .. } => add("type", "cifs".to_owned()),
            Store::S3 { bucket, region, key, kms_key_id, customer_key } => {
                add("type", "s3".to_owned());
                add("s3-bucket", bucket.clone());
                add("s3-region", region.clone());
                add("s3-uri-style", uri_style.to_owned());
                let domain = if region.starts_with("cn-") { "com.cn" } else { "com" };
                add("s3-endpoint", endpoint.unwrap_or(format!("s3.{region}.amazonaws.{domain}")));
                let role = if self.has_web_identity { "web-id" } else { "auto" };
                add("s3-key-type", if key.is_some() { "shared" } else { role }.to_owned());
                let values = key.iter().flat_map(S3Key::current);
                for (name, value) in ["s3-key", "s3-key-secret", "s3-token"].into_iter().zip(values)
                {
                    add(name, secret(&value));
                }
                kms_key_id.iter().for_each(|id| add("s3-kms-key-id", id.clone()));
                customer_key.iter().for_each(|key| add("s3-sse-customer-key", secret(key)));
            }
            Store::Gcs { bucket, key_file } => {
                add("type", "gcs".to_owned());
                add("gcs-bucket", bucket.clone());
                add("gcs-key-type", if key_file.is_some() { "service" } else { "auto" }.to_owned());
                key_file.iter().for_each(|file| add("gcs-key", text(file)));
                endpoint.into_iter().for_each(|endpoint| add("gcs-endpoint", endpoint));
            }
            Store::Azure { container, account, key } => {
                add("type", "azure".to_owned());
                add("azure-container", container.clone());
                add("azure-account", account.clone());
                add("azure-key", secret(key));
                add("azure-uri-style", uri_style.to_owned());
                endpoint.into_iter().for_each(|endpoint| add("azure-endpoint", endpoint));
            }
        }
        backup.endpoint_ca.iter().for_each(|file| add("storage-ca-file", text(file)));
        if let Some(key) = &self.key {
            add("cipher-type", "aes-256-cbc".to_owned());
            add("cipher-pass", secret(key));
        }
        options.extend(self.host.iter().flat_map(|host| self.remote_options("repo1", host)));
        options
    }

    fn certificates(&self, prefix: &str) -> Options {
        let files = |tls: &Paths| {
            prefixed(
                prefix,
                [
                    ("ca-file", text(&tls.ca)),
                    ("cert-file", text(&tls.cert)),
                    ("key-file", text(&tls.key)),
                ],
            )
        };
        self.tls.iter().flat_map(files).collect()
    }

    fn listen_options(&self) -> Options {
        let address = prefixed(
            "tls-server",
            [("address", self.listen.to_string()), ("port", self.backup.port.to_string())],
        );
        [address, self.certificates("tls-server")].concat()
    }

    fn remote_options(&self, prefix: &str, remote: &Remote) -> Options {
        let options = [
            ("host", remote.address.host.clone()),
            ("host-port", remote.address.port.to_string()),
            ("host-type", "tls".to_owned()),
            ("host-config", text(&config_file(&remote.data_dir, remote.store))),
        ];
        [prefixed(prefix, options), self.certificates(&format!("{prefix}-host"))].concat()
    }
}

#[cfg(test)]
mod tests;
