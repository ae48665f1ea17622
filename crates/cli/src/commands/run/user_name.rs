//! Gives a name to a user id that has none, as with `docker run --user`. `initdb` and peer authentication need one.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::{User, getegid, geteuid};

use crate::failure::Failure;

const USERS: &str = "NSS_WRAPPER_PASSWD";

/// Returns if the user has a name. Otherwise, executes this program again with nss_wrapper, which provides one.
pub(super) fn ensure() -> Result<(), Failure> {
    let uid = geteuid();
    let gid = getegid();
    // After an error, such as that of a directory server, the agent tries again.
    if !matches!(User::from_uid(uid), Ok(None)) {
        return Ok(());
    }
    let unusable = |why: String| {
        Failure::Unusable(format!(
            "user id {uid} has no name, which PostgreSQL needs; add it to /etc/passwd, or {why}"
        ))
    };
    if std::env::var_os(USERS).is_some() {
        return Err(unusable(format!("to the file in {USERS}")));
    }
    let library =
        library().ok_or_else(|| unusable("install nss_wrapper (libnss-wrapper)".to_owned()))?;
    let write = || {
        let dir = crate::own_files::scratch_dir()?.keep();
        fs::write(
            dir.join("passwd"),
            format!("postgres:x:{uid}:{gid}::/var/lib/postgresql:/bin/sh\n"),
        )?;
        fs::write(dir.join("group"), format!("postgres:x:{gid}:\n")).map(|()| dir)
    };
    let dir = write().map_err(|why| unusable(format!("make /dev/shm or /tmp writable ({why})")))?;
    let preloaded = std::env::var("LD_PRELOAD").unwrap_or_default();
    let program = std::env::current_exe().map_err(Failure::io("cannot find this program"))?;
    let error = Command::new(program)
        .args(std::env::args_os().skip(1))
        .env("LD_PRELOAD", format!("{} {preloaded}", library.display()))
        .env(USERS, dir.join("passwd"))
        .env("NSS_WRAPPER_GROUP", dir.join("group"))
        .exec();
    Err(Failure::io("cannot execute this program again")(error))
}

fn library() -> Option<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let paths =
        [&debian, "/usr/lib64", "/usr/lib"].map(|dir| Path::new(dir).join("libnss_wrapper.so"));
    paths.into_iter().find(|path| path.exists())
}
