//! Calculates where each port routes. This module performs no I/O.
//!
//! The agent provides a [`Topology`] whenever the replicated log or the status of a member changes;
//! the listeners use the [`Routes`]. [`Write::To`] is always the holder in the applied leader
//! record, and only while it admits clients (rule S9) under the epoch of this record.
//! [`Write::Wait`] contains the reason.

pub use howdah_core::options::proxy::PrimaryReads;
use howdah_core::{BootInstant, Epoch, MemberName};

/// The state of the cluster on which routing depends, from this member's point of view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The holder in the applied leader record. `None`: there is no holder, or its lease is not known
    /// to be valid.
    pub leader: Option<Leader>,
    /// The reason if there is no leader.
    pub why_none: String,
    /// Sorted by name.
    pub members: Vec<Backend>,
    pub primary_reads: PrimaryReads,
    /// The zone of this member; may be empty.
    pub zone: String,
    /// The site of this member; may be empty.
    pub site: String,
    /// This member has no contact with a majority, which the other members may have. Their proxies could then serve a client.
    pub is_cut_off: bool,
}

/// The holder of the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Leader {
    pub name: MemberName,
    /// HOST:PORT of its PostgreSQL.
    pub address: String,
    pub epoch: Epoch,
    /// How long the lease is known to be valid. `None`: it has no time limit, because maintenance
    /// mode is on.
    pub until: Option<BootInstant>,
    /// Whether it admits clients.
    pub open: bool,
    /// Why it does not admit clients; otherwise empty.
    pub why_not: String,
    /// Whether it is about to hand over, or to restart PostgreSQL.
    pub handing_over: bool,
    /// After a switchover: members whose proxies still have sessions with the previous primary.
    pub members_with_old_sessions: Vec<MemberName>,
}

/// A member as a possible server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Backend {
    pub name: MemberName,
    /// HOST:PORT of its PostgreSQL.
    pub address: String,
    /// May be empty.
    pub zone: String,
    /// Empty if the cluster has only one site.
    pub site: String,
    /// Whether it answers queries.
    pub serves: bool,
    /// Why the read-only port does not use it as a standby. `None`: it does.
    pub read_exclusion: Option<ReadExclusion>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReadExclusion {
    /// It is the leader.
    Leads,
    /// It is unreachable, or its PostgreSQL is not a standby that admits clients.
    Down,
    NotStreaming,
    /// Its lag exceeds `max_lag`, or is unknown.
    Behind,
    /// It has the tag `noloadbalance`.
    Tagged,
}

impl std::fmt::Display for ReadExclusion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ReadExclusion::Leads => "is the leader",
            ReadExclusion::Down => "is not available",
            ReadExclusion::NotStreaming => "is not streaming",
            ReadExclusion::Behind => "is too far behind",
            ReadExclusion::Tagged => "has the tag noloadbalance",
        })
    }
}

/// Where the ports route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routes {
    pub write: Write,
    /// Members for the read-only port, the nearest first.
    pub read: Vec<Candidate>,
    /// Why `read` is empty; otherwise empty.
    pub why_no_read: String,
    /// Standbys that are missing in `read` only because of their lag.
    pub lagging: Vec<Candidate>,
    /// Members for the any port, the nearest first.
    pub any: Vec<Candidate>,
    /// See [`Topology::is_cut_off`].
    pub is_cut_off: bool,
}

/// The route of the read-write port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    To(Primary),
    /// Connections wait, for this reason.
    Wait(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Primary {
    pub name: MemberName,
    /// HOST:PORT.
    pub address: String,
    pub epoch: Epoch,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub name: MemberName,
    /// HOST:PORT.
    pub address: String,
    pub distance: Distance,
}

/// How far a server is from this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Distance {
    SameZone,
    OtherZone,
    OtherSite,
}

impl Topology {
    fn distance_to(&self, backend: &Backend) -> Distance {
        if !backend.site.is_empty() && backend.site != self.site {
            Distance::OtherSite
        } else if !self.zone.is_empty() && backend.zone == self.zone {
            Distance::SameZone
        } else {
            Distance::OtherZone
        }
    }
}

/// Calculates the routes of all ports.
pub fn routes(topology: &Topology) -> Routes {
    let primary = topology.leader.as_ref().map(|leader| &leader.name);
    let candidate = |backend: &Backend| Candidate {
        name: backend.name.clone(),
        address: backend.address.clone(),
        distance: topology.distance_to(backend),
    };
    let standbys = || topology.members.iter().filter(|backend| backend.read_exclusion.is_none());
    let with_primary = match topology.primary_reads {
        PrimaryReads::Never => false,
        PrimaryReads::Fallback => standbys().next().is_none(),
        PrimaryReads::Always => true,
    };
    let open = topology.leader.as_ref().is_some_and(|leader| leader.open && !leader.handing_over);
    let leads = |backend: &&Backend| Some(&backend.name) == primary;
    let mut read: Vec<Candidate> = standbys().map(candidate).collect();
    if with_primary && open {
        read.extend(topology.members.iter().filter(leads).map(candidate));
    }
    let mut any: Vec<Candidate> = topology
        .members
        .iter()
        .filter(|backend| if leads(backend) { open } else { backend.serves })
        .map(candidate)
        .collect();
    for list in [&mut read, &mut any] {
        list.sort_by(|a, b| a.distance.cmp(&b.distance).then_with(|| a.name.cmp(&b.name)));
    }
    let why_no_read = if read.is_empty() { why_no_read(&topology.members) } else { String::new() };
    let lags = |backend: &&Backend| backend.read_exclusion == Some(ReadExclusion::Behind);
    let lagging = topology.members.iter().filter(lags).map(candidate).collect();
    let is_cut_off = topology.is_cut_off;
    Routes { write: write(topology), read, why_no_read, lagging, any, is_cut_off }
}

fn write(topology: &Topology) -> Write {
    let Some(leader) = &topology.leader else {
        return Write::Wait(topology.why_none.clone());
    };
    let name = &leader.name;
    if leader.handing_over {
        return Write::Wait(format!("{name} is handing over or restarting"));
    }
    if !leader.open {
        return Write::Wait(leader.why_not.clone());
    }
    if let Some(first) = leader.members_with_old_sessions.first() {
        return Write::Wait(format!("{first} still has sessions with the previous primary"));
    }
    Write::To(Primary { name: name.clone(), address: leader.address.clone(), epoch: leader.epoch })
}

fn why_no_read(members: &[Backend]) -> String {
    let reasons: Vec<String> = members
        .iter()
        .filter_map(|backend| backend.read_exclusion.map(|why| format!("{} {why}", backend.name)))
        .collect();
    if reasons.is_empty() { "the cluster has no members yet".into() } else { reasons.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backend(name: &str, read_exclusion: Option<ReadExclusion>) -> Backend {
        Backend {
            name: name.into(),
            address: format!("{name}:5432"),
            zone: if name == "n3" { "b".into() } else { "a".into() },
            site: String::new(),
            serves: read_exclusion != Some(ReadExclusion::Down),
            read_exclusion,
        }
    }

    fn topology() -> Topology {
        Topology {
            leader: Some(Leader {
                name: "n1".into(),
                address: "n1:5432".into(),
                epoch: Epoch(4),
                until: Some(BootInstant(9)),
                open: true,
                ..Leader::default()
            }),
            members: vec![
                backend("n1", Some(ReadExclusion::Leads)),
                backend("n2", None),
                backend("n3", None),
            ],
            zone: "b".into(),
            ..Topology::default()
        }
    }

    fn names(list: &[Candidate]) -> Vec<&str> {
        list.iter().map(|candidate| candidate.name.as_str()).collect()
    }

    #[test]
    fn reads_stay_at_the_site_even_if_a_zone_elsewhere_has_the_same_name() {
        let mut topology = Topology { site: "dr".into(), ..topology() };
        for (backend, site) in topology.members.iter_mut().zip(["main", "dr", "main"]) {
            backend.site = site.into();
        }
        assert_eq!(names(&routes(&topology).read), ["n2", "n3"]);
    }

    #[test]
    fn writes_go_to_the_leader_and_reads_to_standbys_of_the_same_zone_first() {
        let routes = routes(&topology());
        let Write::To(primary) = &routes.write else { panic!("{routes:?}") };
        assert_eq!((primary.address.as_str(), primary.epoch), ("n1:5432", Epoch(4)));
        assert_eq!(names(&routes.read), ["n3", "n2"]);
        assert_eq!(names(&routes.any), ["n3", "n1", "n2"]);
    }

    #[test]
    fn writes_wait_with_a_reason_while_there_is_no_primary() {
        let waits = |change: &dyn Fn(&mut Topology)| {
            let mut topology = topology();
            change(&mut topology);
            match routes(&topology).write {
                Write::Wait(why) => why,
                Write::To(primary) => panic!("routes to {primary:?}"),
            }
        };
        fn leader(topology: &mut Topology) -> &mut Leader {
            topology.leader.as_mut().unwrap()
        }
        assert_eq!(
            waits(&|topology| leader(topology).handing_over = true),
            "n1 is handing over or restarting"
        );
        assert_eq!(
            waits(&|topology| leader(topology).members_with_old_sessions = vec!["n3".into()]),
            "n3 still has sessions with the previous primary"
        );
        let closed = waits(&|topology| {
            leader(topology).open = false;
            leader(topology).why_not = "the leader n1 does not accept clients yet".into();
        });
        assert_eq!(closed, "the leader n1 does not accept clients yet");
        let none = waits(&|topology| {
            topology.leader = None;
            topology.why_none = "an election is open for epoch 5".into();
        });
        assert_eq!(none, "an election is open for epoch 5");
    }

    #[test]
    fn primary_gets_reads_only_if_configured_and_open() {
        let mut topology = topology();
        topology.primary_reads = PrimaryReads::Always;
        assert_eq!(names(&routes(&topology).read), ["n3", "n1", "n2"]);
        topology.primary_reads = PrimaryReads::Fallback;
        assert_eq!(names(&routes(&topology).read), ["n3", "n2"]);
        for backend in &mut topology.members[1..] {
            backend.read_exclusion = Some(ReadExclusion::Behind);
        }
        assert_eq!(names(&routes(&topology).read), ["n1"]);
        topology.leader.as_mut().unwrap().handing_over = true;
        let none = routes(&topology);
        assert_eq!(names(&none.read), [""; 0]);
        let why = "n1 is the leader, n2 is too far behind, n3 is too far behind";
        assert_eq!(none.why_no_read, why);
        // The any port also routes to members that are too far behind.
        assert_eq!(names(&none.any), ["n3", "n2"]);
    }
}
