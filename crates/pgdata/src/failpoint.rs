//! Failpoints, at which a test can kill the agent: between a decision and its effect, and between
//! the effect and its report. `tests/tests/interrupted_agents.rs` lists them.
//!
//! Only builds with the feature `fault-injection` contain them; releases are built without it. The
//! environment variable `HOWDAH_TEST_DIE_AT` names a file that contains a failpoint, for example
//! `Promote reserved`. The first agent that reaches this failpoint removes the file, and kills
//! itself with SIGKILL. With `wait` after the failpoint, it instead gives the file the extension
//! `reached`, and continues when the test has removed that.

use howdah_core::member::host::HostRequest;

#[cfg(not(feature = "fault-injection"))]
pub const fn point(_: &str, _: &str) {}

#[cfg(not(feature = "fault-injection"))]
pub const fn of_request(_: &HostRequest, _: &str) {}

#[cfg(feature = "fault-injection")]
pub fn of_request(request: &HostRequest, stage: &str) {
    let name = match request {
        HostRequest::Propose { command, .. } => match &**command {
            howdah_core::Command::AdvanceUpgrade(step) => format!("Upgrade{:?}", step.change),
            other => format!("{other:?}"),
        },
        HostRequest::Upgrade { step, .. } => format!("Upgrade{step:?}"),
        other => format!("{other:?}"),
    };
    point(name.split([' ', '(']).next().unwrap_or_default(), stage);
}

#[cfg(feature = "fault-injection")]
pub fn point(request: &str, stage: &str) {
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    let Some(file) = std::env::var_os("HOWDAH_TEST_DIE_AT") else { return };
    let wanted = std::fs::read_to_string(&file).unwrap_or_default();
    let reached = std::path::Path::new(&file).with_extension("reached");
    // Only the agent that removes or renames the file is affected.
    match wanted.trim().strip_prefix(&format!("{request} {stage}")) {
        Some("") if std::fs::remove_file(&file).is_ok() => {
            tracing::warn!("killing this agent at the failpoint `{request} {stage}`");
            let _ = kill(Pid::this(), Signal::SIGKILL);
        }
        Some(" wait") if std::fs::rename(&file, &reached).is_ok() => {
            tracing::warn!("waiting at the failpoint `{request} {stage}`");
            while reached.exists() {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        }
        _ => {}
    }
}

/// Whether a test wants PostgreSQL without Howdah's library, to show that it notices that.
#[cfg(feature = "fault-injection")]
pub fn omits_library() -> bool {
    std::env::var_os("HOWDAH_TEST_WITHOUT_LIBRARY").is_some()
}

#[cfg(not(feature = "fault-injection"))]
pub const fn omits_library() -> bool {
    false
}

/// Whether a test wants a copy that keeps pages without this condition, to show that it notices that.
#[cfg(feature = "fault-injection")]
pub fn omits_proof(condition: &str) -> bool {
    static OMITTED: std::sync::LazyLock<Option<String>> =
        std::sync::LazyLock::new(|| std::env::var("HOWDAH_TEST_WITHOUT_PROOF").ok());
    OMITTED.as_deref() == Some(condition)
}

#[cfg(not(feature = "fault-injection"))]
pub const fn omits_proof(_: &str) -> bool {
    false
}
