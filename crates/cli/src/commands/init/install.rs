//! The shell command that copies a member's files to its machine and starts the member.
//!
//! It is one line, stops at the first error, runs `howdah config check` before it starts anything, and can be repeated.

use std::path::{Path, PathBuf};

use howdah_core::text::shell_word;

use super::{CONFIG, MemberArg, TLS};

/// The directory of a member's files on its machine.
pub(super) const HOME: &str = "/etc/howdah";
/// The service unit can write below these directories.
const WRITABLE: [&str; 3] = ["/var/lib/howdah", "/var/lib/postgresql", "/var/lib/pgsql"];
const DROP_INS: &str = "/etc/systemd/system/howdah.service.d";

/// The installation of one member.
pub struct Installation {
    /// It contains the member's directory.
    pub dir: PathBuf,
    pub member: MemberArg,
    pub raft_dir: PathBuf,
    /// `None` for a witness.
    pub data_dir: Option<PathBuf>,
    /// `None` for a witness.
    pub postgres_port: Option<u16>,
    /// The `destination_path` of each store, which can be a directory.
    pub backups: Vec<String>,
}

/// The commands that give the files in `home` their owners and modes.
pub(super) fn set_owners(home: &str) -> [String; 3] {
    [
        // The agent must be able to read this file, but not to write it, because root runs `howdah run` with it.
        format!("chown root:postgres {home}/{CONFIG}"),
        format!("chmod 0640 {home}/{CONFIG}"),
        // The agent writes renewed certificates to this directory.
        format!("chown -R postgres: {home}/{TLS}"),
    ]
}

impl Installation {
    pub fn command(&self) -> String {
        let unpack = format!(
            "set -e; umask 022; mkdir -p {HOME}; tar -C {HOME} --strip-components=1 --no-same-owner -xf -"
        );
        self.through_ssh(
            &[&[unpack][..], &set_owners(HOME), &self.prepare_and_start()].concat().join("; "),
        )
    }

    fn through_ssh(&self, script: &str) -> String {
        let MemberArg { name, host, login, .. } = &self.member;
        let files = format!("tar -C {} -cf - {name}", shell_word(&self.dir.display().to_string()));
        if login == "root" {
            return format!("{files} | ssh root@{host} {}", shell_word(script));
        }
        // sudo may ask for a password, so the files cannot arrive on the input of the same session.
        let ssh = shell_word(&format!("{login}@{host}"));
        let archive = format!(".howdah-{name}.tar");
        let as_root =
            format!("trap 'rm -f {archive}' EXIT; sudo sh -c {} <{archive}", shell_word(script));
        format!(
            "{files} | ssh {ssh} 'umask 077; cat >{archive}' && ssh -t {ssh} {}",
            shell_word(&as_root)
        )
    }

    /// The commands that follow when the files are in place.
    pub(super) fn prepare_and_start(&self) -> Vec<String> {
        // The agent creates these directories itself.
        let dirs: Vec<&Path> =
            self.data_dir.as_deref().into_iter().chain([&*self.raft_dir]).collect();
        let mut steps = Vec::new();
        let mut written = parents(&dirs);
        for parent in &written {
            let parent = shell_word(&parent.display().to_string());
            steps.push(format!(
                "[ -d {parent} ] || install -d -o postgres -g postgres -m 0700 {parent}"
            ));
        }
        steps.push("howdah config check".to_owned());
        // Each upgrade of PostgreSQL's package would otherwise start a second server on adopted data, and its purge would
        // delete the data.
        if let Some(dir) = self.data_dir.as_deref().and_then(debian_config_dir) {
            let start = format!("{dir}/start.conf");
            let main = format!("{dir}/postgresql.conf");
            steps.push(format!("[ ! -f {main} ] || mv {main} {main}.unused"));
            steps.push(format!("[ ! -f {start} ] || echo disabled >{start}"));
        }
        written.extend(self.backups.iter().map(PathBuf::from).filter(|path| path.is_absolute()));
        let lines: Vec<String> = drop_in(&written).iter().map(|line| shell_word(line)).collect();
        if !lines.is_empty() {
            steps.push(format!("mkdir -p {DROP_INS}"));
            steps.push(format!(
                "printf \"%s\\n\" \"[Service]\" {} >{DROP_INS}/directories.conf",
                lines.join(" ")
            ));
            steps.push("systemctl daemon-reload".to_owned());
        }
        steps.push("systemctl enable --now howdah".to_owned());
        steps
    }
}

/// The settings with which the service can write to these directories.
fn drop_in(dirs: &[PathBuf]) -> Vec<String> {
    let mut lines = Vec::new();
    for dir in dirs {
        let is_below = |tops: &[&str]| tops.iter().any(|top| dir.starts_with(top));
        if is_below(&WRITABLE) {
            continue;
        }
        // With `-`, the service also starts without the directory, and Howdah reports it.
        let path = format!("-{}", dir.display()).replace('%', "%%");
        let path = match path.contains([' ', '\'', '"', '\\']) {
            true => format!("\"{}\"", path.replace('\\', "\\\\").replace('"', "\\\"")),
            false => path,
        };
        // The unit hides these directories completely.
        if is_below(&["/home", "/root"]) {
            lines.push("ProtectHome=tmpfs".to_owned());
        }
        if is_below(&["/home", "/root", "/tmp", "/var/tmp"]) {
            lines.push(format!("BindPaths={path}"));
        }
        lines.push(format!("ReadWritePaths={path}"));
    }
    lines
}

/// The quoted directory of the configuration, if this can be the data directory of one of Debian's clusters.
fn debian_config_dir(dir: &Path) -> Option<String> {
    let cluster =
        dir.strip_prefix("/var/lib/postgresql").ok().filter(|path| path.iter().count() == 2)?;
    Some(shell_word(&Path::new("/etc/postgresql").join(cluster).display().to_string()))
}

/// Returns the parent directories, without duplicates and without `/`.
fn parents(dirs: &[&Path]) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = Vec::new();
    for parent in dirs.iter().filter_map(|dir| dir.parent()) {
        if parent != Path::new("/") && !found.iter().any(|known| known == parent) {
            found.push(parent.to_owned());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(dir: &Path, name: &str, host: &str, dirs: &[&Path]) -> String {
        let member = MemberArg::parse("main", &format!("{name}={host}"), false).unwrap();
        let (data_dir, raft_dir) = (Some(dirs[0].to_owned()), dirs[dirs.len() - 1].to_owned());
        Installation {
            dir: dir.to_owned(),
            member,
            raft_dir,
            data_dir,
            postgres_port: None,
            backups: Vec::new(),
        }
        .command()
    }

    #[test]
    fn the_service_may_write_to_other_directories() {
        let dirs = ["/var/lib/howdah", "/srv/pg", "/home/a 5%"].map(PathBuf::from);
        let home = [
            "ProtectHome=tmpfs",
            r#"BindPaths="-/home/a 5%%""#,
            r#"ReadWritePaths="-/home/a 5%%""#,
        ];
        assert_eq!(drop_in(&dirs), [&["ReadWritePaths=-/srv/pg"][..], &home].concat());
    }

    #[test]
    fn command_is_one_line() {
        let dirs = [Path::new("/var/lib/howdah/data"), Path::new("/var/lib/howdah/raft")];
        let line = command(Path::new("main"), "n1", "10.0.0.1", &dirs);
        assert_eq!(
            line,
            "tar -C main -cf - n1 | ssh root@10.0.0.1 'set -e; umask 022; mkdir -p /etc/howdah; \
             tar -C /etc/howdah --strip-components=1 --no-same-owner -xf -; \
             chown root:postgres /etc/howdah/howdah.yml; chmod 0640 /etc/howdah/howdah.yml; \
             chown -R postgres: /etc/howdah/tls; \
             [ -d /var/lib/howdah ] || install -d -o postgres -g postgres -m 0700 /var/lib/howdah; \
             howdah config check; systemctl enable --now howdah'"
        );
    }

    #[test]
    fn quoted_text_passes_through_the_shell_unchanged() {
        for text in ["plain/path", "with space", "it's", "$HOME `x` \"y\"", "", "a;b", "'"] {
            let output = std::process::Command::new("sh")
                .arg("-c")
                .arg(format!("printf %s {}", shell_word(text)))
                .output()
                .unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), text);
        }
        // The path is quoted twice, because it is part of ssh's argument. With `printf` in place of ssh, the local
        // shell prints the command that the remote shell would receive.
        let dir = Path::new("/srv/it's here/data");
        let line = command(Path::new("a b"), "n1", "h", &[dir]);
        let local = line.replace("ssh root@h", "printf %s").split_once("| ").unwrap().1.to_owned();
        let output = std::process::Command::new("sh").arg("-c").arg(local).output().unwrap();
        let remote = String::from_utf8(output.stdout).unwrap();
        assert!(remote.contains(r#"[ -d "/srv/it's here" ] || install"#), "{remote}");
    }

    #[test]
    fn an_adopted_cluster_of_debian_is_disabled() {
        let line =
            command(Path::new("main"), "n1", "h", &[Path::new("/var/lib/postgresql/17/main")]);
        assert!(
            line.contains("echo disabled >/etc/postgresql/17/main/start.conf; systemctl"),
            "{line}"
        );
    }

    #[test]
    fn parent_directories_are_unique_and_exclude_the_root() {
        let dirs = [Path::new("/data"), Path::new("/srv/a/data"), Path::new("/srv/a/raft")];
        assert_eq!(parents(&dirs), [Path::new("/srv/a")]);
    }
}
