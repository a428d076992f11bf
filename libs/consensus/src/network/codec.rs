//! Converts Raft messages to and from their wire format. The fields are documented at [`crate::core::Body`].

use ozone_common::Error;
use ozone_proto::consensus::v1::{self as wire, message::Body as Wire};
use ozone_proto::convert::required;

use crate::core::{Body, Entry, EntryId, Index, MemberId, Membership, Message, Payload, SnapshotMark, Term};

/// Converts a message to its wire format, without copying the entries' bytes.
pub(super) fn encode(message: Message) -> wire::Message {
    let body = match message.body {
        Body::PreVote { last } => Wire::PreVote(encode_entry_id(last)),
        Body::PreVoteReply { granted } => Wire::PreVoteReply(granted),
        Body::RequestVote { last, transfer } => Wire::Vote(wire::Vote { last: Some(encode_entry_id(last)), transfer }),
        Body::VoteReply { granted } => Wire::VoteReply(granted),
        Body::AppendEntries { prev, entries, commit } => {
            let entry = |entry: Entry| wire::Entry {
                id: Some(encode_entry_id(entry.id)),
                kind: u32::from(entry.payload.kind()),
                body: entry.payload.body(),
            };
            let entries = entries.into_iter().map(entry).collect();
            Wire::Append(wire::Append { prev: Some(encode_entry_id(prev)), entries, commit: commit.0 })
        }
        Body::AppendAccepted { matched } => Wire::Appended(matched.0),
        Body::AppendRejected { prev_index: at, hint } => {
            Wire::AppendRefused(wire::AppendRefused { at: at.0, hint: Some(encode_entry_id(hint)) })
        }
        Body::Heartbeat { commit, round } => Wire::Heartbeat(wire::Heartbeat { commit: commit.0, round }),
        Body::HeartbeatReply { round } => Wire::HeartbeatReply(round),
        Body::ReadIndex { incarnation: life, read } => Wire::ReadIndex(wire::ReadIndex { life, read }),
        Body::ReadIndexReply { incarnation: life, read, index } => {
            Wire::ReadGranted(wire::ReadGranted { life, read, index: index.0 })
        }
        Body::SnapshotOffer { mark } => Wire::SnapshotOffer(wire::SnapshotMark {
            last: Some(encode_entry_id(mark.last)),
            members: mark.members.encode(),
        }),
        Body::TimeoutNow => Wire::TimeoutNow(wire::Empty {}),
        Body::StaleTerm => Wire::Outdated(wire::Empty {}),
    };
    wire::Message { term: message.term.0, body: Some(body) }
}

/// Converts a message from its wire format. `from` is the authenticated sender.
///
/// # Errors
/// `InvalidArgument` if a field is missing or malformed.
pub(super) fn decode(from: MemberId, message: wire::Message) -> Result<Message, Error> {
    let body = match required(message.body, "message.body")? {
        Wire::PreVote(last) => Body::PreVote { last: decode_entry_id(last) },
        Wire::PreVoteReply(granted) => Body::PreVoteReply { granted },
        Wire::Vote(vote) => {
            Body::RequestVote { last: decode_entry_id(required(vote.last, "vote.last")?), transfer: vote.transfer }
        }
        Wire::VoteReply(granted) => Body::VoteReply { granted },
        Wire::Append(append) => Body::AppendEntries {
            prev: decode_entry_id(required(append.prev, "append.prev")?),
            entries: append.entries.into_iter().map(decode_entry).collect::<Result<_, _>>()?,
            commit: Index(append.commit),
        },
        Wire::Appended(matched) => Body::AppendAccepted { matched: Index(matched) },
        Wire::AppendRefused(rejection) => Body::AppendRejected {
            prev_index: Index(rejection.at),
            hint: decode_entry_id(required(rejection.hint, "append_refused.hint")?),
        },
        Wire::Heartbeat(heartbeat) => Body::Heartbeat { commit: Index(heartbeat.commit), round: heartbeat.round },
        Wire::HeartbeatReply(round) => Body::HeartbeatReply { round },
        Wire::ReadIndex(request) => Body::ReadIndex { incarnation: request.life, read: request.read },
        Wire::ReadGranted(granted) => {
            Body::ReadIndexReply { incarnation: granted.life, read: granted.read, index: Index(granted.index) }
        }
        Wire::SnapshotOffer(mark) => {
            let members = Membership::decode(&mark.members).map_err(|error| Error::invalid(error.to_string()))?;
            let last = decode_entry_id(required(mark.last, "snapshot_offer.last")?);
            Body::SnapshotOffer { mark: SnapshotMark { last, members } }
        }
        Wire::TimeoutNow(_) => Body::TimeoutNow,
        Wire::Outdated(_) => Body::StaleTerm,
    };
    Ok(Message { from, term: Term(message.term), body })
}

pub(super) fn encode_entry_id(id: EntryId) -> wire::EntryId {
    wire::EntryId { term: id.term.0, index: id.index.0 }
}

pub(super) fn decode_entry_id(id: wire::EntryId) -> EntryId {
    EntryId::new(id.term, id.index)
}

fn decode_entry(entry: wire::Entry) -> Result<Entry, Error> {
    let kind = u8::try_from(entry.kind).map_err(|_| Error::invalid(format!("unknown entry kind {}", entry.kind)))?;
    let payload = Payload::decode(kind, entry.body).map_err(|error| Error::invalid(error.to_string()))?;
    Ok(Entry { id: decode_entry_id(required(entry.id, "entry.id")?), payload })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;

    use super::*;

    #[test]
    fn all_messages_round_trip() {
        let (last, at) = (EntryId::new(3, 8), Index(7));
        let members = Membership::new([MemberId(1), MemberId(2)], [MemberId(9)]).unwrap();
        let entries = [Payload::Noop, Payload::Members(members.clone()), Payload::Data(Bytes::from_static(b"rows"))];
        let entries =
            (4..).zip(entries).map(|(index, payload)| Entry { id: EntryId::new(3, index), payload }).collect();
        let bodies = [
            Body::PreVote { last },
            Body::PreVoteReply { granted: true },
            Body::RequestVote { last, transfer: true },
            Body::VoteReply { granted: false },
            Body::AppendEntries { prev: last, entries, commit: at },
            Body::AppendAccepted { matched: at },
            Body::AppendRejected { prev_index: at, hint: last },
            Body::Heartbeat { commit: at, round: 5 },
            Body::HeartbeatReply { round: 5 },
            Body::ReadIndex { incarnation: 1, read: 6 },
            Body::ReadIndexReply { incarnation: 1, read: 6, index: at },
            Body::SnapshotOffer { mark: SnapshotMark { last, members } },
            Body::TimeoutNow,
            Body::StaleTerm,
        ];
        for body in bodies {
            let message = Message { from: MemberId(5), term: Term(4), body };
            let bytes = encode(message.clone()).encode_to_vec();
            let decoded = wire::Message::decode(&*bytes).unwrap();
            assert_eq!(decode(MemberId(5), decoded).unwrap(), message);
        }
    }

    #[test]
    fn rejects_malformed_messages() {
        let is_rejected = |body: Option<Wire>| decode(MemberId(1), wire::Message { term: 1, body }).is_err();
        assert!(is_rejected(None));
        assert!(is_rejected(Some(Wire::Vote(wire::Vote { last: None, transfer: false }))));
        let entry = |kind| wire::Entry { id: Some(wire::EntryId::default()), kind, body: Bytes::new() };
        for kind in [4, 256] {
            let prev = Some(wire::EntryId::default());
            assert!(is_rejected(Some(Wire::Append(wire::Append { prev, entries: vec![entry(kind)], commit: 0 }))));
        }
        assert!(is_rejected(Some(Wire::SnapshotOffer(wire::SnapshotMark::default()))));
    }
}
