//! The program's own parsers accept the commands and the configurations in the manual.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::Parser;
use clap::error::ErrorKind;
use howdah_cli::commands::Cli;
use howdah_config::desired::Desired;
use howdah_config::{Config, SeparateProxyConfig, SourceFile, Sources};
use serde_json::Value;

/// What an example needs in addition to be a member's whole configuration.
const MEMBER: &str = "
scope: main
name: db1.example.org
raft: { data_dir: /var/lib/howdah/raft }
postgresql: { data_dir: /var/lib/howdah/data, bin_dir: /usr/lib/postgresql/15/bin }
";
const PASSWORD: &str = "raft: { password: q8Zr3Lw0Vn5Tb7Xk2Hd9Fm4Js6Pc1Ya0 }";
const BUCKET: &str =
    "backup: { destination_path: 's3://a/b', s3_credentials: { inherit_from_iam_role: true } }";
/// The first keys of examples for Rails, Prometheus and Kubernetes. The chart has its own test.
const OTHER_PROGRAMS: [&str; 3] = ["production:", "scrape_configs:", "initContainers:"];

/// The code blocks in this language, each with its page.
fn blocks(language: &str) -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let pages = fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let pages = pages.filter(|page| page.extension().is_some_and(|it| it == "md"));
    let mut found = Vec::new();
    for page in pages.chain([root.join("README.md")]) {
        for block in fs::read_to_string(&page).unwrap().split("```").skip(1).step_by(2) {
            let text = block.strip_prefix(language).and_then(|it| it.strip_prefix('\n'));
            found.extend(text.map(|text| (page.clone(), text.to_owned())));
        }
    }
    found
}

/// The calls of `howdah` in a line for the shell, also those through ssh, Docker or Kubernetes.
fn calls(line: &str) -> Vec<Vec<String>> {
    let line = line.trim();
    let typed = line.strip_prefix(['$', '#']).or(line.starts_with("howdah ").then_some(line));
    let Some(typed) = typed.filter(|it| it.contains("howdah ")) else { return Vec::new() };
    let words = shlex::split(&typed.replace("; ", " ; ")).expect(line);
    let commands = words.split(|word| word.starts_with(['|', '&', ';', '>', '<']));
    let call = |command: &[String]| {
        let start = command.iter().position(|word| word == "howdah")?;
        let is_program = start == 0 || ["ssh", "sudo", "docker", "kubectl"].contains(&&*command[0]);
        is_program.then(|| command[start..].to_vec())
    };
    commands.filter_map(call).collect()
}

#[test]
fn commands_are_accepted() {
    let (mut count, mut faults) = (0, Vec::new());
    // The tutorial has variables in its commands, and a test that runs them.
    for (page, text) in blocks("").into_iter().filter(|(page, _)| !page.ends_with("tutorial.md")) {
        let text = text.replace("\\\n", " ");
        let is_synopsis_or_diagram = |line: &str| line.contains("[OPTIONS]") || line.contains('▶');
        for call in text.lines().filter(|line| !is_synopsis_or_diagram(line)).flat_map(calls) {
            count += 1;
            let error = Cli::try_parse_from(&call).err().filter(|error| {
                !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
            });
            faults.extend(error.map(|error| format!("{}: {call:?}: {error}", page.display())));
        }
    }
    assert!(count > 150 && faults.is_empty(), "{count} commands\n{}", faults.join("\n"));
}

/// Creates the files that the example names in `dir`, and returns the example with these paths.
fn with_files(text: &str, dir: &Path) -> String {
    let words = text.split([' ', ',', '\n']);
    let passwords = text
        .split("password_file: ")
        .skip(1)
        .filter_map(|rest| rest.split([' ', ',', '\n']).next());
    let relative = passwords.filter(|name| !name.starts_with('/'));
    for name in words.filter_map(|it| it.strip_prefix("/etc/howdah/")).chain(relative) {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "q8Zr3Lw0Vn5Tb7Xk2Hd9Fm4Js6Pc1Ya0").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
    }
    text.replace("/etc/howdah", dir.to_str().unwrap())
}

fn read_configuration(text: &str, dir: &Path) -> Result<(), String> {
    let text = with_files(text, dir);
    let document: Value = serde_saphyr::from_str(&text).map_err(|error| error.to_string())?;
    let has = |key: &str| document.get(key).is_some();
    let sources = |texts: &[&str]| {
        let path = dir.join("howdah.yml");
        let file = |it: &&str| SourceFile { path: path.clone(), text: (*it).into(), mode: 0o600 };
        Sources { files: texts.iter().map(file).collect(), named: path, ..Sources::default() }
    };
    if has("members") || has("databases") {
        return Desired::read(&document, dir).map(drop).map_err(|error| error.to_string());
    }
    let result = if has("scope") && !has("postgresql") {
        SeparateProxyConfig::from_sources(sources(&[&text])).map(drop)
    } else {
        let mut texts = vec![MEMBER];
        texts.extend((!has("raft")).then_some("raft: { self_addr: '10.0.0.1:7432' }"));
        texts.extend((!has("raft") && !has("tls")).then_some(PASSWORD));
        texts.extend((has("backup") && !text.contains("destination_path")).then_some(BUCKET));
        texts.push(&text);
        Config::from_sources(&sources(&texts)).map(drop)
    };
    result.map_err(|error| error.to_string())
}

#[test]
fn configurations_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let mut examples = blocks("yaml");
    examples.retain(|(page, text)| {
        !page.ends_with("kubernetes.md") && !OTHER_PROGRAMS.iter().any(|key| text.starts_with(key))
    });
    let fault = |(page, text): &(PathBuf, String)| {
        let error = read_configuration(text, dir.path()).err()?;
        Some(format!("{}:\n{text}{error}", page.display()))
    };
    let faults: Vec<String> = examples.iter().filter_map(fault).collect();
    assert!(examples.len() > 15 && faults.is_empty(), "{}", faults.join("\n"));
    assert!(read_configuration("proxy: { read_wirte: 5000 }", dir.path()).is_err());
}
