//! Draws what clients do, and what a disk does to stopped data.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::Result;
use howdah_pgdata::data::empty_pages::relation_files;
use howdah_tests::seeded_rng::SeededRng;

use super::server::Server;

const TABLES: usize = 4;

fn create(table: &str) -> String {
    format!(
        "CREATE TABLE {table} (id serial PRIMARY KEY, n int, filler text) WITH (fillfactor = 90)\n{}",
        load(table, 6000)
    )
}

fn load(table: &str, rows: u64) -> String {
    format!(
        "INSERT INTO {table} (n, filler) SELECT i % 97, repeat(md5(i::text), 4) FROM generate_series(1, {rows}) i"
    )
}

pub(super) fn prepare(primary: &Server) -> Result<()> {
    let mut script =
        "CREATE TABLESPACE other LOCATION ''\nCREATE DATABASE shop\nCREATE DATABASE spare\n"
            .to_owned();
    script.extend((0..TABLES).map(|number| create(&format!("t{number}")) + "\n"));
    primary.run("postgres", &script)?;
    primary.run("shop", &create("t0")).map(drop)
}

/// A statement for the database `postgres`. None depends on an earlier one.
fn statement(random: &mut SeededRng, major: u32) -> String {
    let table = format!("t{}", random.below(TABLES));
    let (share, part) = (2 + random.below(300), random.below(2));
    let space = ["pg_default", "other"][random.below(2)];
    let strategy = if major >= 15 && part == 0 { " STRATEGY FILE_COPY" } else { "" };
    match random.below(18) {
        0 => format!("DROP TABLE {table}\n{}", create(&table)),
        1 => format!(
            "DELETE FROM {table} WHERE id <= (SELECT max(id) - 9000 FROM {table})\n{}",
            load(&table, 3000)
        ),
        2 => format!(
            "BEGIN; TRUNCATE {table}; COPY {table} (n) FROM PROGRAM 'seq 5000' (FREEZE); COMMIT"
        ),
        3 | 4 => format!("UPDATE {table} SET n = n + 1 WHERE id % {share} = {part}"),
        5 => format!("DELETE FROM {table} WHERE id % {share} = {part}"),
        6 => format!(
            "DELETE FROM {table} WHERE id > (SELECT max(id) - 2000 FROM {table})\nVACUUM {table}"
        ),
        7 => format!("VACUUM {table}"),
        8 => format!("VACUUM (FREEZE) {table}"),
        9 => format!("VACUUM (FULL) {table}"),
        10 => format!("ALTER TABLE {table} SET TABLESPACE {space}"),
        11 => {
            let method =
                ["btree (n)", "hash (n)", "brin (id)", "gist (point(id, n))", "gin ((ARRAY[n]))"];
            let method = method[random.below(5)];
            format!(
                "DROP INDEX IF EXISTS {table}_more\nCREATE INDEX {table}_more ON {table} USING {method}"
            )
        }
        12 => format!(
            "ALTER TABLE {table} SET UNLOGGED\n{}\nALTER TABLE {table} SET LOGGED",
            load(&table, 50)
        ),
        13 => format!("DROP DATABASE spare\nCREATE DATABASE spare TEMPLATE shop{strategy}"),
        14 => format!("ALTER DATABASE shop SET TABLESPACE {space}"),
        15 => format!("\\connect shop\nUPDATE t0 SET n = n + 1 WHERE id % {share} = {part}"),
        16 => format!("BEGIN; {}; ROLLBACK", load(&table, 500)),
        _ => "CHECKPOINT".to_owned(),
    }
}

pub(super) fn statements(random: &mut SeededRng, major: u32, most: usize) -> Vec<String> {
    (0..random.below(most + 1)).map(|_| statement(random, major)).collect()
}

pub(super) fn run(primary: &Server, statements: &[String]) -> Result<()> {
    statements.iter().try_for_each(|sql| primary.run("postgres", sql).map(drop))
}

/// Changes, empties or cuts off pages, or removes a file. Most pages that it hits are those of the tables.
pub(super) fn damage(random: &mut SeededRng, data_dir: &Path, major: u32) -> Result<()> {
    let mut files = relation_files(data_dir, major)?;
    files.retain(|file| data_dir.join(file).metadata().is_ok_and(|it| it.len() >= 500_000));
    for _ in 0..random.below(6).min(files.len()) {
        let path = data_dir.join(files.swap_remove(random.below(files.len())));
        let file = OpenOptions::new().write(true).open(&path)?;
        let page = random.below(file.metadata()?.len() as usize / 8192) as u64 * 8192;
        match random.below(6) {
            0 => file.write_all_at(&[0; 8192], page)?,
            1 => file.set_len(page + 100)?,
            2 => fs::remove_file(path)?,
            _ => file.write_all_at(b"damage", page + 8100)?,
        }
    }
    Ok(())
}
