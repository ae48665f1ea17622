//! Explores all changes of the synchronous standbys in a small cluster, with every interruption: no
//! acknowledged commit may be missing from all ballots that close an election.
//!
//! The model consists of a primary, three standbys, and one commit. It tracks which standbys have this commit.
//! WAL senders adopt a new commit quorum one by one, so a commit can be acknowledged under either quorum for
//! some time. A standby that has not acknowledged the commit flushes it later, or never. The wanted quorum
//! changes at any time. A proposal can be committed long before the primary sees it, and a restarted agent does
//! not know what it has proposed. The test runs the production code in each state. A second test checks that
//! faulty variants of this code are detected.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::{BTreeSet, VecDeque};

use howdah_core::DataId;
use howdah_core::cluster::plans::quorum_change::{Configured, QuorumStep, Recorded, next};
use howdah_core::cluster::sync::{CommitQuorum, ElectionQuorum, Standby};

const STANDBYS: usize = 3;

/// A set of standbys, one bit for each.
type Bits = u8;

fn standbys(bits: Bits) -> BTreeSet<Standby> {
    let member = |nth: usize| Standby {
        member: format!("n{nth}").as_str().into(),
        data_id: DataId(nth as u64),
    };
    (0..STANDBYS).filter(|nth| bits & (1 << nth) != 0).map(member).collect()
}

fn bits(standbys: &BTreeSet<Standby>) -> Bits {
    standbys.iter().map(|standby| 1 << standby.data_id.0).sum()
}

/// `ANY n (of)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Any {
    n: u32,
    of: Bits,
}

impl Any {
    fn met_by(self, stored_on: Bits) -> bool {
        (stored_on & self.of).count_ones() >= self.n
    }
}

impl From<&ElectionQuorum> for Any {
    fn from(quorum: &ElectionQuorum) -> Self {
        Self { n: u32::try_from(quorum.votes).unwrap(), of: bits(&quorum.voters) }
    }
}

impl From<&CommitQuorum> for Any {
    fn from(quorum: &CommitQuorum) -> Self {
        Self { n: u32::try_from(quorum.acks).unwrap(), of: bits(&quorum.standbys) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// The election quorum that the primary has applied.
    recorded: Any,
    /// A pending proposal, which names `recorded` as the last change. It may already be committed.
    pending: Option<Any>,
    /// The primary's agent knows that no proposal is pending.
    settled: bool,
    /// The commit quorum that was set last.
    commits: Any,
    /// The previous commit quorum, which some WAL senders may still use.
    previous: Option<Any>,
    /// The standbys of `commits` have flushed everything that was acknowledged before.
    flushed: bool,
    /// The commit quorum that the change leads to.
    wanted: Any,
    /// The standbys that have the tracked commit; `None` if it was not acknowledged yet.
    stored_on: Option<Bits>,
}

fn quorums() -> Vec<Any> {
    let of = 1..(1 << STANDBYS) as Bits;
    of.flat_map(|of| (1..=of.count_ones()).map(move |n| Any { n, of })).collect()
}

type ChangeFn = dyn Fn(&Recorded<'_>, &Configured<'_>, &CommitQuorum) -> QuorumStep;

fn step(state: &State, change: &ChangeFn) -> QuorumStep {
    let elections =
        ElectionQuorum { votes: state.recorded.n as usize, voters: standbys(state.recorded.of) };
    let recorded = Recorded { elections: &elections, settled: state.settled };
    let quorum = |any: Any| CommitQuorum { acks: any.n as usize, standbys: standbys(any.of) };
    let (proven, flushed) = (state.previous.is_none(), state.flushed);
    let configured = Configured { commits: &quorum(state.commits), proven, flushed };
    change(&recorded, &configured, &quorum(state.wanted))
}

/// All possible next states.
fn next_states(state: &State, change: &ChangeFn) -> Vec<State> {
    let mut found: Vec<State> =
        quorums().into_iter().map(|wanted| State { wanted, ..*state }).collect();
    // The tracked commit is acknowledged under a quorum that some WAL sender uses.
    if state.stored_on.is_none() {
        let quorums_in_use = [Some(state.commits), state.previous];
        for stored_on in 0..(1 << STANDBYS) as Bits {
            if quorums_in_use.iter().flatten().any(|commits| commits.met_by(stored_on)) {
                found.push(State { stored_on: Some(stored_on), ..*state });
            }
        }
    }
    match step(state, change) {
        QuorumStep::Record(elections) => {
            let recorded = Any::from(&elections);
            // The proposal is applied, which invalidates all earlier ones; or there is no answer.
            found.push(State { recorded, pending: None, settled: true, ..*state });
            if state.pending.is_none() {
                found.push(State { pending: Some(recorded), settled: false, ..*state });
            }
        }
        QuorumStep::SetCommitQuorum(commits) => {
            assert!(state.previous.is_none(), "three commit quorums at the same time: {state:?}");
            let previous = Some(state.commits);
            let commits = Any::from(&commits);
            found.push(State { commits, previous, flushed: false, ..*state });
        }
        _ => {}
    }
    // The pending proposal is applied, or the agent is restarted.
    if let Some(recorded) = state.pending {
        found.push(State { recorded, pending: None, settled: false, ..*state });
    }
    found.push(State { settled: false, ..*state });
    // The last WAL sender adopts the quorum. Later, the standbys have flushed everything.
    if state.previous.is_some() {
        found.push(State { previous: None, ..*state });
    } else if !state.flushed {
        let more = |stored_on: Bits| (0..(1 << STANDBYS) as Bits).map(move |bits| bits | stored_on);
        match state.stored_on {
            None => found.push(State { flushed: true, ..*state }),
            Some(stored_on) => found.extend(
                more(stored_on)
                    .filter(|stored_on| state.commits.met_by(*stored_on))
                    .map(|stored_on| State { flushed: true, stored_on: Some(stored_on), ..*state }),
            ),
        }
    }
    found
}

/// Whether an election can close although none of the voting members has the tracked commit.
fn can_lose(state: &State) -> bool {
    let Some(stored_on) = state.stored_on else { return false };
    let loses = |elections: Any| (elections.of & !stored_on).count_ones() >= elections.n;
    loses(state.recorded) || state.pending.is_some_and(loses)
}

/// The state in which both quorums have matched for a long time.
fn settled_state(quorum: Any) -> State {
    let of = quorum.of;
    let recorded = Any { n: of.count_ones() - quorum.n + 1, of };
    State {
        recorded,
        pending: None,
        settled: true,
        commits: quorum,
        previous: None,
        flushed: true,
        wanted: quorum,
        stored_on: None,
    }
}

/// All reachable states, or the first one in which a commit can be lost.
fn explore(change: &ChangeFn) -> Result<BTreeSet<State>, State> {
    let mut known: BTreeSet<State> = quorums().into_iter().map(settled_state).collect();
    let mut open: VecDeque<State> = known.iter().copied().collect();
    while let Some(state) = open.pop_front() {
        for later in next_states(&state, change) {
            if can_lose(&later) {
                return Err(later);
            }
            if known.insert(later) {
                open.push_back(later);
            }
        }
    }
    Ok(known)
}

#[test]
fn every_change_ends_and_loses_no_acknowledged_commit() {
    let states = explore(&next).unwrap_or_else(|state| panic!("a commit can be lost: {state:?}"));
    assert!(states.len() > 10_000, "only {} states were reached", states.len());
    for state in &states {
        assert!(
            state.recorded.n <= state.recorded.of.count_ones(),
            "no election can close: {state:?}"
        );
        let mut at = *state;
        for nth in 0.. {
            assert!(nth < 8, "the change does not end: {state:?}");
            let later = match step(&at, &next) {
                QuorumStep::Done => break,
                QuorumStep::Record(elections) => {
                    State { recorded: Any::from(&elections), pending: None, settled: true, ..at }
                }
                QuorumStep::SetCommitQuorum(commits) => State {
                    commits: Any::from(&commits),
                    previous: Some(at.commits),
                    flushed: false,
                    ..at
                },
                QuorumStep::ProveSetting => State { previous: None, ..at },
                QuorumStep::ProveFlushed => State { flushed: true, ..at },
            };
            assert_ne!(at, later, "the change makes no progress: {state:?}");
            at = later;
        }
        let goal = settled_state(at.wanted);
        assert_eq!((at.commits, at.recorded), (goal.commits, goal.recorded), "{state:?}");
    }
    println!("{} states", states.len());
}

#[test]
fn a_missing_rule_is_detected() {
    type Change = fn(&Recorded<'_>, &Configured<'_>, &CommitQuorum) -> QuorumStep;
    let mutants: [(&str, Change); 7] = [
        (
            "the commit quorum changes while a proposal is pending",
            |recorded, configured, wanted| {
                next(&Recorded { settled: true, ..recorded.clone() }, configured, wanted)
            },
        ),
        ("one vote too few", |recorded, configured, wanted| {
            match next(recorded, configured, wanted) {
                QuorumStep::Record(elections) => {
                    QuorumStep::Record(ElectionQuorum { votes: elections.votes - 1, ..elections })
                }
                other => other,
            }
        }),
        ("the commit quorum changes before the election quorum", |recorded, configured, wanted| {
            if configured.commits == wanted || !configured.proven {
                next(recorded, configured, wanted)
            } else {
                QuorumStep::SetCommitQuorum(wanted.clone())
            }
        }),
        ("the election quorum is lowered before WAL is flushed", |recorded, configured, wanted| {
            match next(recorded, configured, wanted) {
                QuorumStep::ProveFlushed => QuorumStep::Record(wanted.election_quorum()),
                other => other,
            }
        }),
        (
            "the election quorum is lowered before all WAL senders use the commit quorum",
            |recorded, configured, wanted| match next(recorded, configured, wanted) {
                QuorumStep::ProveSetting if configured.commits == wanted => {
                    QuorumStep::Record(wanted.election_quorum())
                }
                other => other,
            },
        ),
        ("voters are added without raising the number of votes", |recorded, configured, wanted| {
            match next(recorded, configured, wanted) {
                QuorumStep::Record(elections) if configured.commits != wanted => {
                    let all = elections.voters.union(&configured.commits.standbys).count();
                    let least = |commits: &CommitQuorum| all + 1 - commits.acks;
                    let votes = least(configured.commits).max(least(wanted));
                    let smaller = ElectionQuorum { votes, ..elections };
                    if *recorded.elections != smaller || !recorded.settled {
                        QuorumStep::Record(smaller)
                    } else if configured.proven {
                        QuorumStep::SetCommitQuorum(wanted.clone())
                    } else {
                        QuorumStep::ProveSetting
                    }
                }
                other => other,
            }
        }),
        ("voters are removed too early", |recorded, configured, wanted| {
            let goal = wanted.election_quorum();
            if *recorded.elections == goal {
                next(recorded, configured, wanted)
            } else {
                QuorumStep::Record(goal)
            }
        }),
    ];
    for (name, change) in mutants {
        assert!(explore(&change).is_err(), "not detected: {name}");
    }
}
