//! The work on files, with a function in the place of `pg_upgrade`.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt as _, symlink};

use howdah_core::cluster::upgrade::Upgrades;
use howdah_pgdata::data::layout::entries;

use super::*;
use crate::upgrade_files::{Work, bundle, create_dir, file_name, inventory, skeleton, workshop};
use std::fs;

const TABLE: &str = "pg_tblspc/9/PG_16_1/5/100";
const NEW_TABLE: &str = "pg_tblspc/9/PG_18_2/5/100";

fn put(dir: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        create_dir(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), text).unwrap();
    }
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(&path).unwrap_or_else(|why| panic!("{}: {why}", path.display()))
}

/// Data of version 16, with a tablespace and a separate `pg_wal`.
fn old_data(root: &Path) -> PathBuf {
    let data = root.join("data");
    for (link, target) in [("pg_tblspc/9", "space"), ("pg_wal", "wal")] {
        create_dir(&root.join(target)).unwrap();
        create_dir(data.join(link).parent().unwrap()).unwrap();
        symlink(root.join(target), data.join(link)).unwrap();
    }
    let (vm, second) = (format!("{TABLE}_vm"), format!("{TABLE}.1"));
    put(
        &data,
        &[
            ("PG_VERSION", "16"),
            ("global/pg_control", "old"),
            ("standby.signal", ""),
            ("pg_wal/old", ""),
        ],
    );
    put(
        &data,
        &[
            (TABLE, "rows"),
            (&vm, "map"),
            (&second, "more"),
            ("postgresql.conf", "own"),
            ("log/a", "log"),
        ],
    );
    data
}

/// A bundle in which `TABLE` is linked. Its empty file has these contents.
fn bundle_with(root: &Path, contents: &str) -> Result<PathBuf, RequestError> {
    let (new, file) = (root.join("result"), root.join("bundle"));
    put(
        &new,
        &[
            ("PG_VERSION", "18"),
            ("global/pg_control", "new"),
            ("pg_wal/new", ""),
            ("postgresql.conf", "private"),
        ],
    );
    put(
        &new,
        &[
            (NEW_TABLE, contents),
            (&format!("{NEW_TABLE}_fsm"), "stale"),
            ("pg_replslot/cdc/state", ""),
        ],
    );
    let placeholders = [(fs::metadata(new.join(NEW_TABLE)).unwrap().ino(), TABLE.into())].into();
    bundle::pack(&new, 18, &placeholders, &file).map(|()| file)
}

fn build(
    root: &Path,
    data: &Path,
    add: &dyn Fn(&Path, &Path) -> std::io::Result<()>,
) -> Result<(), RequestError> {
    stage::complete(data, &stage::unpack(data, 7, &bundle_with(root, "")?, false)?, add)
}

fn names(dir: &Path) -> BTreeSet<String> {
    entries(dir).unwrap().iter().map(|entry| file_name(entry).to_owned()).collect()
}

#[test]
fn new_data_has_the_bundle_and_the_own_files_and_the_old_data_can_return() {
    let root = tempfile::tempdir().unwrap();
    let data = old_data(root.path());
    build(root.path(), &data, &|from, to| fs::copy(from, to).map(drop)).unwrap();
    assert!(kept::use_new(&data, 6, true).is_err(), "the stage belongs to another attempt");
    kept::use_new(&data, 7, true).unwrap();
    assert_eq!(
        names(data.join(NEW_TABLE).parent().unwrap()),
        ["100", "100.1", "100_vm"].map(String::from).into()
    );
    let files = ["global/pg_control", NEW_TABLE, "postgresql.conf", "log/a", "pg_wal/new"];
    assert_eq!(files.map(|name| read(data.join(name))), ["new", "rows", "own", "log", ""]);
    assert!(
        !data.join(TABLE).exists()
            && !data.join("pg_wal/old").exists()
            && !data.join("pg_replslot/cdc").exists()
    );

    fs::write(data.join(NEW_TABLE), "changed").unwrap();
    let old = Place::of(&data).unwrap().stage(Stage::Previous);
    fs::create_dir_all(old.join("pg_replslot/cdc")).unwrap();
    kept::use_old(&data, 7).unwrap();
    assert!(!data.join("pg_replslot/cdc").exists(), "its consumer would skip commits");
    assert_eq!(
        ["PG_VERSION", TABLE, "pg_wal/old"].map(|name| read(data.join(name))),
        ["16", "rows", ""]
    );
    assert_eq!(read(root.path().join("data.diverged").join(NEW_TABLE)), "changed");
    assert!(!data.join(NEW_TABLE).exists());
}

#[test]
fn a_file_that_is_missing_in_the_old_data_is_noticed() {
    let root = tempfile::tempdir().unwrap();
    let data = old_data(root.path());
    build(root.path(), &data, &|from, to| fs::copy(from, to).map(drop)).unwrap();
    kept::use_new(&data, 7, true).unwrap();
    let old = root.path().join("data.howdah-old-version");
    inventory::compare(&old).unwrap();
    fs::remove_file(old.join(TABLE)).unwrap();
    assert!(inventory::compare(&old).unwrap_err().to_string().contains(TABLE));
}

#[test]
fn old_data_that_shares_files_cannot_be_started_and_is_removed() {
    let root = tempfile::tempdir().unwrap();
    let data = old_data(root.path());
    build(root.path(), &data, &|from, to| fs::hard_link(from, to)).unwrap();
    kept::use_new(&data, 7, false).unwrap();
    assert!(!root.path().join("data.howdah-outdated/global/pg_control").exists());
    kept::remove_unused(&data, &Upgrades { begun: 7, ..Upgrades::default() }, &"n1".into(), false)
        .unwrap();
    assert_eq!(
        names(root.path()),
        ["bundle", "data", "result", "space", "wal"].map(String::from).into()
    );
    assert_eq!(names(&root.path().join("space")), ["PG_18_2".to_owned()].into());
    assert_eq!(read(data.join(NEW_TABLE)), "rows");
}

#[test]
fn a_stage_is_removed_only_when_the_state_knows_the_end_of_its_attempt() {
    let root = tempfile::tempdir().unwrap();
    let data = old_data(root.path());
    build(root.path(), &data, &|from, to| fs::hard_link(from, to)).unwrap();
    for (begun, links) in [(6, 2), (7, 1)] {
        kept::remove_unused(&data, &Upgrades { begun, ..Upgrades::default() }, &"n1".into(), false)
            .unwrap();
        assert_eq!(fs::metadata(data.join(TABLE)).unwrap().nlink(), links);
    }
}

#[test]
fn a_missing_file_and_a_file_that_has_grown_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let data = old_data(root.path());
    assert!(
        bundle_with(root.path(), "a row").unwrap_err().to_string().contains("something wrote to")
    );
    fs::remove_file(data.join(TABLE)).unwrap();
    let error = build(root.path(), &data, &|from, to| fs::hard_link(from, to)).unwrap_err();
    assert!(error.to_string().ends_with("100 is missing"), "{error}");
    assert!(kept::use_new(&data, 7, false).is_err(), "the new data is incomplete");
}

#[test]
fn links_stay_inside_the_data_directory() {
    for (path, is_valid) in
        [("base/5/100", true), ("../100", false), ("/etc/passwd", false), ("", false)]
    {
        assert_eq!(
            bundle::parse_links(format!(r#"[{{"old": "a", "new": "{path}"}}]"#).as_bytes()).is_ok(),
            is_valid,
            "{path}"
        );
    }
}

#[test]
fn the_cause_of_a_failure_names_the_object_and_the_advice() {
    let output = "Checking cluster versions      ok\nChecking for reg* data types    fatal\n\nYour installation contains\n\
                  one of them.\n    /d/pg_upgrade_output.d/1/tables.txt\nFailure, exiting\n";
    assert_eq!(
        workshop::cause(output, &["public.t.c".to_owned()]).unwrap(),
        "public.t.c | Checking for reg* data types fatal Your installation contains one of them."
    );
}

#[tokio::test]
async fn a_directory_can_be_created_in_the_workshop_while_the_empty_workshop_is_removed() {
    let (root, work) = (tempfile::tempdir().unwrap(), Work::default());
    let stage = root.path().join("workshop");
    for _ in 0..200 {
        let (dir, unused) = (stage.join("1"), stage.clone());
        let tidy = work.exclusively(move || {
            (0..50).for_each(|_| kept::remove_if_empty(&unused));
            Ok(())
        });
        tokio::try_join!(tidy, work.create_in_workshop(dir.clone())).unwrap();
        fs::remove_dir(dir).unwrap();
    }
}

#[test]
fn the_warning_of_a_check_is_kept() {
    let output = "Checking for objects affected by Unicode update   warning\n\nSome might be affected.\n\
                  A list of relations is in the file:\n    /x/rels.txt\nChecking for more   ok\n";
    assert_eq!(workshop::warnings(output), ["pg_upgrade warns: Some might be affected."]);
}

#[test]
fn a_large_file_that_is_not_listed_is_copied_only_if_it_can_be_a_catalog() {
    let (data, large) = (tempfile::tempdir().unwrap(), "x".repeat(40_000));
    let relations = skeleton::Relations {
        linked: ["base/5/16400".into()].into(),
        catalogs: ["base/5/1259", "base/6/1259", "base/6/2609"].map(PathBuf::from).into(),
    };
    let files = [
        ("a table", "base/5/16400", "", true),
        ("a catalog", "base/5/1259", &*large, false),
        ("an orphan", "base/5/17000", &large, true),
        ("an orphan in a tablespace", "pg_tblspc/9/PG_16_1/5/17001", &large, true),
        ("a sequence", "base/5/17002", &large[..8192], false),
        ("a catalog", "base/6/2609", &large, false),
        ("a rewritten catalog", "base/6/17003", &large, false),
        ("a catalog of a new database", "base/7/1259", &large, false),
        ("no relation", "pg_xact/0000", &large, false),
    ];
    put(data.path(), &files.map(|(_, path, text, _)| (path, text)));
    let is_unread = relations.unread_in(data.path());
    for (what, path, _, expected) in files {
        assert_eq!(is_unread(Path::new(path)), expected, "{what}");
    }
}

#[test]
fn a_collation_has_changed_if_both_versions_are_known_and_differ() {
    let before = ["153.120 \"en-x-icu\"", "2.36 \"en_US\""].map(String::from);
    let after = "153.128 \"en-x-icu\"\n2.36 \"en_US\"\n2.36 \"default\"\n";
    assert_eq!(schema::changed_collations(&before, after), ["\"en-x-icu\""]);
}
