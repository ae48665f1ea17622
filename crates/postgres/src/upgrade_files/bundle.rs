//! The bundle is a tar file, compressed with gzip. It has the files that `pg_upgrade` has written, and the file [`LINKS`],
//! which names those that each member takes from its own data.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use base64::Engine as _;
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use howdah_pgdata::files::{FileError, IoContext};
use serde::{Deserialize, Serialize};

use super::skeleton::Placeholders;
use super::{failed, file_name, is_data, split_relation, walk};
use crate::error::RequestError;

pub(crate) const LINKS: &str = "howdah_links";
const BUFFER_BYTES: usize = 64 << 10;

/// The first file of a relation, relative to the old and to the new data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub old: PathBuf,
    pub new: PathBuf,
}

fn stays_inside(path: &Path) -> bool {
    path.file_name().is_some() && path.components().all(|part| matches!(part, Component::Normal(_)))
}

/// Parses the file [`LINKS`].
pub(crate) fn parse_links(json: &[u8]) -> Result<Vec<Link>, String> {
    let links: Vec<Link> = serde_json::from_slice(json).map_err(|why| why.to_string())?;
    if let Some(path) =
        links.iter().flat_map(|link| [&link.old, &link.new]).find(|path| !stays_inside(path))
    {
        return Err(format!("{} is not a path in a data directory", path.display()));
    }
    Ok(links)
}

/// Writes the bundle for the data that `pg_upgrade` has created in `dir`.
pub(crate) fn pack(
    dir: &Path,
    major: u32,
    placeholders: &Placeholders,
    to: &Path,
) -> Result<(), RequestError> {
    let mut links = Vec::new();
    let mut sent = Vec::new();
    walk(dir, Path::new(""), &mut |path, _| {
        if !is_data(path, major) {
            return Ok(false);
        }
        let meta = fs::metadata(dir.join(path)).context("read", path)?;
        match placeholders.get(&meta.ino()).filter(|_| meta.is_file()) {
            // The real file would lack this change.
            Some(old) if meta.len() > 0 => {
                return Err(failed(format!(
                    "something wrote to the relation in {} during pg_upgrade",
                    old.display()
                )));
            }
            Some(old) => links.push(Link { old: old.clone(), new: path.to_owned() }),
            None => sent.push(path.to_owned()),
        }
        Ok(true)
    })?;
    // The restore of an empty index can create a free space map, which does not belong to the real file.
    let linked: BTreeSet<&Path> = links.iter().map(|link| &*link.new).collect();
    sent.retain(|path| {
        let (number, fork) = split_relation(file_name(path));
        fork == "_init" || !linked.contains(&*path.with_file_name(number))
    });
    let links = serde_json::to_vec(&links).map_err(failed)?;
    fs::write(dir.join(LINKS), links).context("write", dir)?;
    sent.push(LINKS.into());
    Ok(write(dir, &sent, to).context("write", to)?)
}

fn write(dir: &Path, paths: &[PathBuf], to: &Path) -> io::Result<()> {
    let file =
        fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(to)?;
    // Clients wait meanwhile.
    let gzip = GzEncoder::new(BufWriter::new(file), Compression::fast());
    let mut tar = tar::Builder::new(BufWriter::with_capacity(BUFFER_BYTES, gzip));
    tar.sparse(false);
    for path in paths {
        tar.append_path_with_name(dir.join(path), path)?;
    }
    tar.into_inner()?.into_inner()?.finish()?.flush()
}

pub(crate) fn hash(file: &Path) -> Result<String, FileError> {
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut reader = fs::File::open(file).context("read", file)?;
    loop {
        match reader.read(&mut buffer).context("read", file)? {
            0 => return Ok(base64::engine::general_purpose::STANDARD.encode(digest.finish())),
            count => digest.update(&buffer[..count]),
        }
    }
}

/// Writes the entries that `is_wanted` selects to `dir`, with the permissions of the data directory, `mode`. The links for
/// `pg_wal` and the tablespaces must exist.
pub(crate) fn unpack(
    file: &Path,
    dir: &Path,
    mode: u32,
    is_wanted: impl Fn(&Path) -> bool,
) -> io::Result<()> {
    let reader = BufReader::with_capacity(BUFFER_BYTES, fs::File::open(file)?);
    let mut tar = tar::Archive::new(BufReader::with_capacity(BUFFER_BYTES, GzDecoder::new(reader)));
    for entry in tar.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let kind = entry.header().entry_type();
        if !stays_inside(&path) || !(kind.is_dir() || kind.is_file()) {
            return Err(io::Error::other(format!("unexpected entry {}", path.display())));
        } else if !is_wanted(&path) {
            continue;
        } else if kind.is_dir() {
            fs::DirBuilder::new().recursive(true).mode(mode).create(dir.join(path))?;
            continue;
        }
        let to = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode & 0o640)
            .open(dir.join(path))?;
        let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
        io::copy(&mut entry, &mut to)?;
        to.flush()?;
    }
    Ok(())
}
