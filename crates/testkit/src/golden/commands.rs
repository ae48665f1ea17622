//! Commands of the scripts in `apply/`. Most of them add an entry to the replicated log.

use std::collections::BTreeSet;
use std::error::Error;

use howdah_core::cluster::Unfit;
use howdah_core::cluster::command::{
    Barrier, CancelSwitchover, CastBallot, ChangeSync, CloseElection, Failover, FinishBootstrap,
    FoundGroup, GrantBootstrap, OpenElection, Reclaim, RecordTimeline, Release, Renew,
    RequestSwitchover, RetireNode, SetFence, SetPause, TransferLease, UpsertMember,
};
use howdah_core::cluster::history::event::{AsyncReason, CancelReason, ReleaseReason};
use howdah_core::cluster::record::{Ballot, MemberRecord};
use howdah_core::cluster::sites::SITE;
use howdah_core::cluster::sync::{CommitQuorum, ElectionQuorum, Mode, Standby};
use howdah_core::text::Diagnostic;
use howdah_core::{
    ClusterId, Command, DataId, Epoch, FEATURE_LEVEL, HistoryEntry, Incarnation, Ineligible, Lsn,
    MemberName, NodeId, Nonce, OpenReason, Settings, WallTime,
};

use super::parse::{Args, position};
use super::world::{MemberIds, World};

type Output = Result<String, Box<dyn Error>>;
/// The cluster's PostgreSQL system identifier.
pub(super) const SYSTEM: u64 = 7_512_000_001;

impl World {
    pub(super) fn run(&mut self, name: &str, args: &mut Args<'_>) -> Output {
        let command = match name {
            "state" => return Ok(self.state()),
            "ids" => return self.change_ids(args),
            "found" => return self.found(args),
            "tag" => return self.tag(args),
            "bootstrap" => return self.bootstrap(args),
            "vote" => return self.vote(args),
            "member" => return self.join(args),
            "sync" | "barrier" => return self.change_sync(name, args),
            "renew" | "record" => {
                let epoch = args.epoch("epoch")?.unwrap_or(self.state.epoch());
                let renews = name == "renew";
                return if renews { self.renew(epoch, args) } else { self.record(epoch, args) };
            }
            "grant-bootstrap" => {
                let member = args.member()?;
                let incarnation = self.ids(&member)?.incarnation;
                let attempt = args.number("attempt")?.unwrap_or(1);
                Command::from(GrantBootstrap { attempt, member, incarnation, at: WallTime(0) })
            }
            "finish-bootstrap" => self.finish(args)?,
            "retire" => {
                Command::from(RetireNode { node_id: NodeId(args.number("node")?.unwrap_or(1)) })
            }
            other => match Self::access_control(other, args)? {
                Some(command) => command,
                None => self.leadership(other, args)?,
            },
        };
        self.commit(command)
    }

    fn leadership(&self, name: &str, args: &mut Args<'_>) -> Result<Command, Box<dyn Error>> {
        let at = WallTime(0);
        let epoch = args.epoch("epoch")?.unwrap_or(self.state.epoch());
        let renewals = match args.number("renewals")? {
            Some(renewals) => renewals,
            None => self.state.leader.as_ref().map_or(0, |record| record.renewals),
        };
        Ok(match name {
            "release" => Command::from(Release {
                epoch,
                renewals,
                holder: args.member()?,
                wal_lsn: args.lsn("lsn")?,
                reason: ReleaseReason::Stopping,
                at,
            }),
            "open" => Command::from(OpenElection {
                observed_epoch: epoch,
                observed_renewals: renewals,
                reason: OpenReason::LeaseRanOut,
                by: args.member()?,
                at,
            }),
            "close" => {
                let next = self.state.epoch().next();
                let epoch = args.epoch("of")?.unwrap_or(next);
                let (missing, expected) = (Vec::new(), args.text("expect").map(MemberName::from));
                Command::from(CloseElection { epoch, waited_ms: 40, missing, expected, at })
            }
            "failover" => Command::from(Failover {
                epoch,
                candidate: args.word().map(MemberName::from),
                allow_data_loss: args.text("loss").is_some(),
                holder_is_stopped: args.text("holder") == Some("stopped"),
                at,
            }),
            "switchover" => Command::from(RequestSwitchover {
                epoch,
                from: args.member()?,
                to: args.member()?,
                at,
            }),
            "pause" | "resume" => Command::from(SetPause { paused: name == "pause", at }),
            "fence" | "unfence" => {
                Command::from(SetFence { member: args.member()?, fenced: name == "fence", at })
            }
            "cancel" => {
                let reason = CancelReason::HandoverFailed(Diagnostic("simulated".into()));
                Command::from(CancelSwitchover { epoch, reason, at })
            }
            "transfer" => {
                let (from, to) = (args.member()?, args.member()?);
                let shutdown_lsn = args.lsn("stopped")?.ok_or("stopped=LSN is missing")?;
                let (ballot, incarnation) = (self.ballot(&to, args)?, self.ids(&from)?.incarnation);
                Command::from(TransferLease {
                    from,
                    incarnation,
                    epoch,
                    renewals,
                    to,
                    shutdown_lsn,
                    ballot,
                    at,
                })
            }
            "reclaim" => {
                let by = args.member()?;
                Command::from(Reclaim { epoch, incarnation: self.ids(&by)?.incarnation, by, at })
            }
            other => return Err(format!("unknown command `{other}`").into()),
        })
    }

    /// `member n4 node=7 [site=dr]`: n4 joins, or joins again as another Raft node.
    fn join(&mut self, args: &mut Args<'_>) -> Output {
        let name = args.member()?;
        let node_id = NodeId(args.number("node")?.ok_or("node=N is missing")?);
        let feature_level = args.number("level")?.unwrap_or(FEATURE_LEVEL);
        let mut member = MemberRecord { node_id, feature_level, ..MemberRecord::default() };
        member.tags.other.extend(args.text("site").map(|site| (SITE.into(), site.into())));
        self.members.entry(name.clone()).or_default();
        self.commit(Command::from(UpsertMember { name, member, at: WallTime(0) }))
    }

    /// `sync n1 votes="2/n2,n3"`, `sync n1 async`, `barrier n2 acks="1/n3" at="0/4000000"`.
    fn change_sync(&mut self, name: &str, args: &mut Args<'_>) -> Output {
        let member = args.member()?;
        let incarnation = self.ids(&member)?.incarnation;
        let epoch = args.epoch("epoch")?.unwrap_or(self.state.epoch());
        let generation = args.number("generation")?.unwrap_or(self.state.sync.generation());
        let data_id = self.ids(&member)?.data_id;
        let at = WallTime(0);
        if name == "barrier" {
            let lsn = args.lsn("at")?.unwrap_or_default();
            let text = args.text("acks").ok_or("acks=N/MEMBERS is missing")?;
            let (acks, standbys) = self.quorum(text)?;
            let commits = CommitQuorum { acks, standbys };
            let command = Command::from(Barrier {
                epoch,
                incarnation,
                generation,
                data_id,
                lsn,
                commits,
                at,
            });
            return self.commit(command);
        }
        let elections = match args.text("votes") {
            Some(text) => {
                let (votes, voters) = self.quorum(text)?;
                Some(ElectionQuorum { votes, voters })
            }
            None if args.word() == Some("async") => None,
            None => return Err("votes=N/MEMBERS or async is missing".into()),
        };
        let why = AsyncReason::ModeOff;
        let command = Command::from(ChangeSync {
            epoch,
            incarnation,
            generation,
            data_id,
            elections,
            why,
            at,
        });
        self.commit(command)
    }

    /// `ids n1 incarnation=101 data=7`: the member's guard or data were replaced.
    fn change_ids(&mut self, args: &mut Args<'_>) -> Output {
        let name = args.member()?;
        let mut ids = self.ids(&name)?;
        if let Some(incarnation) = args.number("incarnation")? {
            ids.incarnation = Incarnation(incarnation);
        }
        if let Some(data_id) = args.number("data")? {
            ids.data_id = DataId(data_id);
        }
        self.members.insert(name, ids);
        Ok(String::new())
    }

    /// `1/n2,n3`: a quorum that requires one of these members, with their current data ids.
    fn quorum(&self, text: &str) -> Result<(usize, BTreeSet<Standby>), Box<dyn Error>> {
        let (count, names) = text.split_once('/').ok_or("write N/MEMBER,MEMBER")?;
        let standbys = names.split(',').filter(|name| !name.is_empty());
        let standby = |name: &str| {
            let data_id = self.ids(&name.into())?.data_id;
            Ok::<_, String>(Standby { member: name.into(), data_id })
        };
        Ok((count.parse()?, standbys.map(standby).collect::<Result<_, _>>()?))
    }

    /// `found n1 n2 n3 [ttl=5000]`: creates a group of members.
    fn found(&mut self, args: &mut Args<'_>) -> Output {
        let settings = settings(args)?;
        let feature_level = args.number("level")?.unwrap_or(FEATURE_LEVEL);
        let (cluster_id, scope) = (ClusterId(1), "demo".to_owned());
        self.commit(Command::from(FoundGroup { cluster_id, scope, settings }))?;
        let names: Vec<&str> = std::iter::from_fn(|| args.word()).collect();
        for (number, name) in (1..).zip(names) {
            let (incarnation, data_id) = (Incarnation(number * 100), DataId(number));
            self.members.insert(name.into(), MemberIds { incarnation, data_id });
            let member =
                MemberRecord { node_id: NodeId(number), feature_level, ..MemberRecord::default() };
            self.commit(Command::from(UpsertMember {
                name: name.into(),
                member,
                at: WallTime(0),
            }))?;
        }
        Ok(String::new())
    }

    fn tag(&mut self, args: &mut Args<'_>) -> Output {
        let name = args.member()?;
        let known = self.state.members.get(&name).ok_or("no such member")?;
        let mut member = known.clone();
        if let Some(priority) = args.number("priority")? {
            member.tags.failover_priority = priority;
        }
        member.tags.nofailover = args.word() == Some("nofailover");
        self.commit(Command::from(UpsertMember { name, member, at: WallTime(0) }))
    }

    fn finish(&mut self, args: &mut Args<'_>) -> Result<Command, Box<dyn Error>> {
        let member = args.member()?;
        Ok(Command::from(FinishBootstrap {
            attempt: args.number("attempt")?.unwrap_or(1),
            incarnation: self.ids(&member)?.incarnation,
            member,
            system_identifier: SYSTEM,
            position: args.position("at")?.unwrap_or(position("1@0/3000000")?),
            history: fork(args)?,
            at: WallTime(0),
        }))
    }

    /// `bootstrap n1`: the member provides the first data, and renews its lease.
    fn bootstrap(&mut self, args: &mut Args<'_>) -> Output {
        let member = args.member()?;
        let incarnation = self.ids(&member)?.incarnation;
        let at = WallTime(0);
        self.commit(Command::from(GrantBootstrap {
            attempt: 1,
            member: member.clone(),
            incarnation,
            at,
        }))?;
        let end = position("1@0/3000000")?;
        self.commit(Command::from(FinishBootstrap {
            attempt: 1,
            member: member.clone(),
            incarnation,
            system_identifier: SYSTEM,
            position: end,
            history: Vec::new(),
            at,
        }))?;
        self.commit_renewal(&member, Epoch(1), end.lsn, false, None, None)
    }

    fn renew(&mut self, epoch: Epoch, args: &mut Args<'_>) -> Output {
        let name = args.member()?;
        let lsn = args.lsn("lsn")?.unwrap_or_default();
        let paused = args.word() == Some("paused");
        let seen = args.number("seen")?;
        self.commit_renewal(&name, epoch, lsn, paused, seen, args.lsn("acknowledged")?)
    }

    fn commit_renewal(
        &mut self,
        name: &MemberName,
        epoch: Epoch,
        wal_lsn: Lsn,
        paused: bool,
        seen: Option<u64>,
        acknowledged: Option<Lsn>,
    ) -> Output {
        let renewals = self.state.leader.as_ref().map_or(0, |record| record.renewals);
        self.commit(Command::from(Renew {
            epoch,
            incarnation: self.ids(name)?.incarnation,
            nonce: Nonce(self.index),
            ttl_ms: self.state.settings.ttl_ms,
            wal_lsn,
            paused,
            seen: seen.unwrap_or(renewals),
            acknowledged,
            support: None,
            grace: None,
            at: None,
        }))
    }

    fn ballot(&self, name: &MemberName, args: &mut Args<'_>) -> Result<Ballot, Box<dyn Error>> {
        let tags = self.state.members.get(name).map(|member| member.tags.clone());
        let priority = tags.unwrap_or_default().failover_priority;
        let position = args.position("at")?.unwrap_or(position("1@0/3000000")?);
        Ok(Ballot {
            incarnation: self.ids(name)?.incarnation,
            data_id: self.ids(name)?.data_id,
            position,
            history: fork(args)?,
            ineligible: args.text("ineligible").map(|_| Ineligible::CannotStart),
            non_electable: args.text("electable") == Some("no"),
            priority,
            unknown_origin: args.text("origin") == Some("unknown"),
            restarted: args.text("restarted") == Some("yes"),
            other_collation: args.text("collation") == Some("other"),
            lacks_extension: args.text("extension") == Some("missing"),
            unfit: Unfit::ALL.into_iter().find(|kind| args.text("unfit") == Some(kind.tag())),
            lacks_room: args.text("room") == Some("no"),
            lacks_slot: args.text("slot") == Some("missing"),
            written_to: None,
            backlog: args.number("backlog")?.unwrap_or(0),
        })
    }

    /// `vote n2 at=1@0/3000000 [fork=1@0/2000000] [ineligible=yes] [electable=no] [origin=unknown]
    /// [collation=other] [extension=missing] [unfit=TAG] [slot=missing] [backlog=STEPS]`
    fn vote(&mut self, args: &mut Args<'_>) -> Output {
        let member = args.member()?;
        let ballot = self.ballot(&member, args)?;
        let epoch = args.epoch("of")?.unwrap_or(self.state.epoch().next());
        self.commit(Command::from(CastBallot { epoch, member, ballot, at: WallTime(0) }))
    }

    fn record(&mut self, epoch: Epoch, args: &mut Args<'_>) -> Output {
        let name = args.member()?;
        let incarnation = self.ids(&name)?.incarnation;
        let end = args.position("timeline")?.ok_or("timeline=T@LSN is missing")?;
        let history = fork(args)?;
        let timeline = end.timeline;
        let at = WallTime(0);
        self.commit(Command::from(RecordTimeline { epoch, incarnation, timeline, history, at }))
    }
}

/// `[mode=quorum] [strict=yes] [count=1] [ttl=5000] [start-timeout=300000]`
pub(super) fn settings(args: &mut Args<'_>) -> Result<Settings, Box<dyn Error>> {
    let mut settings = Settings::default();
    if let Some(ttl) = args.number("ttl")? {
        settings.ttl_ms = ttl;
    }
    settings.synchronous_mode = match args.text("mode") {
        None | Some("off") => Mode::Off,
        Some("on") => Mode::On,
        Some("quorum") => Mode::Quorum,
        Some(other) => return Err(format!("invalid mode {other}").into()),
    };
    if let Some(limit) = args.number("start-timeout")? {
        settings.primary_start_timeout_ms = limit;
    }
    settings.failover_after.ms = args.number("failover-after")?;
    settings.synchronous_mode_strict = args.text("strict").is_some();
    settings.synchronous_node_count = args.number("count")?.unwrap_or(1);
    Ok(settings)
}

/// Reads the timeline history of the data: `fork=1@0/2000000` is the end of the first timeline, and
/// `fork2` and `fork3` are those of the next ones.
fn fork(args: &mut Args<'_>) -> Result<Vec<HistoryEntry>, Box<dyn Error>> {
    let mut history = Vec::new();
    for key in ["fork", "fork2", "fork3"] {
        if let Some(end) = args.position(key)? {
            history.push(HistoryEntry { timeline: end.timeline, end: end.lsn });
        }
    }
    Ok(history)
}
