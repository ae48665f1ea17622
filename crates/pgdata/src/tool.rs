//! Runs PostgreSQL's programs, pgBackRest and the user's scripts as child processes.
//!
//! Dropping the future ends the program, so a caller can set a time limit. Variables for libpq are
//! removed from the environment: a user's settings for psql must not make a copy use another
//! server. Messages are in English, because they are parsed.

mod blocking;
pub(crate) mod stall;

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures::future::BoxFuture;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, Uid, User};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

type OnLine<'a> = &'a mut (dyn FnMut(&str) + Send);

/// How many of the last lines of the error output become part of the error message.
const TAIL_LINES: usize = 12;
/// Limit of the standard output in bytes. The rest is discarded.
const MAX_STDOUT: u64 = 64 << 20;
/// Limit of a line of the error output in bytes.
const MAX_MESSAGE: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    #[error("cannot run {}: {source}; check postgresql.bin_dir", program.display())]
    Spawn { program: PathBuf, source: std::io::Error },
    #[error("cannot read the output of {}: {source}", program.display())]
    Output { program: PathBuf, source: std::io::Error },
    #[error("{} has made no progress for {} s", program.display(), limit.as_secs())]
    Stalled { program: PathBuf, limit: Duration },
    #[error("{} failed ({status}): {message}", program.display())]
    Failed {
        program: PathBuf,
        status: ExitStatus,
        /// The last lines of the error output.
        message: String,
    },
}

impl ToolError {
    /// The cause for a script of the user, to which the hint about PostgreSQL's programs does not apply.
    pub fn of_script(&self) -> String {
        std::error::Error::source(self).map_or_else(|| self.to_string(), ToString::to_string)
    }
}

/// Result of a helper program.
#[derive(Clone, Debug)]
pub struct Finished {
    pub status: ExitStatus,
    pub stdout: String,
    /// The last lines of the error output.
    pub message: String,
}

/// A call of a helper program.
pub struct Tool {
    program: PathBuf,
    args: Vec<OsString>,
    envs: Vec<(&'static str, OsString)>,
    dir: Option<PathBuf>,
    user: Option<User>,
    keeps_environment: bool,
    is_urgent: bool,
    stall_limit: Option<stall::Limit>,
    stdin: Option<Stdio>,
    stdout: Option<Stdio>,
}

/// Kills a process group when it is dropped. pg_basebackup streams WAL in a child process, which would otherwise continue.
struct Group(Option<Pid>);

impl Group {
    fn of(leader: &tokio::process::Child) -> Self {
        Self(leader.id().and_then(|pid| pid.try_into().ok()).map(Pid::from_raw))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // Fails only if all processes have ended.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

impl Tool {
    pub fn at(program: PathBuf) -> Self {
        Self {
            program,
            args: Vec::new(),
            envs: vec![("LC_ALL", "C".into())],
            dir: None,
            user: None,
            keeps_environment: false,
            is_urgent: false,
            stall_limit: None,
            stdin: None,
            stdout: None,
        }
    }

    /// If this process is root, runs the program as PostgreSQL's user. Root must not run a program that this user may have
    /// replaced.
    pub fn as_user(self, user: &User) -> Self {
        Self { user: Some(user.clone()), ..self }
    }

    /// Keeps the locale and the variables that begin with `PG`, which a user's command may need.
    pub fn with_environment(mut self) -> Self {
        self.envs.retain(|(name, _)| *name != "LC_ALL");
        Self { keeps_environment: true, ..self }
    }

    /// Lets a short program keep the agent's priority, because a failover waits for it.
    pub fn urgent(self) -> Self {
        Self { is_urgent: true, ..self }
    }

    /// Ends the program if it neither reads nor writes anything for this long.
    pub fn with_stall_limit(self, limit: Duration) -> Self {
        Self { stall_limit: Some(stall::Limit::WithoutTransfer(limit)), ..self }
    }

    /// Ends the program if it waits for longer than the present value of `limit`, whatever its children do.
    pub fn with_idle_limit(self, limit: tokio::sync::watch::Receiver<Duration>) -> Self {
        Self { stall_limit: Some(stall::Limit::Asleep(limit)), ..self }
    }

    /// Ends the program if none of its processes runs for longer than the present value of `limit`.
    pub fn with_hang_limit(self, limit: tokio::sync::watch::Receiver<Duration>) -> Self {
        Self { stall_limit: Some(stall::Limit::Motionless(limit)), ..self }
    }

    pub fn with_input(self, file: std::fs::File) -> Self {
        Self { stdin: Some(file.into()), ..self }
    }

    /// Sets the working directory.
    pub fn in_dir(mut self, dir: &Path) -> Self {
        self.dir = Some(dir.to_owned());
        self
    }

    /// Adds an argument. It must not be a secret, because every process can read it.
    pub fn arg(mut self, arg: impl AsRef<OsStr>) -> Self {
        self.args.push(arg.as_ref().to_owned());
        self
    }

    pub fn args(self, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        args.into_iter().fold(self, Self::arg)
    }

    /// Adds `--name=path`.
    pub fn path_arg(self, option: &str, path: &Path) -> Self {
        let mut arg = OsString::from(option);
        arg.push("=");
        arg.push(path);
        self.arg(arg)
    }

    pub fn env(mut self, name: &'static str, value: impl AsRef<OsStr>) -> Self {
        self.envs.retain(|(n, _)| *n != name);
        self.envs.push((name, value.as_ref().to_owned()));
        self
    }

    /// Uses the locale of the environment instead of C. Messages are still in English, unless the
    /// environment sets `LC_ALL`.
    pub fn own_locale(mut self) -> Self {
        self.envs.retain(|(n, _)| *n != "LC_ALL");
        self.env("LC_MESSAGES", "C")
    }

    /// Runs the program, passes each line of its error output to `line`, and fails if the program
    /// fails.
    pub async fn run(self, line: impl FnMut(&str) + Send) -> Result<Finished, ToolError> {
        let program = self.program.clone();
        let finished = self.run_unchecked(line).await?;
        if finished.status.success() {
            return Ok(finished);
        }
        Err(ToolError::Failed { program, status: finished.status, message: finished.message })
    }

    /// Runs both programs, and passes the standard output of this one to `reader`. Fails if either fails.
    pub async fn pipe_to(mut self, mut reader: Self) -> Result<(), ToolError> {
        let program = self.program.clone();
        let (output, input) =
            std::io::pipe().map_err(|source| ToolError::Spawn { program, source })?;
        (self.stdout, reader.stdin) = (Some(input.into()), Some(output.into()));
        match tokio::join!(self.run(|_| ()), reader.run(|_| ())) {
            // If the reader ends first, the writer fails without a cause of its own.
            (Err(ToolError::Failed { message, .. }), Err(why))
                if message.is_empty() || message.contains("Broken pipe") =>
            {
                Err(why)
            }
            (written, read) => written.and(read).map(drop),
        }
    }

    /// Runs the program with the output of this process. Programs that it starts in the background can continue.
    pub async fn status(self) -> std::io::Result<ExitStatus> {
        let mut child = self.command().spawn()?;
        let mut group = Group::of(&child);
        let status = child.wait().await?;
        group.0 = None;
        Ok(status)
    }

    fn command(self) -> Command {
        let mut command = Command::from(self.blocking_command());
        command.kill_on_drop(true).process_group(0);
        command
    }

    fn blocking_command(self) -> std::process::Command {
        let Self { program, args, envs, dir, user, keeps_environment, is_urgent, stdin, .. } = self;
        let mut command = std::process::Command::new(&program);
        if let Some(user) = user
            && Uid::effective().is_root()
        {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).current_dir("/");
        }
        if !is_urgent {
            howdah_guard::priority::lower(&mut command);
        }
        for (name, _) in std::env::vars_os() {
            let is_password = |n: &str| {
                (n.starts_with("HOWDAH_") || n.starts_with("PATRONI_")) && n.ends_with("_PASSWORD")
            };
            if name
                .to_str()
                .is_some_and(|n| n.starts_with("PG") && !keeps_environment || is_password(n))
            {
                command.env_remove(&name);
            }
        }
        command.args(&args).envs(envs).stdin(stdin.unwrap_or_else(Stdio::null));
        if let Some(dir) = dir {
            command.current_dir(dir);
        }
        command
    }

    /// Like [`Tool::run`], but a failure of the program is only visible in the status.
    pub async fn run_unchecked(
        self,
        mut line: impl FnMut(&str) + Send,
    ) -> Result<Finished, ToolError> {
        self.run_boxed(None, &mut line).await
    }

    /// Like [`Tool::run_unchecked`], but passes each line of the standard output to `out`, so that only a line has a limit.
    pub async fn run_streaming(
        self,
        mut out: impl FnMut(&str) + Send,
        mut line: impl FnMut(&str) + Send,
    ) -> Result<Finished, ToolError> {
        self.run_boxed(Some(&mut out), &mut line).await
    }

    /// Without the box, each crate that runs a program would compile this code again.
    #[inline(never)]
    fn run_boxed<'a>(
        self,
        out: Option<OnLine<'a>>,
        line: OnLine<'a>,
    ) -> BoxFuture<'a, Result<Finished, ToolError>> {
        Box::pin(self.run_reading(out, line))
    }

    /// Without `out`, the standard output is part of the result.
    async fn run_reading(
        mut self,
        out: Option<OnLine<'_>>,
        line: OnLine<'_>,
    ) -> Result<Finished, ToolError> {
        let program = self.program.clone();
        let stall_limit = self.stall_limit.take();
        let stdout = self.stdout.take().unwrap_or_else(Stdio::piped);
        let mut command = self.command();
        command.stdout(stdout).stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .map_err(|source| ToolError::Spawn { program: program.clone(), source })?;
        // It has ends of pipes, which only the program may keep open.
        drop(command);
        let mut group = Group::of(&child);
        let stdout = child.stdout.take();
        let stderr = child.stderr.take().expect("stderr is a pipe");
        let mut tail = Vec::new();
        let mut on_line = |text: &str| {
            line(text);
            if tail.len() == TAIL_LINES {
                tail.remove(0);
            }
            tail.push(text.to_owned());
        };
        let read_stdout = async {
            let Some(stdout) = stdout else { return Ok(String::new()) };
            match out {
                Some(out) => {
                    read_lines(stdout, MAX_STDOUT as usize, out).await.map(|()| String::new())
                }
                None => read_all(stdout).await,
            }
        };
        let both =
            async { tokio::try_join!(read_stdout, read_lines(stderr, MAX_MESSAGE, &mut on_line)) };
        let output = |source| ToolError::Output { program: program.clone(), source };
        let (stdout, ()) = tokio::select! {
            read = both => read.map_err(output)?,
            limit = stall::until_stalled(child.id(), stall_limit) => {
                return Err(ToolError::Stalled { program, limit });
            }
        };
        let status = child.wait().await.map_err(output)?;
        // The number can now be given to another process.
        group.0 = None;
        Ok(Finished { status, stdout, message: tail.join(" | ") })
    }
}

async fn read_all(mut from: impl AsyncRead + Unpin) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    (&mut from).take(MAX_STDOUT).read_to_end(&mut bytes).await?;
    tokio::io::copy(&mut from, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Calls `on_line` for each line. A carriage return also ends a line, because each progress report
/// overwrites the previous one.
async fn read_lines(
    mut from: impl AsyncRead + Unpin,
    max_bytes: usize,
    on_line: OnLine<'_>,
) -> std::io::Result<()> {
    let mut buffer = [0_u8; 4096];
    let mut line = Vec::new();
    let mut flush = |line: &mut Vec<u8>| {
        let text = String::from_utf8_lossy(line);
        if !text.trim_end().is_empty() {
            on_line(text.trim_end());
        }
        line.clear();
    };
    loop {
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            flush(&mut line);
            return Ok(());
        }
        for &byte in &buffer[..count] {
            // The limit bounds the memory if the program never ends a line.
            if byte == b'\n' || byte == b'\r' || line.len() >= max_bytes {
                flush(&mut line);
            } else {
                line.push(byte);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reports_lines_status_and_output() {
        let shell = |script: &str| Tool::at("/bin/sh".into()).arg("-c").arg(script);
        let mut lines = Vec::new();
        let done = shell("echo out; printf 'a\\rb\\nc' >&2; exit 3");
        let error = done.run(|l| lines.push(l.to_owned())).await.unwrap_err();
        assert_eq!(lines, ["a", "b", "c"]);
        assert!(error.to_string().contains("a | b | c"), "{error}");
        let done = shell("echo $LC_ALL$PGX").env("PGX", "x").run(|_| ()).await.unwrap();
        assert_eq!(done.stdout, "Cx\n");
        let none = Tool::at("/nonexistent/howdah".into()).run(|_| ()).await.unwrap_err();
        assert!(none.to_string().contains("bin_dir"), "{none}");
    }

    #[tokio::test]
    async fn the_stall_limit_ends_only_a_program_without_progress() {
        let run = |script: &str| {
            let shell = Tool::at("/bin/sh".into()).arg("-c").arg(script);
            shell.with_stall_limit(Duration::from_secs(2)).run(|_| ())
        };
        let (slow, hanging) =
            tokio::join!(run("for _ in `seq 30`; do echo; sleep 0.1; done"), run("sleep 600"));
        assert_eq!(slow.unwrap().stdout.len(), 30);
        assert!(matches!(hanging, Err(ToolError::Stalled { .. })), "{hanging:?}");
    }

    #[tokio::test]
    async fn the_hang_limit_spares_a_program_whose_child_works() {
        let run = |script| {
            let limit = tokio::sync::watch::channel(Duration::from_secs(2)).1;
            Tool::at("sh".into()).arg("-c").arg(script).with_hang_limit(limit).run(|_| ())
        };
        let (hanging, working) =
            tokio::join!(run("sleep 600; :"), run("(for i in $(seq 30); do sleep 0.1; done); :"));
        assert!(matches!(hanging, Err(ToolError::Stalled { .. })), "{hanging:?}");
        working.unwrap();
    }

    #[tokio::test]
    async fn a_program_that_only_waits_is_ended_although_its_child_is_busy() {
        let run = |script| {
            let limit = tokio::sync::watch::channel(Duration::from_secs(2)).1;
            Tool::at("sh".into()).arg("-c").arg(script).with_idle_limit(limit).run(|_| ())
        };
        let (waiting, working) = tokio::join!(
            run("(while :; do echo; sleep 0.1; done); :"),
            run("for i in $(seq 30); do sleep 0.1; done")
        );
        assert!(matches!(waiting, Err(ToolError::Stalled { .. })), "{waiting:?}");
        working.unwrap();
    }
}
