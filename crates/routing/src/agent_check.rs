//! HAProxy's agent check: a port that reports whether this member can serve as primary or replica.
//! HAProxy reacts to it faster than to the health checks over REST.
//!
//! Runs if `proxy.agent_check` is configured. HAProxy connects, sends the role that it asks about
//! (`primary` or `replica`, configured with `agent-send`), and reads one line. HAProxy's
//! documentation describes the format under "agent-check".
//!
//! The word `weight` after the role asks for a weight instead of `ready` or `drain`, which would end a
//! maintenance that an operator has started. Other requests still get these two words: a running
//! HAProxy may have got `drain` from version 0.1.0, and only `ready` ends that state.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::MemberName;
use howdah_proxy::route::{ReadExclusion, Topology};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

/// Concurrent checks. HAProxy has one in progress for each of its servers.
const MAX_CHECKS: usize = 64;
/// How long a check may take to send its request.
const REQUEST_LIMIT: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn serve(
    listener: Arc<TcpListener>,
    me: MemberName,
    topologies: watch::Receiver<Topology>,
) {
    let limit = Arc::new(Semaphore::new(MAX_CHECKS));
    loop {
        let Ok(permit) = limit.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let me = me.clone();
                let topologies = topologies.clone();
                tokio::spawn(async move {
                    // HAProxy repeats a check that fails.
                    let _ = tokio::time::timeout(REQUEST_LIMIT * 2, check(stream, &me, topologies))
                        .await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept an agent check");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn check(
    mut stream: TcpStream,
    me: &MemberName,
    topologies: watch::Receiver<Topology>,
) -> std::io::Result<()> {
    let mut request = Vec::new();
    let read = async {
        while !request.contains(&b'\n') && request.len() < 64 {
            if stream.read_buf(&mut request).await? == 0 {
                break;
            }
        }
        std::io::Result::Ok(())
    };
    // A check without a request is for the primary.
    if let Ok(read) = tokio::time::timeout(REQUEST_LIMIT, read).await {
        read?;
    }
    let response = response(&topologies.borrow().clone(), me, &request);
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

/// The server's status in HAProxy's format, with the reason after `#`. Control characters are
/// replaced, so that the response is always a single line.
pub(crate) fn response(topology: &Topology, me: &MemberName, request: &[u8]) -> String {
    let wants_weight = request.trim_ascii_end().ends_with(b" weight");
    let (open, closed) = if wants_weight { ("100%", "0%") } else { ("ready", "drain") };
    let line = match status(topology, me, request.starts_with(b"replica")) {
        Status::Up => format!("up {open}"),
        Status::NoNewSessions(why) => format!("up {closed} #{why}"),
        Status::Down(why) => format!("down #{why}"),
    };
    format!("{}\n", line.replace(char::is_control, " "))
}

enum Status {
    Up,
    /// Existing sessions may stay.
    NoNewSessions(String),
    Down(String),
}

fn status(topology: &Topology, me: &MemberName, replica: bool) -> Status {
    if replica {
        let own = topology.members.iter().find(|backend| backend.name == *me);
        return match own.map_or(Some(ReadExclusion::Down), |own| own.read_exclusion) {
            None => Status::Up,
            Some(why @ (ReadExclusion::Behind | ReadExclusion::NotStreaming)) => {
                Status::NoNewSessions(why.to_string())
            }
            Some(why) => Status::Down(why.to_string()),
        };
    }
    match &topology.leader {
        None => Status::Down(topology.why_none.to_string()),
        Some(leader) if leader.name != *me => {
            Status::Down(format!("{} is the leader", leader.name))
        }
        Some(leader) if leader.handing_over => {
            Status::NoNewSessions("switchover or restart in progress".to_owned())
        }
        Some(leader) if !leader.open => Status::Down(leader.why_not.to_string()),
        Some(_) => Status::Up,
    }
}

#[cfg(test)]
mod tests {
    use howdah_proxy::route::{Backend, Leader};

    use super::*;

    #[test]
    fn response_depends_on_the_requested_role() {
        let backend = |name: &str, read_exclusion| Backend {
            name: name.into(),
            serves: true,
            read_exclusion,
            ..Backend::default()
        };
        let mut topology = Topology {
            leader: Some(Leader { name: "n1".into(), open: true, ..Leader::default() }),
            why_none: "an election is open for epoch 2".into(),
            members: vec![backend("n1", Some(ReadExclusion::Leads)), backend("n2", None)],
            ..Topology::default()
        };
        let respond = |topology: &Topology, name: &str, replica| {
            response(topology, &name.into(), if replica { b"replica\n" } else { b"primary\n" })
        };
        assert_eq!(respond(&topology, "n1", false), "up ready\n");
        assert_eq!(respond(&topology, "n1", true), "down #is the leader\n");
        assert_eq!(respond(&topology, "n2", false), "down #n1 is the leader\n");
        assert_eq!(respond(&topology, "n2", true), "up ready\n");
        topology.leader.as_mut().unwrap().handing_over = true;
        topology.members[1].read_exclusion = Some(ReadExclusion::Behind);
        assert_eq!(
            respond(&topology, "n1", false),
            "up drain #switchover or restart in progress\n"
        );
        assert_eq!(respond(&topology, "n2", true), "up drain #is too far behind\n");
        topology.leader = None;
        assert_eq!(respond(&topology, "n1", false), "down #an election is open for epoch 2\n");
        topology.why_none = "none\nup ready".into();
        assert_eq!(respond(&topology, "n1", false), "down #none up ready\n");
    }

    #[test]
    fn a_request_for_a_weight_never_changes_the_administrative_state() {
        for (busy, primary, replica) in [
            (false, "up 100%\n", "up 100%\n"),
            (true, "up 0% #switchover or restart in progress\n", "up 0% #is too far behind\n"),
        ] {
            let leader =
                Leader { name: "n1".into(), open: true, handing_over: busy, ..Leader::default() };
            let read_exclusion = busy.then_some(ReadExclusion::Behind);
            let members = vec![Backend { name: "n2".into(), read_exclusion, ..Backend::default() }];
            let topology = Topology { leader: Some(leader), members, ..Topology::default() };
            assert_eq!(response(&topology, &"n1".into(), b"primary weight\n"), primary);
            assert_eq!(response(&topology, &"n2".into(), b"replica weight\r\n"), replica);
        }
    }
}
