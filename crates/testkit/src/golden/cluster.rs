//! Commands of the scripts in `decide/`: a cluster of simulated machines, and what happens to them from outside.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use howdah_core::cluster::command::{Failover, RequestSwitchover, SetFence, SetPause};
use howdah_core::member::health::Symptom;
use howdah_core::member::view::{Replay, Unloaded};
use howdah_core::text::Diagnostic;
use howdah_core::{Command, MemberName, Position, Tags, Timeline, WallTime};

use super::commands::{SYSTEM, settings};
use super::parse::{Args, position, span};
use crate::sim::Sim;
use crate::sim::faults::Fault;
use crate::sim::script::Contents;
use crate::sim::standby_cluster::of_standby_cluster;

#[derive(Default)]
pub(super) struct Cluster {
    sim: Option<Sim>,
    /// Names of the actions and reasons that occurred in earlier clusters of the script.
    seen: BTreeSet<String>,
}

impl Cluster {
    /// Names of the actions and reasons that occurred.
    pub fn seen(&self) -> BTreeSet<String> {
        let present = self.sim.iter().flat_map(|sim| sim.seen().iter().cloned());
        present.chain(self.seen.iter().cloned()).collect()
    }

    /// Runs a command. `cluster n1 n2 n3` creates machines without data, and `healthy n1 n2 n3` a cluster that has been
    /// running for some time. If the script has used neither yet, the result is `None`, and `World` runs the command.
    pub fn run(
        &mut self,
        name: &str,
        args: &mut Args<'_>,
    ) -> Result<Option<String>, Box<dyn Error>> {
        if name == "cluster" || name == "healthy" {
            let (settings, expected) = (settings(args)?, args.number("expected")?.unwrap_or(0));
            let has_beats = args.text("beats") == Some("yes");
            let has_source = args.text("source") == Some("yes");
            let members: Vec<MemberName> =
                std::iter::from_fn(|| args.word()).map(MemberName::from).collect();
            self.seen = self.seen();
            let sim = match has_source {
                true => {
                    Sim::scripted(of_standby_cluster(settings), &members, expected).with_source()
                }
                false => Sim::scripted(settings, &members, expected),
            };
            let sim = self.sim.insert(if has_beats { sim.with_support() } else { sim });
            if name == "healthy" {
                sim.run_until_healthy()?;
                sim.run_for(Duration::from_secs(15))?;
            }
            return Ok(Some(String::new()));
        }
        let Some(sim) = &mut self.sim else { return Ok(None) };
        match name {
            "run" => return Ok(Some(sim.run_for(span(args.word().ok_or("a time is missing")?)?)?)),
            "recover" => return Ok(Some(sim.run_until_healthy()?)),
            "write" => sim.write(bytes(args)?),
            "pause" | "resume" => {
                let paused = name == "pause";
                sim.commit_operator_command(|_| {
                    Command::from(SetPause { paused, at: WallTime(0) })
                });
            }
            "failover" => failover(sim, args),
            "remove" => sim.remove(&args.member()?),
            "upgrade" => sim.request_upgrade(args.word().map(MemberName::from)),
            "promote-cluster" => sim.request_promotion(),
            // `crash-source for=2s loses=900`: after this time, the source's standby continues without these bytes.
            "stop-source" | "crash-source" => {
                let (loses, lasts) =
                    (args.number("loses")?, span(args.text("for").unwrap_or("3600s"))?);
                sim.interrupt_source(name == "stop-source", loses, lasts)
                    .ok_or("there is no source")?;
            }
            "undo" => sim.request_undo(),
            "stored-level" => sim.lower_level(args.word().ok_or("a level is missing")?.parse()?),
            _ => {
                let member = args.member()?;
                if !sim.has_member(&member) {
                    return Err(format!("no member {member}").into());
                }
                on_member(sim, name, member, args)?;
            }
        }
        Ok(Some(String::new()))
    }
}

fn bytes(args: &mut Args<'_>) -> Result<u64, Box<dyn Error>> {
    Ok(args.word().ok_or("a number of bytes is missing")?.parse()?)
}

/// `replay n2 held|needs-restart|wal-does-not-fit`
fn replay(args: &mut Args<'_>) -> Result<Replay, Box<dyn Error>> {
    Ok(match args.word() {
        Some("held") => Replay::Held,
        Some("needs-restart") => Replay::NeedsRestart,
        Some("removed-at-source") => Replay::RemovedAtSource,
        Some("wal-does-not-fit") => Replay::WalDoesNotFit(Diagnostic("simulated".into())),
        _ => return Err("unknown state of the replay".into()),
    })
}

/// `failover [n2] [loss=yes] [holder=stopped]`
fn failover(sim: &mut Sim, args: &mut Args<'_>) {
    let candidate = args.word().map(MemberName::from);
    let allow_data_loss = args.text("loss").is_some();
    let holder_is_stopped = args.text("holder") == Some("stopped");
    let at = WallTime(0);
    sim.commit_operator_command(|state| {
        Command::from(Failover {
            epoch: state.epoch(),
            candidate,
            allow_data_loss,
            holder_is_stopped,
            at,
        })
    });
}

fn on_member(
    sim: &mut Sim,
    name: &str,
    member: MemberName,
    args: &mut Args<'_>,
) -> Result<(), Box<dyn Error>> {
    let lasts = args.text("for").map(span).transpose()?.unwrap_or(Duration::from_secs(3600));
    let fault = match name {
        "crash-machine" => Fault::MachineCrash,
        "crash-agent" => Fault::AgentCrash,
        "crash-postgres" => Fault::PostgresCrash,
        "hang-postgres" => Fault::PostgresHang,
        "refuse-sessions" => Fault::Gray(Symptom::NeedsRestart),
        "hang-commits" => Fault::Gray(Symptom::NoCommits),
        "catch-up" => Fault::CatchUp,
        "hang-guard" => Fault::GuardHang,
        "isolate" => Fault::Isolation,
        "block-port" => Fault::BlockedPort,
        "block-sessions" => Fault::BlockedSessions,
        "block-udp" => Fault::BlockedUdp,
        "cut-inbound" => Fault::InboundCut,
        "report" => Fault::Report { is_stuck: args.word() == Some("stuck") },
        "slow-checkpoints" => Fault::SlowCheckpoints,
        "lag" => Fault::Lag,
        "suspend" => Fault::Suspension,
        "fill-disk" => Fault::FullDisk,
        "stop" => Fault::Shutdown { fast: args.word() == Some("fast") },
        _ => return command(sim, name, member, args),
    };
    sim.inject(&member, fault, lasts);
    Ok(())
}

/// A command for one member that is not a fault.
fn command(
    sim: &mut Sim,
    name: &str,
    member: MemberName,
    args: &mut Args<'_>,
) -> Result<(), Box<dyn Error>> {
    let at = WallTime(0);
    match name {
        "start" => sim.start_machine(&member),
        // `fail n2 Promote times=2`: the next requests of this name fail. `Transfer` lets copies fail late.
        "fail" => {
            let request = args.word().ok_or("the name of a request is missing")?.to_owned();
            sim.fail_next_requests(member, request, args.number("times")?.unwrap_or(1));
        }
        // `promote n2 9`: the server is promoted by hand. `history n2 9`: because of
        // leftover history files, the next promotion of n2 begins timeline 9.
        "promote" | "history" => {
            let timeline = Timeline(args.word().ok_or("a timeline is missing")?.parse()?);
            sim.begin_timeline(&member, timeline, name == "promote");
        }
        // `ALTER SYSTEM SET synchronous_standby_names = ''`
        "alter-system" => sim.clear_commit_quorum(&member),
        "roll-back" => sim.roll_back(&member, bytes(args)?),
        "write-by-hand" => sim.write_by_hand(&member, bytes(args)?),
        "snapshot" => sim.take_snapshot(&member),
        "restore-snapshot" => sim.restore_snapshot(&member),
        "meet-other-side" => {
            sim.stop_for(howdah_core::ClusterId(9), std::time::Duration::from_secs(3))
        }
        "change-address" => sim.change_address(&member),
        "accept-address" => sim.accept_address(&member),
        "damage" => sim.damage(&member),
        "age-guard" => sim.age_guard(&member),
        "register" => sim.register(&member),
        "long-recovery" => {
            sim.set_recovery(&member, span(args.word().ok_or("a time is missing")?)?)
        }
        "freeze" | "thaw" => sim.set_stalled(&member, name == "freeze"),
        "replay" => sim.set_replay(&member, replay(args)?),
        "data" => sim.set_contents(&member, &contents(args)?),
        "fill-volume" | "free-volume" => sim.set_room(&member, name == "free-volume"),
        "copy-slot" => sim.set_unloaded(&member, Unloaded::Slot),
        "add-library" => sim.set_unloaded(&member, Unloaded::Library),
        "tag" => {
            let tags = tags(args);
            sim.tag(&member, |old| *old = tags);
        }
        "switchover" => {
            let to = args.member()?;
            sim.commit_operator_command(|state| {
                Command::from(RequestSwitchover { epoch: state.epoch(), from: member, to, at })
            });
        }
        "fence" | "unfence" => {
            let fenced = name == "fence";
            sim.commit_operator_command(|_| Command::from(SetFence { member, fenced, at }));
        }
        "restore" => {
            let target = sim.archive_wal().ok_or("no leader is open for writes")?;
            sim.begin_restore(member, target);
        }
        "cancel-restore" => sim.cancel_restore(),
        "restart" | "reinit" => {
            let restart = name == "restart";
            let answer = sim
                .on_member(&member, |one| if restart { one.restart() } else { one.reinit() })
                .ok_or("the member is not running")?;
            answer.map_err(|why| format!("refused: {why:?}"))?;
        }
        other => return Err(format!("unknown command `{other}`").into()),
    }
    Ok(())
}

/// `data n1 [empty|incomplete|unusable|in-use|primary] [at=2@0/3000000] [fork=1@0/2000000] [promise=40] [system=42] [writer=1]
/// [identity=missing]`
fn contents(args: &mut Args<'_>) -> Result<Contents, Box<dyn Error>> {
    let kind = args.word();
    let end: Position = args.position("at")?.unwrap_or(position("1@0/3000000")?);
    let system = args.number("system")?.unwrap_or(SYSTEM);
    Ok(Contents {
        system: (kind != Some("empty")).then_some(system),
        end,
        fork: args.position("fork")?,
        promise: args.number("promise")?,
        writer: args.number("writer")?.unwrap_or(0),
        was_writable: kind == Some("primary"),
        is_new: args.text("identity") == Some("missing"),
        incomplete: kind == Some("incomplete"),
        unusable: kind == Some("unusable"),
        in_use: kind == Some("in-use"),
    })
}

/// `delayed`, `nofailover`, `nosync`, `clonefrom`, `nostream`, `replicatefrom=MEMBER`, `site=NAME` or `unfit=TAG`.
fn tags(args: &mut Args<'_>) -> Tags {
    let site = args.text("site").map(|name| ("site".into(), name.to_owned()));
    let unfit = args.text("unfit").map(|tag| (tag.to_owned(), "true".to_owned()));
    let (upstream, word) = (args.text("replicatefrom").map(str::to_owned), args.word());
    if word == Some("delayed") {
        return Tags::default().delayed();
    }
    let nostream = (word == Some("nostream")).then(|| ("nostream".into(), "true".into()));
    let upstream = upstream.map(|name| ("replicatefrom".into(), name));
    Tags {
        nofailover: word == Some("nofailover"),
        nosync: word == Some("nosync"),
        clonefrom: word == Some("clonefrom"),
        other: upstream.into_iter().chain(nostream).chain(site).chain(unfit).collect(),
        ..Tags::default()
    }
}
