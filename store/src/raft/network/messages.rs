//! The bodies of the messages between members.

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::raft::types::*;
use crate::wal::frame;

type Append = AppendEntriesRequest<TypeConfig>;
type Appended = AppendResult<TypeConfig>;

pub fn encode_append(request: Append) -> Bytes {
    let mut e = Encoder::with_capacity(256);
    encode_vote(&mut e, &request.vote);
    encode_log_id(&mut e, &request.prev_log_id);
    encode_log_id(&mut e, &request.leader_commit);
    e.u64(request.entries.len() as u64);
    for entry in request.entries {
        let entry = to_wal(entry);
        e.u64(entry.index);
        e.u64(entry.term);
        e.u8(entry.kind);
        e.bytes(&entry.body);
    }
    e.finish().into()
}

pub fn decode_append(body: Bytes) -> Result<Append, DecodeError> {
    let mut d = Decoder::new("append entries", body);
    let vote = decode_vote(&mut d)?;
    let prev_log_id = decode_log_id(&mut d)?;
    let leader_commit = decode_log_id(&mut d)?;
    let mut entries = Vec::new();
    for _ in 0..d.count()? {
        entries.push(from_wal(frame::Entry {
            index: d.u64()?,
            term: d.u64()?,
            kind: d.u8()?,
            body: d.bytes()?,
        })?);
    }
    d.end()?;
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// Omits the log IDs that the leader knows from its request.
pub fn encode_appended(response: &Appended) -> Bytes {
    let mut e = Encoder::default();
    match response {
        Ok(_) => e.u8(0),
        Err(AppendError::Conflict { .. }) => e.u8(2),
        Err(AppendError::HigherVote(vote)) => {
            e.u8(3);
            encode_vote(&mut e, vote);
        }
    }
    e.finish().into()
}

/// `previous` is the request's `prev_log_id`, and `last` is the ID of its last entry, if it had any.
pub fn decode_appended(
    body: Bytes,
    previous: Option<LogId>,
    last: Option<LogId>,
) -> Result<Appended, DecodeError> {
    let mut d = Decoder::new("append entries answer", body);
    Ok(match (d.u8()?, previous) {
        (0, _) => Ok(last.or(previous)),
        (2, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
        (3, _) => Err(AppendError::HigherVote(decode_vote(&mut d)?)),
        _ => return Err(d.fault("unknown answer")),
    })
}

/// `pre`: would the other vote so, if it were asked?
pub fn encode_vote_request(request: &VoteRequest<TypeConfig>, pre: bool) -> Bytes {
    let mut e = Encoder::default();
    e.bool(pre);
    encode_vote(&mut e, &request.vote);
    encode_log_id(&mut e, &request.last_log_id);
    e.bool(request.leadership_transfer_from.is_some());
    e.finish().into()
}

/// `own` is the receiver's vote. The message has only a flag for a leadership transfer. The leader that
/// authorized it is the one of the term before the candidate's, since a term has at most one leader.
pub fn decode_vote_request(
    body: Bytes,
    own: Vote,
) -> Result<(VoteRequest<TypeConfig>, bool), DecodeError> {
    let mut d = Decoder::new("vote request", body);
    let pre = d.bool()?;
    let mut request = VoteRequest::<TypeConfig>::new(decode_vote(&mut d)?, decode_log_id(&mut d)?);
    let is_next_term = own.leader_id.term.checked_add(1) == Some(request.vote.leader_id.term);
    request.leadership_transfer_from = (d.bool()? && own.committed && is_next_term).then_some(own);
    d.end()?;
    Ok((request, pre))
}

pub fn encode_voted(response: &VoteResponse<TypeConfig>) -> Bytes {
    let mut e = Encoder::default();
    encode_vote(&mut e, &response.vote);
    e.bool(response.vote_granted);
    encode_log_id(&mut e, &response.last_log_id);
    e.finish().into()
}

pub fn decode_voted(body: Bytes) -> Result<VoteResponse<TypeConfig>, DecodeError> {
    let mut d = Decoder::new("vote answer", body);
    let vote = decode_vote(&mut d)?;
    let granted = d.bool()?;
    let last_log_id = decode_log_id(&mut d)?;
    d.end()?;
    Ok(VoteResponse::new(vote, last_log_id, granted))
}

pub fn encode_transfer(request: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    let mut e = Encoder::default();
    encode_vote(&mut e, request.from_leader());
    e.u64(*request.to_node_id());
    encode_log_id(&mut e, &request.last_log_id().copied());
    e.finish().into()
}

pub fn decode_transfer(body: Bytes) -> Result<TransferLeaderRequest<TypeConfig>, DecodeError> {
    let mut d = Decoder::new("transfer of leadership", body);
    let request =
        TransferLeaderRequest::new(decode_vote(&mut d)?, d.u64()?, decode_log_id(&mut d)?);
    d.end()?;
    Ok(request)
}

pub fn encode_transferred(response: &TransferLeaderResponse<TypeConfig>) -> Bytes {
    let mut e = Encoder::default();
    match response {
        Ok(()) => e.u8(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            e.u8(1);
            encode_vote(&mut e, expected);
            encode_vote(&mut e, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            e.u8(2);
            encode_log_id(&mut e, expected);
            encode_log_id(&mut e, actual);
        }
    }
    e.finish().into()
}

pub fn decode_transferred(body: Bytes) -> Result<TransferLeaderResponse<TypeConfig>, DecodeError> {
    let mut d = Decoder::new("answer to a transfer of leadership", body);
    Ok(match d.u8()? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged {
            expected: decode_vote(&mut d)?,
            actual: decode_vote(&mut d)?,
        }),
        2 => Err(TransferLeaderError::LogNotFlushed {
            expected: decode_log_id(&mut d)?,
            actual: decode_log_id(&mut d)?,
        }),
        _ => return Err(d.fault("unknown answer")),
    })
}

/// What comes before a snapshot's bytes.
pub fn encode_snapshot_header(vote: &Vote, applied: &AppliedTo) -> Bytes {
    let mut e = Encoder::default();
    encode_vote(&mut e, vote);
    e.bytes(&applied.encode());
    e.finish().into()
}

pub fn decode_snapshot_header(body: Bytes) -> Result<(Vote, AppliedTo), DecodeError> {
    let mut d = Decoder::new("snapshot transfer", body);
    let vote = decode_vote(&mut d)?;
    let applied = AppliedTo::decode(d.bytes()?)?;
    d.end()?;
    Ok((vote, applied))
}

pub fn encode_installed(response: &SnapshotResponse<TypeConfig>) -> Bytes {
    let mut e = Encoder::default();
    encode_vote(&mut e, &response.vote);
    e.finish().into()
}

pub fn decode_installed(body: Bytes) -> Result<SnapshotResponse<TypeConfig>, DecodeError> {
    let mut d = Decoder::new("answer to a snapshot transfer", body);
    Ok(SnapshotResponse::new(decode_vote(&mut d)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Proposal;
    use openraft::EntryPayload;

    fn vote() -> Vote {
        Vote::new_committed(7, 3)
    }

    #[test]
    fn entries_and_answers_come_back() {
        let entry = openraft::Entry {
            log_id: log_id(7, 12),
            payload: EntryPayload::Normal(Proposal("commands".into())),
        };
        let request = AppendEntriesRequest {
            vote: vote(),
            prev_log_id: Some(log_id(6, 11)),
            entries: vec![entry],
            leader_commit: None,
        };
        let back = decode_append(encode_append(request.clone())).unwrap();
        assert_eq!(format!("{back:?}"), format!("{request:?}"));
        let (previous, last) = (log_id(6, 11), Some(log_id(6, 12)));
        let answers = [
            Ok(last),
            Err(AppendError::Conflict { log_id: previous, hint: None }),
            Err(AppendError::HigherVote(vote())),
        ];
        for answer in answers {
            assert_eq!(decode_appended(encode_appended(&answer), Some(previous), last), Ok(answer));
        }
        // The bytes are those of the releases.
        let heartbeat = decode_appended(Bytes::from_static(&[0]), Some(previous), None);
        assert_eq!(heartbeat, Ok(Ok(Some(previous))));
        assert!(decode_appended(Bytes::from_static(&[2]), Some(previous), None).unwrap().is_err());
        assert!(decode_appended(Bytes::from_static(&[2]), None, None).is_err());
    }

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_authorized_it() {
        let leader = Vote::new_committed(7, 1);
        let mut request = VoteRequest::new(Vote::new(8, 2), None);
        let authorized = |request: &VoteRequest<TypeConfig>, own| {
            let (decoded, _) =
                decode_vote_request(encode_vote_request(request, false), own).unwrap();
            decoded.leadership_transfer_from
        };
        assert_eq!(authorized(&request, leader), None);
        request.leadership_transfer_from = Some(leader);
        assert_eq!(authorized(&request, leader), Some(leader));
        for other in [Vote::new_committed(6, 3), Vote::new_committed(8, 3), Vote::new(7, 3)] {
            assert_eq!(authorized(&request, other), None);
        }
    }

    #[test]
    fn votes_transfers_and_snapshots_come_back() {
        let request = VoteRequest::new(vote(), Some(log_id(6, 11)));
        let decoded = decode_vote_request(encode_vote_request(&request, true), vote());
        assert_eq!(decoded, Ok((request, true)));
        let voted = VoteResponse::new(vote(), None, true);
        assert_eq!(decode_voted(encode_voted(&voted)), Ok(voted));
        let transfer = TransferLeaderRequest::new(vote(), 9, Some(log_id(6, 11)));
        assert_eq!(decode_transfer(encode_transfer(&transfer)), Ok(transfer));
        let refused =
            Err(TransferLeaderError::LogNotFlushed { expected: Some(log_id(6, 11)), actual: None });
        assert_eq!(decode_transferred(encode_transferred(&refused)), Ok(refused));
        let applied = AppliedTo { log_id: Some(log_id(6, 11)), ..Default::default() };
        let header = encode_snapshot_header(&vote(), &applied);
        assert_eq!(decode_snapshot_header(header), Ok((vote(), applied)));
    }
}
