//! The shell command that copies a member's files to its machine and starts the member.
//!
//! It is one line, stops at the first error, runs `howdah config check` before it starts anything, and can be repeated.

use std::path::{Path, PathBuf};

use super::{CONFIG, TLS};

/// The directory of a member's files on its machine.
pub(super) const HOME: &str = "/etc/howdah";

/// Returns the command for one member, whose files are in `dir`/`name`. The agent creates the directories
/// `created_later` itself, so the command creates only their parents.
pub fn command(dir: &Path, name: &str, host: &str, created_later: &[&Path]) -> String {
    let mut steps = vec![
        "set -e".to_owned(),
        format!("mkdir -p {HOME}"),
        format!("tar -C {HOME} --strip-components=1 --no-same-owner -xf -"),
        // The agent must be able to read this file, but not to write it, because root runs `howdah run` with it.
        format!("chown root:postgres {HOME}/{CONFIG}"),
        format!("chmod 0640 {HOME}/{CONFIG}"),
        // The agent writes renewed certificates to this directory.
        format!("chown -R postgres: {HOME}/{TLS}"),
    ];
    for parent in parents(created_later) {
        let parent = quoted(&parent.display().to_string());
        steps.push(format!(
            "[ -d {parent} ] || install -d -o postgres -g postgres -m 0700 {parent}"
        ));
    }
    steps.push("howdah config check".to_owned());
    // Each upgrade of PostgreSQL's package would otherwise start a second server on adopted data.
    for file in created_later.iter().filter_map(|dir| debian_start_file(dir)) {
        steps.push(format!("[ ! -f {file} ] || echo disabled >{file}"));
    }
    steps.push("systemctl enable --now howdah".to_owned());
    let (dir, remote) = (quoted(&dir.display().to_string()), quoted(&steps.join("; ")));
    format!("tar -C {dir} -cf - {name} | ssh root@{host} {remote}")
}

/// The quoted path of `start.conf`, if this can be the data directory of one of Debian's clusters.
fn debian_start_file(dir: &Path) -> Option<String> {
    let cluster =
        dir.strip_prefix("/var/lib/postgresql").ok().filter(|it| it.iter().count() == 2)?;
    Some(quoted(
        &Path::new("/etc/postgresql").join(cluster).join("start.conf").display().to_string(),
    ))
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

/// Quotes an argument for a shell.
pub(super) fn quoted(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-:=,@%+".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_one_line() {
        let dirs = [Path::new("/var/lib/howdah/data"), Path::new("/var/lib/howdah/raft")];
        let line = command(Path::new("main"), "n1", "10.0.0.1", &dirs);
        assert_eq!(
            line,
            "tar -C main -cf - n1 | ssh root@10.0.0.1 'set -e; mkdir -p /etc/howdah; \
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
                .arg(format!("printf %s {}", quoted(text)))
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
        assert!(remote.contains(r"[ -d '/srv/it'\''s here' ] || install"), "{remote}");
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
