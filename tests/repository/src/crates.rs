//! The crates are as docs/architecture.md shows them.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use cargo_metadata::{DependencyKind, MetadataCommand};

use crate::{assert_none, files, picture, product_crates, read, root};

type Dependencies = BTreeMap<String, BTreeSet<String>>;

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

/// The box of each crate in the picture, counted from the top.
fn boxes() -> BTreeMap<String, usize> {
    let (mut boxes, mut nth) = (BTreeMap::new(), 0);
    for line in picture("Crates") {
        match line.split('│').nth(1) {
            Some(name) => drop(boxes.insert(name.trim().to_owned(), nth)),
            None => nth += 1,
        }
    }
    boxes
}

#[test]
fn a_crate_depends_only_on_those_below_it_in_the_picture() {
    let (boxes, dependencies) = (boxes(), actual());
    assert_eq!(boxes.keys().cloned().collect::<BTreeSet<_>>(), product_crates());
    for (name, own) in &boxes {
        let above = dependencies[name].iter().find(|other| boxes.get(*other) <= Some(own));
        assert_eq!(above, None, "{name} depends on this");
    }
}

#[test]
fn each_readme_begins_with_the_one_job_of_its_crate() {
    for name in actual().keys() {
        let readme = read(&format!("crates/{name}/README.md"));
        let paragraph = readme.split("\n\n").nth(1).unwrap().replace('\n', " ");
        let sentence = paragraph.split(". ").next().unwrap();
        assert!(!sentence.contains(" and "), "{name}: {sentence}");
    }
}

#[test]
fn below_operations_only_rpc_uses_the_messages_of_peer_and_control() {
    let boxes = boxes();
    let is_permitted = |path: &str| {
        let name = path.split('/').nth(1).unwrap();
        name == "rpc" || boxes.get(name).is_some_and(|own| *own <= boxes["operations"])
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
