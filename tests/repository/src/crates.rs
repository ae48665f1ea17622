//! The dependencies between the crates are those in the table of docs/architecture.md.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use cargo_metadata::{DependencyKind, MetadataCommand};

use crate::{assert_none, files, read, root};

type Dependencies = BTreeMap<String, BTreeSet<String>>;

fn documented() -> Dependencies {
    let row = |line: &str| {
        let (name, rest) = line.strip_prefix("| `crates/")?.split_once("` |")?;
        let column = rest.trim_end_matches([' ', '|']).rsplit('|').next()?;
        Some((name.to_owned(), column.split('`').skip(1).step_by(2).map(str::to_owned).collect()))
    };
    read("docs/architecture.md").lines().filter_map(row).collect()
}

fn actual() -> Dependencies {
    let metadata = MetadataCommand::new().current_dir(root()).no_deps().exec().unwrap();
    let short = |name: &str| name.strip_prefix("howdah-").map(str::to_owned);
    let crates = metadata.workspace_root.join("crates");
    let packages = metadata.packages.iter().filter(|it| it.manifest_path.starts_with(&crates));
    packages
        .map(|package| {
            let normal = package.dependencies.iter().filter(|it| it.kind == DependencyKind::Normal);
            (short(&package.name).unwrap(), normal.filter_map(|it| short(&it.name)).collect())
        })
        .collect()
}

#[test]
fn dependencies_are_those_of_the_architecture() {
    assert_eq!(actual(), documented());
}

#[test]
fn only_rpc_api_and_cli_use_the_messages_of_peer_and_control() {
    let is_permitted = |path: &str| {
        ["rpc", "api", "cli"].iter().any(|it| path.starts_with(&format!("crates/{it}/")))
    };
    let uses_messages = |statement: &str| {
        let Some((_, path)) = statement.split_once("howdah_rpc::") else { return false };
        path.split(|c| !crate::is_name_character(c)).any(|name| name == "peer" || name == "control")
    };
    let mut sources = files();
    sources.retain(|path| path.starts_with("crates/") && path.ends_with(".rs"));
    sources.retain(|path| read(path).split(';').any(uses_messages));
    assert!(sources.iter().any(|path| is_permitted(path)), "the search finds nothing");
    sources.retain(|path| !is_permitted(path));
    assert_none(&sources);
}

/// The packages that Cargo builds for these arguments, each with its features.
fn built(arguments: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["tree", "--locked", "--all-features", "--prefix=none", "--format={p} {f}"])
        .args(arguments);
    let output = cargo.current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn the_whole_workspace_reuses_the_build_of_the_default_members() {
    let (basic, all) = (built(&[]), built(&["--workspace"]));
    assert!(basic.len() < all.len());
    assert_none(&basic.difference(&all).cloned().collect::<Vec<_>>());
}
