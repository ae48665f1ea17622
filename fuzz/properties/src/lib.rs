//! The fuzz targets. Each one passes arbitrary bytes to a part of Howdah that reads such input, and
//! checks properties of the result.
//!
//! A target panics if a property does not hold, and returns whether the input was accepted. The
//! result depends only on the input. The tests of this crate run the targets with the
//! corpus, with earlier failures and with random inputs; `tools/fuzz` runs them with libFuzzer.

// tier: gate

mod apply;
mod beats;
mod certificate;
mod cluster_status;
mod conf_text;
mod config;
mod conninfo;
mod control_data;
mod data_files;
mod decide;
mod draw;
mod environment;
mod guard_wire;
mod history;
mod netlink;
mod procfs;
mod proxy_header;
mod raft_message;
mod raft_store;
mod rest;
mod session;
mod situation;
mod startup_packet;
mod tool_output;
mod wal_pages;

pub use apply::apply;
pub use beats::beats;
pub use certificate::certificate;
pub use cluster_status::cluster_status;
pub use conf_text::conf_text;
pub use config::config;
pub use conninfo::conninfo;
pub use control_data::control_data;
pub use data_files::data_files;
pub use decide::decide;
pub use environment::environment;
pub use guard_wire::guard_wire;
pub use history::history;
pub use netlink::netlink;
pub use procfs::procfs;
pub use proxy_header::proxy_header;
pub use raft_message::raft_message;
pub use raft_store::raft_store;
pub use rest::rest;
pub use session::session;
pub use startup_packet::startup_packet;
pub use tool_output::tool_output;
pub use wal_pages::wal_pages;

/// The name of a target, and its function.
pub type Target = (&'static str, fn(&[u8]) -> bool);

pub const TARGETS: [Target; 23] = [
    ("apply", apply),
    ("beats", beats),
    ("certificate", certificate),
    ("conf_text", conf_text),
    ("config", config),
    ("conninfo", conninfo),
    ("control_data", control_data),
    ("data_files", data_files),
    ("decide", decide),
    ("environment", environment),
    ("guard_wire", guard_wire),
    ("history", history),
    ("netlink", netlink),
    ("cluster_status", cluster_status),
    ("procfs", procfs),
    ("proxy_header", proxy_header),
    ("raft_message", raft_message),
    ("raft_store", raft_store),
    ("rest", rest),
    ("session", session),
    ("startup_packet", startup_packet),
    ("tool_output", tool_output),
    ("wal_pages", wal_pages),
];

/// Separates the parts of an input.
pub const SEPARATOR: &[u8] = b"\n=====\n";

/// Splits an input into at most `most` parts; the last one contains the rest.
fn parts(bytes: &[u8], most: usize) -> Vec<&[u8]> {
    let (mut parts, mut rest) = (Vec::new(), bytes);
    while parts.len() + 1 < most {
        let Some(at) = rest.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) else {
            break;
        };
        parts.push(&rest[..at]);
        rest = &rest[at + SEPARATOR.len()..];
    }
    parts.push(rest);
    parts
}

/// Replaces invalid UTF-8, as Howdah does when it reads files that can contain it.
fn text(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}
