//! No dependency of the crate does I/O: all direct and indirect ones are in a short list. For the standard
//! library, see `clippy.toml`.

use std::collections::BTreeSet;

#[test]
fn no_dependency_can_do_io() {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    let metadata = cargo_metadata::MetadataCommand::new().manifest_path(manifest).exec();
    let metadata = metadata.expect("cargo metadata runs");
    let resolve = metadata.resolve.as_ref().expect("dependencies are resolved");
    let core = metadata.packages.iter().find(|package| package.name.as_str() == "howdah-core");
    let mut unvisited = vec![core.expect("core is here").id.clone()];
    let mut dependencies = BTreeSet::new();
    while let Some(id) = unvisited.pop() {
        let node = resolve.nodes.iter().find(|node| node.id == id).expect("the node is resolved");
        let normal = node.deps.iter().filter(|dep| {
            dep.dep_kinds.iter().any(|kind| kind.kind == cargo_metadata::DependencyKind::Normal)
        });
        for dep in normal {
            if dependencies.insert(metadata[&dep.pkg].name.to_string()) {
                unvisited.push(dep.pkg.clone());
            }
        }
    }
    let allowed = [
        "percent-encoding",
        "shlex",
        "serde",
        "serde-content",
        "serde_core",
        "serde_derive",
        "thiserror",
        "thiserror-impl",
        "proc-macro2",
        "quote",
        "syn",
        "unicode-ident",
    ];
    let foreign: Vec<_> =
        dependencies.iter().filter(|name| !allowed.contains(&name.as_str())).collect();
    assert!(foreign.is_empty(), "core must not depend on {foreign:?}");
}
