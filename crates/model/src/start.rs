//! The replicated state with which each exploration starts.

use howdah_core::cluster::command::{FinishBootstrap, FoundGroup, GrantBootstrap, UpsertMember};
use howdah_core::{
    ClusterId, ClusterState, Command, Incarnation, Lsn, NodeId, Outcome, Position, Settings,
    Timeline, WallTime,
};

use crate::{Id, name};

/// The cluster's PostgreSQL system identifier.
pub const SYSTEM: u64 = 7_512_000_001;
/// The position at which the data starts.
pub const FIRST: Position = Position { timeline: Timeline(1), lsn: Lsn(100) };

/// A group whose first member has the first epoch, but has not renewed its lease yet.
pub fn founded(settings: Settings, members: Id, feature_level: u32) -> ClusterState {
    let (at, scope, cluster_id) = (WallTime(0), "model".to_owned(), ClusterId(1));
    let mut state = ClusterState::default();
    apply_all(&mut state, [Command::from(FoundGroup { cluster_id, scope, settings })]);
    let announced = (0..members).map(|id| {
        let node_id = NodeId(u64::from(id) + 1);
        let member = howdah_core::MemberRecord { node_id, feature_level, ..Default::default() };
        Command::from(UpsertMember { name: name(id), member, at })
    });
    apply_all(&mut state, announced);
    let (member, incarnation) = (name(0), incarnation(0));
    let grant =
        Command::from(GrantBootstrap { attempt: 1, member: member.clone(), incarnation, at });
    let finish = Command::from(FinishBootstrap {
        attempt: 1,
        member,
        incarnation,
        system_identifier: SYSTEM,
        position: FIRST,
        history: Vec::new(),
        at,
    });
    apply_all(&mut state, [grant, finish]);
    state
}

fn apply_all(state: &mut ClusterState, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        let outcome = state.apply(1, command.clone());
        assert_eq!(outcome, Outcome::Applied, "{command:?}");
    }
}

/// The first incarnation of a member's guard.
pub fn incarnation(id: Id) -> Incarnation {
    Incarnation(1000 * (u64::from(id) + 1))
}
