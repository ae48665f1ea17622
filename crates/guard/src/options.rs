use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use howdah_core::options::vip::Vip;

/// Whether PostgreSQL gets a control group of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CgroupMode {
    /// If the permissions are sufficient. Otherwise, the guard finds processes by their parents.
    #[default]
    Auto,
    Off,
}

#[derive(Clone, Debug)]
pub struct GuardOptions {
    /// Whether the agent is restarted when it ends. `false` is for tests and for troubleshooting.
    pub agent_restart: bool,
    /// The user to run as when started as root: user id, primary group, and the name, from which
    /// the other groups follow. `None`: keep the current user, which must not be root.
    pub drop_to: Option<(u32, u32, String)>,
    pub use_cgroup: CgroupMode,
    /// How long the agent may take to hand over and stop after SIGTERM. After that, everything is
    /// killed.
    pub stop_grace: Duration,
    /// An agent that has sent no request for this long, and sends none in another quarter of this
    /// time, hangs and is killed. A healthy one sends a request every few seconds.
    pub agent_timeout: Duration,
    /// Whether the guard gets SIGTERM when its own parent ends.
    pub parent_death: bool,
    /// The virtual address that moves with the primary.
    pub vip: Option<Vip>,
}

impl Default for GuardOptions {
    fn default() -> Self {
        Self {
            agent_restart: true,
            drop_to: None,
            use_cgroup: CgroupMode::Auto,
            stop_grace: Duration::from_secs(120),
            agent_timeout: Duration::from_secs(30),
            parent_death: false,
            vip: None,
        }
    }
}

/// Exit code of an agent whose successor is to be the installed program.
pub const EXIT_FOR_INSTALLED: u8 = 76;

/// The program that runs as the agent. It finds its connection to the guard with `HOWDAH_GUARD_FD`.
#[derive(Clone, Debug)]
pub struct AgentCommand {
    pub program: PathBuf,
    /// Without the program's name.
    pub args: Vec<OsString>,
    /// Replaces `program` after an agent has ended with [`EXIT_FOR_INSTALLED`].
    pub installed: Option<PathBuf>,
}

impl AgentCommand {
    /// The guard's own executable. `/proc/self/exe` also works if the file was replaced, and if the
    /// user to run as cannot access its directory.
    pub fn own_executable(args: Vec<OsString>) -> Self {
        Self { program: PathBuf::from("/proc/self/exe"), args, installed: None }
    }
}
