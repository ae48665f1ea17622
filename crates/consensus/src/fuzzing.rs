//! Access to private decoders for `fuzz/properties`. This is not a public interface, and it can change at any time.

use howdah_core::Command;
use howdah_rpc::raft::{Envelope, HelloResponse};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::bootstrap::{Next, decide};
use crate::service::decode;
use crate::store::Identity;
pub use crate::store::fuzzing as store;
use crate::types::{Logged, SnapshotMeta, Types, Vote};
use crate::wire::{AppendAnswer, Candidacy};

/// Number of message types that the payload of an `Envelope` or an `Answer` can contain, except JSON.
pub const MESSAGES: usize = 8;

/// Decodes a payload as the message type with this number, and encodes the result again.
///
/// # Errors
/// Why the payload is rejected.
pub fn message(number: usize, payload: &[u8]) -> Result<Vec<u8>, String> {
    match number % MESSAGES {
        0 => reencode::<AppendEntriesRequest<Types>>(payload),
        1 => reencode::<Candidacy>(payload),
        2 => reencode::<(Vote, SnapshotMeta, Vec<u8>)>(payload),
        3 => reencode::<TransferLeaderRequest<Types>>(payload),
        4 => reencode::<AppendAnswer>(payload),
        5 => reencode::<VoteResponse<Types>>(payload),
        6 => reencode::<SnapshotResponse<Types>>(payload),
        _ => reencode::<TransferLeaderResponse<Types>>(payload),
    }
}

fn reencode<T: Serialize + DeserializeOwned>(payload: &[u8]) -> Result<Vec<u8>, String> {
    let envelope = Envelope { payload: payload.to_vec(), ..Envelope::default() };
    let message: T = decode(&envelope).map_err(|status| status.message().to_owned())?;
    postcard::to_vec(&message).map_err(|error| error.to_string())
}

/// Decodes a command from the log or from another node.
///
/// # Errors
/// Why the command is rejected.
pub fn command(json: &[u8]) -> Result<Command, String> {
    Logged::from_json(json.to_vec()).command().map_err(|error| error.to_string())
}

/// The next step of a node without a group; see `bootstrap::Next`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Joins,
    Claims,
    Founds,
    Drops,
    Waits,
}

/// The next step of the node `me` after these answers from its partners. `None` means that a partner has not answered.
pub fn step(me: &HelloResponse, answers: &[Option<HelloResponse>]) -> Step {
    let me = Identity {
        scope: me.scope.clone(),
        member: me.member.clone(),
        node_id: me.node_id,
        token: me.bootstrap_token,
        referral: None,
        rival: None,
        cluster_id: me.cluster_id,
        founding: me.founding,
    };
    let named = answers.iter().enumerate().map(|(at, answer)| (at.to_string(), answer.clone()));
    match decide(&me, &named.collect::<Vec<_>>()) {
        Next::Join(_) => Step::Joins,
        Next::Claim => Step::Claims,
        Next::Found => Step::Founds,
        Next::Drop => Step::Drops,
        Next::Wait => Step::Waits,
    }
}
