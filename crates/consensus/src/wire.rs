//! The messages between nodes whose encoding differs from that of openraft's own types.
//!
//! All releases must form one group, and postcard encodes by position, so no field or variant may be added, removed or
//! moved. The other messages are openraft's types. The tests fail if a new version of openraft changes their bytes.

use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use crate::types::{LogId, Types, Vote};

/// The last entry that a node has after it has accepted this request.
pub(crate) fn last_entry(request: &AppendEntriesRequest<Types>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// The answer to log entries, or to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendAnswer {
    Success,
    /// The node has accepted the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// The node lacks the entry that precedes those of the request.
    Conflict,
    HigherVote(Vote),
}

impl AppendAnswer {
    /// `last` is the [`last_entry`] of the request.
    pub fn new(result: AppendResult<Types>, last: Option<LogId>) -> Self {
        match result {
            Ok(accepted) if accepted == last => Self::Success,
            Ok(accepted) => Self::PartialSuccess(accepted),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// `None` if no node can give this answer to the request.
    pub fn result(self, request: &AppendEntriesRequest<Types>) -> Option<AppendResult<Types>> {
        let previous = request.prev_log_id;
        let last = last_entry(request);
        match self {
            Self::Success => Some(Ok(last)),
            Self::PartialSuccess(upto) => (previous..=last).contains(&upto).then_some(Ok(upto)),
            Self::Conflict => Some(Err(AppendError::Conflict { log_id: previous?, hint: None })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// A request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The Raft leader hands its role over, so the receiver votes although it has a leader.
    is_transfer: bool,
}

impl From<VoteRequest<Types>> for Candidacy {
    fn from(request: VoteRequest<Types>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl Candidacy {
    /// The message does not say which leader hands over, so the receiver assumes its own. A delayed request can therefore
    /// cause a needless election. That is safe, because no read of the state relies on the lease of the Raft leader.
    pub fn request(self, own_vote: Vote) -> VoteRequest<Types> {
        let Self { vote, last_log_id, is_transfer } = self;
        VoteRequest { vote, last_log_id, leadership_transfer_from: is_transfer.then_some(own_vote) }
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::raft::{
        SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
        VoteResponse,
    };
    use openraft::vote::leader_id_adv::LeaderId;

    use super::*;
    use crate::types::Entry;

    const VOTE: Vote = Vote { leader_id: LeaderId { term: 5, node_id: 6 }, committed: true };

    fn id(index: u64) -> LogId {
        LogId { leader_id: VOTE.leader_id, index }
    }

    fn append() -> AppendEntriesRequest<Types> {
        let entries = vec![Entry { log_id: id(8), payload: EntryPayload::Blank }];
        AppendEntriesRequest { vote: VOTE, prev_log_id: Some(id(7)), entries, leader_commit: None }
    }

    fn bytes(message: impl Serialize) -> Vec<u8> {
        postcard::to_vec(&message).unwrap()
    }

    /// `store::format` checks the entries, and the metadata of a snapshot.
    #[test]
    fn each_message_has_the_bytes_of_the_released_versions() {
        let last = Some(id(7));
        assert_eq!(bytes(append()), [5, 6, 1, 1, 5, 6, 7, 1, 5, 6, 8, 0, 0]);
        assert_eq!(bytes(AppendAnswer::Success), [0]);
        assert_eq!(bytes(AppendAnswer::PartialSuccess(last)), [1, 1, 5, 6, 7]);
        assert_eq!(bytes(AppendAnswer::Conflict), [2]);
        assert_eq!(bytes(AppendAnswer::HigherVote(VOTE)), [3, 5, 6, 1]);
        let transfer = Candidacy { vote: VOTE, last_log_id: last, is_transfer: true };
        assert_eq!(bytes(Candidacy::from(transfer.request(VOTE))), [5, 6, 1, 1, 5, 6, 7, 1]);
        assert_eq!(bytes(VoteResponse::<Types>::new(VOTE, last, false)), [5, 6, 1, 0, 1, 5, 6, 7]);
        assert_eq!(bytes(SnapshotResponse::<Types>::new(VOTE)), [5, 6, 1]);
        assert_eq!(bytes(TransferLeaderRequest::<Types>::new(VOTE, 9, None)), [5, 6, 1, 9, 0]);
        let answers: [TransferLeaderResponse<Types>; 3] = [
            Ok(()),
            Err(TransferLeaderError::VoteChanged { expected: VOTE, actual: VOTE }),
            Err(TransferLeaderError::LogNotFlushed { expected: last, actual: None }),
        ];
        let expected: [&[u8]; 3] = [&[0], &[1, 0, 5, 6, 1, 5, 6, 1], &[1, 1, 1, 5, 6, 7, 0]];
        assert_eq!(answers.map(bytes), expected);
    }

    #[test]
    fn an_answer_acknowledges_only_entries_of_its_request() {
        for index in [7, 8] {
            let answer = AppendAnswer::new(Ok(Some(id(index))), last_entry(&append()));
            assert_eq!(answer.result(&append()), Some(Ok(Some(id(index)))));
        }
        assert_eq!(AppendAnswer::PartialSuccess(Some(id(9))).result(&append()), None);
        let first = AppendEntriesRequest { prev_log_id: None, ..append() };
        assert_eq!(AppendAnswer::Conflict.result(&first), None);
    }
}
