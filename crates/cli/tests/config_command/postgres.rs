//! `howdah config check` finds what PostgreSQL or the other members would reject later.

use super::Machine;

/// Runs `config check` with the installed PostgreSQL, and with these lines at the end of the section `postgresql`.
fn check(machine: &Machine, lines: &str) -> (i32, String) {
    let root = machine.root.path().display().to_string();
    let bin_dir = std::env::var("HOWDAH_TEST_PG_BIN").map(|dir| format!("  bin_dir: {dir}\n"));
    let yaml =
        machine.yaml().replace(&format!("  bin_dir: {root}/bin\n"), &bin_dir.unwrap_or_default());
    machine.write("howdah.yml", &format!("{yaml}{}\n", lines.replace("ROOT", &root)));
    machine.run(&["config", "check", "howdah.yml"])
}

#[test]
fn the_installed_server_judges_the_values_of_parameters() {
    let machine = Machine::new();
    let valid = "  parameters:\n    log_file_mode: 0640\n    log_line_prefix: \"it's \\\\ %m\"\n    a.b: c\n";
    let (code, output) = check(&machine, valid);
    assert!(code == 0 && !output.contains("cannot check"), "{output}");
    let before = machine.snapshot().into_keys().collect::<Vec<_>>();
    let invalid = "    log_timezone: Europe/Berln\n    DateStyle: german, foo\n\
                   bootstrap: {dcs: {postgresql: {parameters: {log_destination: file}}}}";
    let (code, output) = check(&machine, &format!("{valid}{invalid}"));
    assert_eq!((code, output.matches("error: ").count()), (64, 3), "{output}");
    for expected in [
        "postgresql.parameters.log_timezone: PostgreSQL",
        "Europe/Berln",
        "postgresql.parameters.datestyle: PostgreSQL",
        "bootstrap.dcs.postgresql.parameters.log_destination: PostgreSQL",
    ] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert!(!output.contains("error: howdah.yml: "), "an error has no line: {output}");
    assert_eq!(machine.snapshot().into_keys().collect::<Vec<_>>(), before);
    assert_eq!(machine.run(&["config", "check", "--static", "howdah.yml"]).0, 0);
}

#[test]
fn missing_libraries_files_and_locales_are_reported() {
    let machine = Machine::new();
    machine.write("shared.pem", "");
    for (lines, code, expected) in [
        ("  parameters: {shared_preload_libraries: 'plpgsql, \"$libdir/plpgsql.so\"'}", 0, "fine"),
        (
            "  parameters: {shared_preload_libraries: 'plpgsql,nosuch'}",
            64,
            "library `nosuch` is not",
        ),
        (
            "  parameters: {session_preload_libraries: plpgsql, dynamic_library_path: /}",
            64,
            "`plpgsql`",
        ),
        ("  parameters: {ssl_cert_file: ROOT/no.crt}", 64, "no.crt does not exist"),
        ("  parameters: {ssl_cert_file: ROOT/no.crt, ssl: off}", 0, "fine"),
        ("  parameters: {ssl_key_file: ROOT/shared.pem}", 64, "does not accept the owner or mode"),
        ("  pg_hba: ['host all @ROOT/users all md5']", 64, "users does not exist"),
        ("  pg_hba: ['host all @users all md5']", 0, "unless it comes with a copy"),
        ("  pg_hba: ['host all \"@/users\" all md5']", 0, "fine"),
        ("  pg_hba: ['host all all all cert']", 64, "`cert` is not possible"),
        ("bootstrap: {initdb: [locale: xx_YY.UTF-8]}", 64, "locale `xx_YY.UTF-8` does not exist"),
        ("bootstrap: {initdb: [lc-collate: C, locale: POSIX]}", 0, "fine"),
    ] {
        let (found, output) = check(&machine, lines);
        assert!(found == code && output.contains(expected), "{lines}: {output}");
    }
}

#[test]
fn hba_keywords_of_newer_versions_are_reported() {
    let machine = Machine::new();
    for (line, expected) in [
        ("include_if_exists more.conf", "PostgreSQL 15 has no `include_if_exists`"),
        ("host all all all oauth issuer=a scope=b", "PostgreSQL 15 has no `oauth`"),
    ] {
        machine.write("howdah.yml", &format!("{}  pg_hba: [{line}]\n", machine.yaml()));
        let (code, output) = machine.run(&["config", "check", "howdah.yml"]);
        assert!(code == 64 && output.contains(expected), "{output}");
    }
}

#[test]
fn a_parameter_that_only_the_installed_server_knows_is_accepted() {
    let machine = Machine::new();
    let describes = "[ \"$1\" = --describe-config ] && printf 'New_Parameter\\tuser\\n'\n";
    let program = std::fs::read_to_string(machine.path("bin/postgres")).unwrap();
    std::fs::write(machine.path("bin/postgres"), format!("{program}{describes}exit 0\n")).unwrap();
    // The exit codes of the check with the machine, of the static check, and of a command that loads the file.
    for (name, expected) in [
        ("new_parameter", [0, 64, 0]),
        ("other_parameter", [64, 64, 64]),
        ("output_plugin_libraries", [64, 0, 64]),
    ] {
        machine.write("howdah.yml", &format!("{}  parameters: {{{name}: a}}\n", machine.yaml()));
        let codes = [["check", "--running"], ["check", "--static"], ["explain", "scope"]]
            .map(|[command, word]| machine.run(&["config", command, word, "-c", "howdah.yml"]).0);
        assert_eq!(codes, expected, "{name}");
    }
}

#[test]
fn certificates_that_other_members_or_postgresql_reject_are_reported() {
    let machine = Machine::new();
    for words in [
        "pki init --scope demo",
        "pki init --scope other --dir other",
        "pki issue member n1 --host 127.0.0.1 --out .",
    ] {
        assert_eq!(machine.run(&words.split(' ').collect::<Vec<_>>()).0, 0, "{words}");
    }
    std::os::unix::fs::chown(machine.path("tls.key"), Some(machine.user.uid.as_raw()), None)
        .unwrap();
    let root = machine.root.path().display();
    let tls = format!("tls: {{ca: {root}/ca.crt, cert: {root}/tls.crt, key: {root}/tls.key}}\n");
    machine.write("howdah.yml", &(machine.yaml() + &tls));
    let [own, other] = ["pki", "other"]
        .map(|dir| std::fs::read_to_string(machine.path(dir).join("ca.crt")).unwrap());
    for (trusted, code, expected) in [
        (format!("\u{feff}{own}{other}"), 0, "fine"),
        (other.clone(), 64, "does not lead to a CA in"),
        (format!("{}{own}", other.trim_end()), 64, "line 1 is not in the standard form"),
    ] {
        machine.write("ca.crt", &trusted);
        let (found, output) = machine.run(&["config", "check", "howdah.yml"]);
        assert!(found == code && output.contains(expected), "{expected}: {output}");
    }
}
