//! What the configuration must know of the replicated log.

/// Maximum size of a command in the log, as JSON, in bytes. Members of the previous release reject longer ones.
pub const MAX_COMMAND_BYTES: usize = 64 * 1024;

/// Name of the agent's socket, which is in the directory of the Raft store.
pub const SOCKET: &str = "control";

/// Maximum number of voters in the Raft group. Further members join it without a vote.
pub const MAX_VOTERS: usize = 5;

/// Name of the file in the directory of the Raft store with which `howdah adopt` requests a new Raft group.
pub const ADOPT: &str = "adopt";
