//! `howdah init`: the files that it creates, and the commands that it prints.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// Returns the exit code, stdout and stderr.
fn howdah(dir: &Path, words: &str) -> (i32, String, String) {
    let mut command = crate::howdah(dir, words.split_whitespace());
    // PostgreSQL's programs are on the members, not here.
    crate::output(command.env("HOWDAH_POSTGRESQL_BIN_DIR", "/bin"))
}

fn run(dir: &Path, words: &str) -> String {
    let (code, output, stderr) = howdah(dir, words);
    assert_eq!(code, 0, "{words}: {output}{stderr}");
    output
}

/// Returns all paths below a directory, with their modes.
fn tree(dir: &Path) -> Vec<(String, u32)> {
    let (mut found, mut left) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(path) = left.pop() {
        let meta = std::fs::symlink_metadata(&path).unwrap();
        if meta.is_dir() {
            left.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let name = path.strip_prefix(dir).unwrap().display().to_string();
        found.push((name, meta.permissions().mode() & 0o777));
    }
    found.sort();
    found
}

const THREE: &str = "init --scope main n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3";

#[test]
fn creates_valid_files_with_restrictive_modes() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), THREE);
    let main = dir.path().join("main");
    let mut expected: Vec<(String, u32)> = vec![(String::new(), 0o700)];
    for (name, mode) in [
        ("admin", 0o700),
        ("admin/ca.crt", 0o644),
        ("admin/tls.crt", 0o644),
        ("admin/tls.key", 0o600),
        ("pki", 0o700),
        ("pki/ca.crt", 0o644),
        ("pki/ca.key", 0o600),
    ] {
        expected.push((name.to_owned(), mode));
    }
    for name in ["n1", "n2", "n3"] {
        for (file, mode) in [
            ("", 0o700),
            ("/howdah.yml", 0o600),
            ("/tls", 0o700),
            ("/tls/ca.crt", 0o644),
            ("/tls/ca.key", 0o600),
            ("/tls/tls.crt", 0o644),
            ("/tls/tls.key", 0o600),
        ] {
            expected.push((format!("{name}{file}"), mode));
        }
        let verdict = run(dir.path(), &format!("config check --static main/{name}/howdah.yml"));
        assert!(!verdict.contains("warning"), "{verdict}");
    }
    expected.sort();
    assert_eq!(tree(&main), expected);
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        1,
        "there are other files beside the new directory"
    );
    run(dir.path(), "pki status main/admin main/n1/tls main/n2/tls main/n3/tls main/pki");
    let status = run(dir.path(), "pki status main/n2/tls/tls.crt main/admin/tls.crt -o json");
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status[0]["holder"], "member n2 of main");
    assert_eq!(status[0]["hosts"], serde_json::json!(["10.0.0.2", "localhost", "127.0.0.1"]));
    assert_eq!(status[1]["holder"], "admin admin of main");
    // The output contains a command for each member and one for the cluster, but no secrets.
    let commands: Vec<&str> = output.lines().filter(|line| line.starts_with("tar ")).collect();
    assert_eq!(commands.len(), 3, "{output}");
    assert!(
        commands[1].starts_with("tar -C main -cf - n2 | ssh root@10.0.0.2 'set -e;"),
        "{output}"
    );
    let list =
        "howdah --keys main/admin --endpoint '10.0.0.1:7432,10.0.0.2:7432,10.0.0.3:7432' list";
    assert!(output.lines().any(|line| line == list), "{output}");
    for key in ["pki/ca.key", "admin/tls.key", "n1/tls/tls.key"] {
        let text = std::fs::read_to_string(main.join(key)).unwrap();
        let line = text.lines().nth(1).unwrap();
        assert!(!output.contains(line), "{key} is printed");
    }
    // The certificate is accepted; only the connection fails.
    let (code, _, stderr) = howdah(dir.path(), "list --endpoint 127.0.0.1:1 --keys main/admin");
    assert_eq!(code, 2, "{stderr}");
}

#[test]
fn existing_files_are_not_overwritten_and_errors_leave_no_files() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), THREE);
    let before = tree(dir.path());
    let ca = std::fs::read(dir.path().join("main/pki/ca.crt")).unwrap();
    let (code, _, stderr) = howdah(dir.path(), THREE);
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("main already exists"), "{stderr}");
    // An existing directory is refused even if it is empty.
    std::fs::create_dir(dir.path().join("empty")).unwrap();
    let (code, _, stderr) = howdah(dir.path(), &format!("{THREE} --dir empty"));
    assert_eq!((code, stderr.contains("empty already exists")), (1, true), "{stderr}");
    std::fs::remove_dir(dir.path().join("empty")).unwrap();
    for (words, code, expected) in [
        ("init --scope main", 64, "NAME=HOST"),
        ("init n1=10.0.0.1", 64, "--scope"),
        ("init --scope main --dir x n1=10.0.0.1 n2=10.0.0.1", 64, "howdah demo"),
        ("init --scope main --dir x n1=10.0.0.1 n2", 64, "write NAME=HOST"),
        (
            "init --scope main --dir x --raft-dir /var/lib/howdah/data/raft n1=10.0.0.1",
            64,
            "separate",
        ),
        ("init --scope main --dir x --control-port 0 n1=10.0.0.1", 64, "self_addr"),
        ("init --scope main --dir x --rest-port 70000 n1=10.0.0.1", 64, "70000"),
        ("init --scope main --dir nowhere/x n1=10.0.0.1", 2, "nowhere"),
    ] {
        let (found, output, stderr) = howdah(dir.path(), words);
        assert_eq!(found, code, "{words}: {stderr}");
        assert!(stderr.contains(expected), "{words}: {stderr}");
        assert!(output.is_empty(), "{words}: prints to stdout although it is refused");
    }
    assert_eq!(tree(dir.path()), before);
    assert_eq!(std::fs::read(dir.path().join("main/pki/ca.crt")).unwrap(), ca);
}

#[test]
fn without_ca_key_the_output_explains_the_renewal() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), &format!("{THREE} --without-ca-key --dir other"));
    assert!(output.contains("`howdah pki renew other/NAME/tls --dir other/pki`"), "{output}");
    let files = |name: &str| tree(&dir.path().join("other").join(name));
    assert!(!files("n1").iter().any(|(name, _)| name.ends_with("ca.key")), "{:?}", files("n1"));
    let text = std::fs::read_to_string(dir.path().join("other/n1/howdah.yml")).unwrap();
    assert!(!text.contains("ca_key"), "{text}");
    run(dir.path(), "config check --static other/n1/howdah.yml");
    // Run the command that was printed.
    let before = std::fs::read(dir.path().join("other/n1/tls/tls.crt")).unwrap();
    run(dir.path(), "pki renew other/n1/tls --dir other/pki");
    assert_ne!(std::fs::read(dir.path().join("other/n1/tls/tls.crt")).unwrap(), before);
}

#[test]
fn supports_json_and_other_numbers_of_members() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), &format!("{THREE} -o json"));
    let output: Value = serde_json::from_str(&output).unwrap();
    assert_eq!((&output["scope"], &output["keys"]), (&"main".into(), &"main/admin".into()));
    assert_eq!((&output["renews"], &output["warnings"]), (&true.into(), &serde_json::json!([])));
    assert_eq!(output["members"].as_array().unwrap().len(), 3);
    run(dir.path(), &format!("{THREE} n4=10.0.0.4 n5=10.0.0.5 --dir five -o yaml"));
    for (count, members, expected) in [
        (1, "n1=10.0.0.1", "cluster of its own"),
        (2, "n1=10.0.0.1 n2=10.0.0.2", "with two members"),
    ] {
        let words = format!("init --scope main --dir of{count} {members}");
        let (code, output, stderr) = howdah(dir.path(), &words);
        assert_eq!(code, 0, "{stderr}");
        assert!(stderr.starts_with("howdah: warning: ") && stderr.contains(expected), "{stderr}");
        assert_eq!(output.lines().filter(|line| line.starts_with("tar ")).count(), count);
    }
}

/// Creates replacements for programs that the printed command runs. They change only files below $ROOT. Most of them
/// only record their arguments.
fn programs(dir: &Path) -> PathBuf {
    let bin = dir.join("bin");
    std::fs::create_dir(&bin).unwrap();
    // Replace the directories of the machine by directories below $ROOT.
    let ssh = "#!/bin/sh\n[ \"$1\" = root@10.0.0.2 ] || exit 9\ncommand=$(printf %s \"$2\" | \
               sed \"s,/etc/howdah,$ROOT/etc/howdah,g; s,/var/lib/howdah,$ROOT/var/lib/howdah,g\")\n\
               exec sh -c \"$command\"\n";
    let record = "#!/bin/sh\necho \"$(basename \"$0\") $*\" >> \"$ROOT/commands\"\n";
    for (name, text) in [
        ("ssh", ssh),
        ("howdah", record),
        ("systemctl", record),
        ("chown", record),
        ("chmod", record),
        ("install", "#!/bin/sh\nfor last; do :; done\nmkdir -p \"$last\"\n"),
    ] {
        let path = bin.join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
    }
    bin
}

#[test]
fn printed_command_installs_the_files_and_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), THREE);
    let command = output.lines().find(|line| line.contains("root@10.0.0.2")).unwrap();
    let bin = programs(dir.path());
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    for time in 1..=2 {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(command).current_dir(dir.path());
        let output = shell.env("PATH", &path).env("ROOT", dir.path()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let home = dir.path().join("etc/howdah");
        let mut installed = tree(&home);
        let mut created = tree(&dir.path().join("main/n2"));
        // `mkdir -p`, not `tar`, creates the top directory, so its mode can differ.
        installed.remove(0);
        created.remove(0);
        assert_eq!(installed, created);
        assert!(dir.path().join("var/lib/howdah").is_dir());
        let text = std::fs::read_to_string(dir.path().join("commands")).unwrap();
        let commands: Vec<&str> = text.lines().collect();
        assert_eq!(commands.len(), 5 * time);
        let home = home.display();
        assert_eq!(commands[0], format!("chown root:postgres {home}/howdah.yml"));
        assert_eq!(commands[1], format!("chmod 0640 {home}/howdah.yml"));
        assert_eq!(commands[2], format!("chown -R postgres: {home}/tls"));
        assert_eq!(commands[3..5], ["howdah config check", "systemctl enable --now howdah"]);
    }
}
