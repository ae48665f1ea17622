//! The user's scripts. They have Patroni's names and arguments; docs/scripts.md describes them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::tool::Tool;

/// The cause of a failure, for an event. The output can contain secrets, and all viewers can read events.
pub const OUTPUT_IS_IN_LOG: &str = "its output is in the member's log";

/// A program and its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    program: String,
    args: Vec<String>,
}

impl Script {
    /// `None` if there are no words.
    pub fn new(words: Vec<String>) -> Option<Self> {
        let mut words = words.into_iter();
        Some(Self { program: words.next()?, args: words.collect() })
    }

    pub fn program(&self) -> &str {
        &self.program
    }

    pub fn tool(&self) -> Tool {
        self.args.iter().fold(Tool::at(self.program.clone().into()).with_environment(), Tool::arg)
    }

    /// Runs the script with further arguments, and kills it after `limit`. Its output goes to Howdah's.
    pub async fn run(&self, args: &[&str], limit: Duration) -> Result<(), String> {
        let tool = args.iter().fold(self.tool(), Tool::arg);
        match tokio::time::timeout(limit, tool.status()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("{} failed ({status})", self.program)),
            Ok(Err(why)) => Err(format!("cannot run {}: {why}", self.program)),
            Err(_) => Err(format!("{} did not end within {limit:?}", self.program)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Callback {
    Start,
    Stop,
    Restart,
    Reload,
    RoleChange,
}

impl Callback {
    pub const ALL: [Self; 5] =
        [Self::Start, Self::Stop, Self::Restart, Self::Reload, Self::RoleChange];

    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "on_start",
            Self::Stop => "on_stop",
            Self::Restart => "on_restart",
            Self::Reload => "on_reload",
            Self::RoleChange => "on_role_change",
        }
    }
}

/// A command that fills an empty data directory, usually from a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Method {
    /// The name of its section in the configuration.
    pub name: String,
    pub script: Script,
    /// The other keys of this section, as `--KEY=VALUE`.
    pub options: Vec<String>,
    /// It does not get the options that Howdah adds, such as `--datadir`.
    pub no_params: bool,
    /// For a new cluster: the parameters of the recovery.
    pub recovery: BTreeMap<String, String>,
    /// For a new cluster: the parameters of the recovery that the command has written apply.
    pub keeps_recovery: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hooks {
    pub callbacks: BTreeMap<Callback, Script>,
    pub pre_promote: Option<Script>,
    pub before_stop: Option<Script>,
    pub post_bootstrap: Option<Script>,
    /// Replaces initdb.
    pub bootstrap: Option<Method>,
    /// Tried before pg_basebackup.
    pub replica_methods: Vec<Method>,
    /// Like `replica_methods`, for the copy of a standby cluster's source.
    pub source_methods: Vec<Method>,
}

impl Hooks {
    /// The scripts, by their keys in the configuration.
    pub fn all(&self) -> BTreeMap<String, &Script> {
        let others = [
            ("postgresql.pre_promote", &self.pre_promote),
            ("postgresql.before_stop", &self.before_stop),
            ("bootstrap.post_bootstrap", &self.post_bootstrap),
        ];
        let others =
            others.into_iter().filter_map(|(key, script)| Some((key.to_owned(), script.as_ref()?)));
        let key = |callback: &Callback| format!("postgresql.callbacks.{}", callback.name());
        let methods = self
            .replica_methods
            .iter()
            .chain(&self.source_methods)
            .map(|method| ("postgresql", method));
        let methods = methods.chain(self.bootstrap.iter().map(|method| ("bootstrap", method)));
        let methods =
            methods.map(|(section, method)| (format!("{section}.{}", method.name), &method.script));
        let callbacks = self.callbacks.iter().map(|(callback, script)| (key(callback), script));
        callbacks.chain(others).chain(methods).collect()
    }
}
