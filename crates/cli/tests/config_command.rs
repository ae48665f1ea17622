//! Runs `howdah config` with valid and invalid configurations, and `howdah run` with invalid ones. Checks the exit
//! codes and messages, and that no file is created or changed.

#[path = "config_command/postgres.rs"]
mod postgres;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use clap::CommandFactory;
use nix::unistd::{Uid, User};

/// A member's files: a configuration, directories, and replacements for PostgreSQL's programs.
struct Machine {
    root: tempfile::TempDir,
    ports: [u16; 3],
    user: User,
}

const PROGRAMS: &[&str] = &["postgres", "initdb", "pg_basebackup", "pg_rewind", "pg_controldata"];

impl Machine {
    fn new() -> Self {
        // In /var/tmp, because the user that PostgreSQL runs as may not be able to enter $TMPDIR.
        let root =
            tempfile::Builder::new().prefix("howdah-config-").tempdir_in("/var/tmp").unwrap();
        let uid = Uid::effective();
        let user = if uid.is_root() { User::from_name("postgres") } else { User::from_uid(uid) };
        let user = user.unwrap().unwrap();
        // All three listeners are open at the same time, so that their ports differ. The ports become free when the
        // listeners are dropped.
        let held = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let ports = held.each_ref().map(|listener| listener.local_addr().unwrap().port());
        let machine = Machine { root, ports, user };
        machine.give_to_user(machine.root.path());
        std::fs::create_dir(machine.path("bin")).unwrap();
        for program in PROGRAMS {
            machine.program(program, "15.7");
        }
        machine.write("howdah.yml", &machine.yaml());
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Sets mode 0755, and makes the user that PostgreSQL runs as the owner.
    fn give_to_user(&self, path: &Path) {
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
        std::os::unix::fs::chown(path, Some(self.user.uid.as_raw()), None).unwrap();
    }

    /// Creates a program that only prints its version.
    fn program(&self, name: &str, version: &str) {
        let text = format!("#!/bin/sh\necho '{name} (PostgreSQL) {version}'\n");
        let path = self.path("bin").join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
        self.give_to_user(&self.path(name));
        std::fs::set_permissions(self.path(name), PermissionsExt::from_mode(0o640)).unwrap();
    }

    fn yaml(&self) -> String {
        let (root, [raft, rest, pg]) = (self.root.path().display(), self.ports);
        format!(
            "scope: demo\nname: n1\ninsecure: true\nuser: {user}\nraft:\n  data_dir: {root}/raft\n  \
             self_addr: 127.0.0.1:{raft}\nrestapi: {{listen: '127.0.0.1:{rest}'}}\npostgresql:\n  \
             listen: 127.0.0.1:{pg}\n  data_dir: {root}/data\n  bin_dir: {root}/bin\n",
            user = self.user.name
        )
    }

    fn howdah(&self, args: &[&str]) -> Command {
        crate::howdah(self.root.path(), args)
    }

    fn run(&self, args: &[&str]) -> (i32, String) {
        run(&mut self.howdah(args))
    }

    /// Returns length, mode and modification time of all files.
    fn snapshot(&self) -> BTreeMap<PathBuf, (u64, u32, SystemTime)> {
        let (mut found, mut left) = (BTreeMap::new(), vec![self.root.path().to_owned()]);
        while let Some(path) = left.pop() {
            let meta = std::fs::symlink_metadata(&path).unwrap();
            if meta.is_dir() {
                left.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            }
            let mode = meta.permissions().mode();
            found.insert(path, (meta.len(), mode, meta.modified().unwrap()));
        }
        found
    }
}

fn run(command: &mut Command) -> (i32, String) {
    let (code, stdout, stderr) = crate::output(command);
    (code, stdout + &stderr)
}

/// Name, text of the file, variables, and a part of the expected message.
type Invalid<'a> = (&'a str, String, &'a [(&'a str, &'a str)], &'a str);

#[test]
fn invalid_configurations_exit_with_64_and_change_nothing() {
    let machine = Machine::new();
    let good = machine.yaml();
    let with = |text: &str| format!("{good}{text}\n");
    let cases: &[Invalid<'_>] = &[
        ("invalid YAML", "scope: [".to_owned(), &[], ":1:8: unclosed bracket"),
        ("an empty file", String::new(), &[], "scope: is missing"),
        ("an unknown key", with("nmae: n1"), &[], "did you mean `name`?"),
        ("a duplicate key", with("scope: x"), &[], "scope: duplicate key"),
        ("a section for etcd", "etcd: {hosts: a}".to_owned(), &[], "add `raft:` with data_dir"),
        ("a wrong type", with("tags: [nofailover]"), &[], "tags: expected a section, found a list"),
        ("an invalid ttl", with("bootstrap: {dcs: {ttl: 1}}"), &[], "below the minimum of 2000 ms"),
        (
            "a parameter out of range",
            with("bootstrap: {dcs: {postgresql: {parameters: {checkpoint_timeout: 15}}}}"),
            &[],
            "out of range (30 s to 86400 s); write 30 or more",
        ),
        (
            "an invalid line of pg_hba",
            with("bootstrap: {pg_hba: [host all all]}"),
            &[],
            "is incomplete",
        ),
        ("an incomplete section tls", with("tls: {cert: /a}"), &[], "tls.key: is missing"),
        ("no certificates", good.replace("insecure: true", ""), &[], "tls: is missing"),
        (
            "an unknown variable",
            good.clone(),
            &[("HOWDAH_RAFT_SELF_ADR", "x")],
            "did you mean HOWDAH_RAFT_SELF_ADDR?",
        ),
        (
            "a variable with an invalid value",
            good.clone(),
            &[("HOWDAH_STOP_TIMEOUT", "soon")],
            "invalid duration `soon`",
        ),
        (
            "a missing password file",
            good.clone(),
            &[("HOWDAH_REWIND_PASSWORD_FILE", "/nowhere/at/all")],
            "/nowhere/at/all cannot be read",
        ),
    ];
    for (name, text, variables, expected) in cases {
        machine.write("howdah.yml", text);
        let before = machine.snapshot();
        for args in [&["config", "check", "howdah.yml"][..], &["run", "-c", "howdah.yml"]] {
            let mut command = machine.howdah(args);
            command.envs(variables.iter().copied());
            let (code, output) = run(&mut command);
            assert_eq!(code, 64, "{name}: {args:?}: {output}");
            assert!(output.contains(expected), "{name}: {args:?}: {output}");
        }
        assert_eq!(machine.snapshot(), before, "{name}: a file has changed");
    }
}

/// `config check` refuses unknown variables. It accepts those of other commands, because an operator may set them for
/// the whole machine.
#[test]
fn variables_of_the_commands_are_accepted() {
    let machine = Machine::new();
    let command = howdah_cli::commands::Cli::command();
    let global = command.get_arguments().filter_map(|arg| arg.get_env());
    let names: Vec<_> = global.filter(|name| *name != "HOWDAH_CONFIG").collect();
    assert!(names.contains(&std::ffi::OsStr::new("HOWDAH_TOKEN_FILE")), "{names:?}");
    for name in names {
        let mut check = machine.howdah(&["config", "check", "howdah.yml"]);
        let (code, output) = run(check.env(name, "127.0.0.1:1"));
        assert_eq!(code, 0, "{name:?}: {output}");
    }
}

#[test]
fn unreadable_files_exit_with_64() {
    let machine = Machine::new();
    std::fs::create_dir(machine.path("empty.d")).unwrap();
    for (file, expected) in [
        ("missing.yml", "missing.yml does not exist"),
        ("empty.d", "this directory contains no *.yml file"),
        ("/dev/zero", "cannot be a configuration"),
    ] {
        for args in [
            &["config", "check", file][..],
            &["run", "-c", file],
            &["config", "explain", "scope", "-c", file],
        ] {
            let (code, output) = machine.run(args);
            assert_eq!(code, 64, "{args:?}: {output}");
            assert!(output.contains(expected), "{args:?}: {output}");
        }
    }
    let (code, output) = machine.run(&["config", "check", "--static", "--running"]);
    assert_eq!(code, 64, "{output}");
}

#[test]
fn valid_configuration_is_accepted_and_not_changed() {
    let machine = Machine::new();
    let before = machine.snapshot();
    let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
    assert_eq!(code, 0, "{output}");
    assert!(output.contains("howdah.yml: fine"), "{output}");
    let mut command = machine.howdah(&["config", "check"]);
    let (code, output) = run(command.env("HOWDAH_CONFIG", "howdah.yml"));
    assert_eq!(code, 0, "{output}");
    assert_eq!(machine.snapshot(), before);
}

#[test]
fn ports_in_use_are_reported_unless_the_member_is_running() {
    let machine = Machine::new();
    let [raft, rest, pg] = machine.ports;
    for (key, port) in
        [("raft.bind_addr", raft), ("restapi.listen", rest), ("postgresql.listen", pg)]
    {
        let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
        assert_eq!(code, 64, "{output}");
        assert!(output.contains(&format!("{key}: 127.0.0.1:{port} is already in use")), "{output}");
        for flag in ["--running", "--static"] {
            let (code, output) = machine.run(&["config", "check", "howdah.yml", flag]);
            assert_eq!(code, 0, "{output}");
        }
        drop(taken);
    }
    let other_address = machine.yaml().replace(
        &format!("'127.0.0.1:{rest}'"),
        // TEST-NET-1: no machine has this address.
        &format!("'192.0.2.1:{rest}'"),
    );
    machine.write("howdah.yml", &other_address);
    let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
    assert_eq!(code, 64, "{output}");
    assert!(output.contains("192.0.2.1 is not an address of this machine"), "{output}");
}

#[test]
fn unsuitable_programs_and_parameters_are_reported() {
    let machine = Machine::new();
    let check = |expected: &str| {
        let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
        assert_eq!(code, 64, "{output}");
        assert!(output.contains(expected), "{output}");
    };
    machine.program("pg_rewind", "16.2");
    check("postgres has version 15, but pg_rewind has version 16");
    std::fs::remove_file(machine.path("bin/pg_rewind")).unwrap();
    check("bin/pg_rewind is missing or not executable");
    for program in PROGRAMS {
        machine.program(program, "13.1");
    }
    check("install one of the versions 14 to 19");
    for program in PROGRAMS {
        machine.program(program, "18beta1");
    }
    machine.write(
        "howdah.yml",
        &format!("{}  parameters: {{force_parallel_mode: on}}\n", machine.yaml()),
    );
    let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
    assert!(
        code == 0 && output.contains("does not exist in PostgreSQL 18; the last version"),
        "{output}"
    );
}

#[test]
fn unsuitable_directories_are_reported() {
    let machine = Machine::new();
    let data = machine.path("data");
    std::fs::create_dir(&data).unwrap();
    machine.give_to_user(&data);
    std::fs::write(data.join("PG_VERSION"), "14\n").unwrap();
    let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
    assert_eq!(code, 64, "{output}");
    assert!(output.contains("has mode 0755, but PostgreSQL requires 0700 or 0750"), "{output}");
    assert!(
        output.contains("contains data of PostgreSQL 14, but the programs have version 15"),
        "{output}"
    );
    std::fs::write(machine.path("raft"), "").unwrap();
    let (_, output) = machine.run(&["config", "check", "howdah.yml"]);
    assert!(output.contains("raft is not a directory"), "{output}");
    if Uid::effective().is_root() {
        std::os::unix::fs::chown(machine.root.path(), Some(0), Some(0)).unwrap();
        let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
        assert_eq!(code, 64, "{output}");
        assert!(output.contains("postgres cannot write to"), "{output}");
    }
}

#[test]
fn unreachable_partner_is_a_warning() {
    let machine = Machine::new();
    let closed = TcpListener::bind("127.0.0.1:0").unwrap();
    let partner = closed.local_addr().unwrap();
    drop(closed);
    let open = TcpListener::bind("127.0.0.1:0").unwrap();
    let answers = open.local_addr().unwrap();
    let text = machine.yaml().replace(
        "restapi:",
        &format!(
            "  partner_addrs: ['{partner}', '{answers}', 'no-such-host.invalid:7432']\nrestapi:"
        ),
    );
    machine.write("howdah.yml", &text);
    let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
    assert_eq!(code, 0, "{output}");
    assert!(output.contains(&format!("cannot connect to `{partner}`")), "{output}");
    assert!(output.contains("cannot resolve `no-such-host.invalid`"), "{output}");
    assert!(!output.contains(&answers.to_string()), "{output}");
}

#[test]
fn json_contains_the_position_of_each_error() {
    let machine = Machine::new();
    std::fs::create_dir(machine.path("conf.d")).unwrap();
    machine.write("conf.d/10-base.yml", &machine.yaml());
    machine.write("conf.d/20-more.yml", "postgresql:\n  listen: nowhere:x\n  pgpass: /p\n");
    let mut command = machine.howdah(&["config", "check", "conf.d", "-o", "json"]);
    let output = command.env("HOWDAH_STOP_TIMEOUT", "0").output().unwrap();
    assert_eq!(output.status.code(), Some(64));
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&json["file"], &json["fine"]), (&"conf.d".into(), &false.into()));
    assert_eq!(json["checked"], "machine");
    let errors = json["errors"].as_array().unwrap();
    assert_eq!(errors.len(), 2, "{json:#}");
    assert_eq!(errors[0]["file"], "conf.d/20-more.yml");
    assert_eq!((&errors[0]["line"], &errors[0]["column"]), (&2.into(), &11.into()));
    assert_eq!(errors[0]["key"], "postgresql.listen");
    assert_eq!(errors[1]["variable"], "HOWDAH_STOP_TIMEOUT");
    assert_eq!(errors[1]["line"], serde_json::Value::Null);
    for error in errors.iter().chain(json["warnings"].as_array().unwrap()) {
        for field in ["what", "remedy"] {
            assert!(error[field].as_str().is_some_and(|text| !text.is_empty()), "{error}");
        }
    }
    assert!(json["warnings"].to_string().contains("postgresql.pgpass"), "{json:#}");
}

#[test]
fn explain_shows_where_a_key_is_set() {
    let machine = Machine::new();
    let text = machine.yaml()
        + "  authentication: {rewind: {password: hunter2}}\n  parameters: {work_mem: 8MB}\n";
    machine.write("howdah.yml", &text);
    let explain = |key: &str| {
        let mut command = machine.howdah(&["config", "explain", key, "-c", "howdah.yml"]);
        let (code, output) = run(command.env("HOWDAH_HANDOVER_TIMEOUT", "7500ms"));
        assert_eq!(code, 0, "{output}");
        output
    };
    let output = explain("scope");
    assert!(output.starts_with("scope = demo\n  set by:   file howdah.yml:1:8\n"), "{output}");
    let output = explain("handover_timeout");
    assert!(
        output.contains("= 7500ms\n  set by:   environment variable HOWDAH_HANDOVER_TIMEOUT\n"),
        "{output}"
    );
    let output = explain("postgresql.authentication.rewind.password");
    assert!(output.contains("(set; not shown)") && !output.contains("hunter2"), "{output}");
    let output = explain("postgresql.parameters.work_mem");
    assert!(output.contains("= 8MB") && output.contains("requires a reload\n"), "{output}");
    let output = explain("profile");
    assert!(output.contains("profile = default\n  set by:   default"), "{output}");
    // No member is running, so the value in the replicated log is unknown.
    let output = explain("ttl");
    assert!(
        output.contains("bootstrap.dcs.ttl = 5s") && output.contains("cluster:  value unknown"),
        "{output}"
    );
    let (code, output) = machine.run(&["config", "explain", "lsiten", "-c", "howdah.yml"]);
    assert_eq!(code, 64, "{output}");
    assert!(output.contains("unknown key `lsiten`; did you mean"), "{output}");
    let (_, json) = machine.run(&["config", "explain", "scope", "-c", "howdah.yml", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["layer"], &json["line"]), (&"file".into(), &1.into()), "{json}");
}
