//! The configuration of a cluster.

use std::collections::BTreeMap;

/// By default, a cluster has the settings that `howdah init` writes.
#[derive(Clone, Debug)]
pub struct Options {
    pub members: u16,
    /// The cluster also has the witness `w`.
    pub witness: bool,
    /// Duration of the lease in seconds.
    pub ttl: u64,
    /// With `None`, the file has neither this key nor, unless `is_strict`, `synchronous_mode_strict`.
    pub synchronous_mode: Option<String>,
    /// The value of `synchronous_mode_strict`.
    pub is_strict: bool,
    /// The servers have less memory and fewer connections than by default, and load no JIT compiler.
    pub has_small_servers: bool,
    /// Additional flags of `howdah run`.
    pub flags: Vec<&'static str>,
    /// Additional environment variables of `howdah run`.
    pub env: BTreeMap<String, String>,
    /// YAML that is appended to the configuration file. Indented keys belong to `bootstrap`, the last section there.
    pub extra: String,
    /// More entries for `bootstrap.dcs`, in the form `, key: value`.
    pub dcs: String,
    /// More entries for `proxy`, in the same form.
    pub proxy: String,
    /// More entries for `restapi`, in the same form.
    pub rest: String,
}

impl Options {
    /// These values of `synchronous_mode` and `synchronous_mode_strict`.
    pub fn synchronous(mode: &str, is_strict: bool) -> Self {
        Self { synchronous_mode: Some(mode.to_owned()), is_strict, ..Self::default() }
    }

    /// Asynchronous replication, and failovers that wait for the lease.
    pub fn asynchronous() -> Self {
        Self::synchronous("off", false)
    }

    /// Servers of the usual size, and the usual level of the log, for measurements.
    pub fn of_new_cluster() -> Self {
        let log = std::env::var("HOWDAH_LOG").unwrap_or_else(|_| "info,openraft=off".to_owned());
        let env = [("HOWDAH_LOG".to_owned(), log)].into();
        Self { has_small_servers: false, env, ..Self::default() }
    }

    /// Adds entries to `bootstrap.dcs`.
    #[must_use]
    pub fn and(self, dcs: &str) -> Self {
        Self { dcs: self.dcs + dcs, ..self }
    }

    /// By default, an early election follows a silence of 0.7 s, which a busy machine can cause. This chooses the longest time
    /// that is still early, unless the test has chosen one, or judges speed.
    #[must_use]
    pub fn patient(self) -> Self {
        let is_chosen = self.dcs.contains("failover_after") || crate::test_env::judges_speed();
        if is_chosen || self.mode() == "off" {
            return self;
        }
        let after_ms = self.ttl.min(5) * 500;
        self.and(&format!(", failover_after: {after_ms}ms"))
    }

    fn mode(&self) -> &str {
        self.synchronous_mode.as_deref().unwrap_or("quorum")
    }

    /// The entries of `bootstrap.dcs`.
    pub(crate) fn settings(&self) -> String {
        let Self { ttl, is_strict, dcs, .. } = self;
        let mode = match self.synchronous_mode.as_deref() {
            None if *is_strict => ", synchronous_mode_strict: true".to_owned(),
            None => String::new(),
            Some("off") => ", synchronous_mode: off".to_owned(),
            Some(mode) => {
                format!(", synchronous_mode: {mode}, synchronous_mode_strict: {is_strict}")
            }
        };
        format!("ttl: {ttl}{mode}{dcs}")
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            members: 3,
            witness: false,
            ttl: 5,
            synchronous_mode: None,
            is_strict: false,
            has_small_servers: true,
            flags: Vec::new(),
            env: BTreeMap::new(),
            extra: String::new(),
            dcs: String::new(),
            proxy: String::new(),
            rest: String::new(),
        }
    }
}
