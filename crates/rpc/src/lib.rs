//! gRPC types, connections between members, and the authentication and authorization of every call.
//!
//! The Raft group uses `raft`, the members' agents `peer`, and commands and other programs `control`.

pub mod access;
pub mod auth_layer;
pub mod channel;
mod connection_limit;
pub mod convert;
pub mod error_reason;
pub mod incoming;
pub mod known_members;
pub mod log_throttle;
pub mod peer_client;
pub mod permissions;
pub mod status_stream;

/// Messages and services of `howdah.raft.v1`.
pub mod raft {
    #![allow(missing_docs, clippy::all, clippy::unwrap_used, clippy::too_many_lines)]
    tonic::include_proto!("howdah.raft.v1");
}

/// Messages and services of `howdah.peer.v1`.
pub mod peer {
    #![allow(missing_docs, clippy::all, clippy::unwrap_used, clippy::too_many_lines)]
    tonic::include_proto!("howdah.peer.v1");
}

/// Messages and services of `howdah.control.v1`.
pub mod control {
    #![allow(missing_docs, clippy::all, clippy::unwrap_used, clippy::too_many_lines)]
    tonic::include_proto!("howdah.control.v1");
}

/// Encoded descriptors of all services, for reflection and for the compatibility test.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
