use std::os::unix::fs::symlink;

use super::*;

const IN_TABLESPACE: &str = "PG_15_1/file";

fn write(path: &Path, label: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, label).unwrap();
}

/// Creates data whose files contain `label`.
fn make(dir: &Path, wal: Option<&Path>, tablespace: Option<&Path>, label: &str) {
    write(&dir.join("global/pg_control"), label);
    write(&dir.join("PG_VERSION"), "15");
    write(&dir.join("standby.signal"), "");
    write(&wal.unwrap_or(&dir.join("pg_wal")).join("segment"), label);
    wal.inspect(|wal| symlink(wal, dir.join("pg_wal")).unwrap());
    fs::create_dir(dir.join("pg_tblspc")).unwrap();
    if let Some(tablespace) = tablespace {
        write(&tablespace.join(IN_TABLESPACE), label);
        symlink(tablespace, dir.join("pg_tblspc/7")).unwrap();
    }
}

/// Creates new data where `base_backup` would write it.
fn copy(data: &Path, tablespace: Option<&Path>, label: &str) {
    let layout = Layout::of(data).unwrap();
    let wal = layout.wal.map(|wal| wal.stage(Stage::New));
    let tablespace = tablespace.map(|dir| Place::of_tablespace(dir.into()).stage(Stage::New));
    make(&layout.data.stage(Stage::New), wal.as_deref(), tablespace.as_deref(), label);
}

/// The label of the data, which must be the same in all its places.
fn label(dir: &Path) -> String {
    let read = |name: &str| fs::read_to_string(dir.join(name));
    let label = read("global/pg_control").unwrap();
    assert_eq!(read("pg_wal/segment").unwrap(), label);
    if dir.join("pg_tblspc/7").is_symlink() {
        assert_eq!(read(&format!("pg_tblspc/7/{IN_TABLESPACE}")).unwrap(), label);
    }
    label
}

fn stage(data: &Path, stage: Stage) -> PathBuf {
    Place::of(data).unwrap().stage(stage)
}

#[test]
fn links_and_tablespaces_survive_a_swap_that_is_interrupted_at_any_step() {
    for interrupted_after in 0..=12 {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let (data, real, wal, space) = (at("data"), at("a/data"), at("b/wal"), at("c"));
        make(&real, Some(&wal), Some(&space), "old");
        symlink(&real, &data).unwrap();
        symlink(at("logs"), real.join("log")).unwrap();
        write(&space.join("PG_14_1/file"), "of another version");
        copy(&data, Some(&space), "new");
        write_plan(&data, false).unwrap();
        let steps: Vec<Step> =
            serde_json::from_slice(&fs::read(plan_file(&data)).unwrap()).unwrap();
        assert!(steps.len() <= 12, "{steps:?}");
        for step in steps.iter().take(interrupted_after) {
            step.take().unwrap();
        }
        assert!(is_interrupted(&data).unwrap());
        finish(&data).unwrap();
        assert!(!is_interrupted(&data).unwrap());
        assert_eq!(
            (label(&data), label(&stage(&data, Stage::Replaced))),
            ("new".into(), "old".into())
        );
        let links = ["", "pg_wal", "pg_tblspc/7", "log"]
            .map(|name| fs::read_link(data.join(name).components().collect::<PathBuf>()).unwrap());
        assert_eq!(links, [real.clone(), wal.clone(), space.clone(), at("logs")]);
        remove_replaced(&data).unwrap();
        let left = [at("a"), at("b"), space.clone()].map(|dir| entries(&dir).unwrap());
        assert_eq!(
            left,
            [vec![real], vec![wal], vec![space.join("PG_14_1"), space.join("PG_15_1")]]
        );
    }
}

#[test]
fn old_data_stays_until_a_copy_streams() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    make(&data, None, None, "original");
    for copied in ["first", "second"] {
        copy(&data, None, copied);
        Marker::Rewinding.set(&data).unwrap();
        swap_in(&data, false).unwrap();
        assert_eq!(
            (label(&data), label(&stage(&data, Stage::Replaced))),
            (copied.into(), "original".into())
        );
        assert!(
            !Marker::Rewinding.is_set(&data).unwrap() && !stage(&data, Stage::Removed).exists()
        );
    }
    copy(&data, None, "third");
    swap_in(&data, true).unwrap();
    remove_replaced(&data).unwrap();
    assert_eq!(
        (label(&data), label(&stage(&data, Stage::Diverged))),
        ("third".into(), "second".into())
    );
    assert!(!stage(&data, Stage::Replaced).exists());

    copy(&data, None, "fourth");
    swap_in(&data, true).unwrap();
    let earlier = root.path().join("data.diverged.1");
    assert_eq!(label(&stage(&data, Stage::Diverged)), "third");
    remove_kept_data(&data).unwrap();
    assert_eq!(label(&earlier), "second");
    assert_eq!(any_kept_data(&data).unwrap(), Some(earlier));
}

#[test]
fn only_a_complete_copy_is_used_and_replaced_data_is_never_restored() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    // An operator has deleted the data.
    make(&stage(&data, Stage::Replaced), None, None, "old");
    assert!(!is_interrupted(&data).unwrap());
    copy(&data, None, "new");
    Marker::Cloning.set(&data).unwrap();
    assert!(!is_interrupted(&data).unwrap());
    assert!(matches!(swap_in(&data, false), Err(SwapError::Incomplete { .. })));
    Marker::Cloning.clear(&data).unwrap();
    assert!(is_interrupted(&data).unwrap());
    finish(&data).unwrap();
    assert_eq!(label(&data), "new");
}

#[test]
fn a_copy_takes_its_kept_pages_also_if_the_directory_stays() {
    const RELATION: &str = "base/5/1";
    for (stays, keep_old) in [(false, false), (true, false), (true, true)] {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        make(&data, None, None, "old");
        write(&data.join(RELATION), &"k".repeat(8192));
        let layout = Layout { data: Place { dir: data.clone(), stays }, wal: None };
        let new = layout.data.stage(Stage::New);
        make(&new, None, None, "new");
        write(&new.join(RELATION), &"\0".repeat(8192));
        write(&new.join(kept_pages::ORIGIN_FILE), "null");
        let mut list = kept_pages::ListWriter::new(&data, &new).unwrap();
        list.add(Path::new(RELATION), 0, 1).unwrap();
        list.end().unwrap();
        write_plan_for(&data, &layout, keep_old).unwrap();
        finish(&data).unwrap();
        assert_eq!(label(&data), "new");
        assert!(fs::read(data.join(RELATION)).unwrap() == [b'k'; 8192]);
        assert!(
            !data.join(kept_pages::ORIGIN_FILE).exists()
                && !Marker::Rewinding.is_set(&data).unwrap()
        );
        assert_eq!(layout.data.stage(Stage::Diverged).join(RELATION).exists(), keep_old);
    }
}
