//! Converts Raft messages to and from protobuf.

mod change;
mod extension;
mod multi_raft;
mod snapshot;

use bytes::Bytes;
use openconsensus::{
    AppendResult, Body, ClusterId, CodecError, Condition, Entries, EntryCodec, Introduction, LogId, Message,
    Recipient, StoreId, TransferAnswer, TransferRefusal, TypeConfig, VoteKind, WriteAnswer,
};

use crate::proto::append_response::Result as Answer;
use crate::proto::transfer_refusal::Reason;
use crate::proto::{self, RaftMessage, raft_message, transfer_response, write_request, write_response};

/// Entries smaller than this in total are copied out of the request buffer.
const ZERO_COPY_BYTES_MIN: usize = 32 << 10;

impl RaftMessage {
    /// Converts `message` to protobuf. Its entries are encoded at most once, and the bytes are shared with the log and
    /// with messages to other peers.
    ///
    /// # Errors
    ///
    /// The codec cannot encode a command, node id or membership.
    pub fn new<C: TypeConfig, K: EntryCodec<C>>(message: &Message<C>) -> Result<Self, CodecError> {
        let (from, to) = multi_raft::encode_route::<C, K>(message.between)?;
        Ok(Self { from, to, ..Self::without_ids::<C, K>(message)? })
    }

    /// As [`new`](Self::new), with `from` and `to` left empty.
    pub(crate) fn without_ids<C: TypeConfig, K: EntryCodec<C>>(
        message: &Message<C>,
    ) -> Result<Self, CodecError> {
        let body = Some(encode_body::<C, K>(&message.body)?);
        let (from, to) = (Bytes::new(), Bytes::new());
        Ok(Self { recipient: encode_store(message.recipient), from, to, term: message.term, body })
    }

    /// Whether [`detach_entries`](Self::detach_entries) might leave the entries in the request buffer.
    pub(crate) fn has_large_entries(&self) -> bool {
        let entries = match &self.body {
            Some(raft_message::Body::Append(append)) => &append.entries,
            Some(raft_message::Body::WriteRequest(request)) => &request.commands,
            _ => return false,
        };
        entries.iter().any(|part| ZERO_COPY_BYTES_MIN <= part.len())
    }

    /// Copies the entries out of their request buffer of `request_bytes`, unless they are large and fill nearly all of
    /// it.
    ///
    /// Decoded entries keep their bytes, and a single one would pin the whole buffer. Copying takes 4 us per 32 KiB, a
    /// twentieth of the cost of receiving small entries. For a MiB it would be a tenth, so large entries are not
    /// copied.
    pub(crate) fn detach_entries(&mut self, request_bytes: usize) {
        let entries = match &mut self.body {
            Some(raft_message::Body::Append(append)) => &mut append.entries,
            Some(raft_message::Body::WriteRequest(request)) => &mut request.commands,
            _ => return,
        };
        let bytes: usize = entries.iter().map(Bytes::len).sum();
        let is_zero_copy = ZERO_COPY_BYTES_MIN <= bytes && request_bytes.saturating_sub(bytes) <= bytes / 8;
        if bytes != 0 && !(entries.len() == 1 && is_zero_copy) {
            entries[0] = concat_copy(entries);
            entries.truncate(1);
        }
    }

    /// Converts from protobuf. The entries keep the bytes that they were decoded from.
    ///
    /// # Errors
    ///
    /// The message is malformed, or the codec cannot decode a command, node id or membership.
    pub fn into_message<C: TypeConfig, K: EntryCodec<C>>(self) -> Result<Message<C>, CodecError> {
        let body = self.body.ok_or_else(|| missing("the message body"))?;
        let between = multi_raft::decode_route::<C, K>(self.from, self.to)?;
        Ok(Message {
            recipient: decode_store(self.recipient),
            between,
            term: self.term,
            body: decode_body::<C, K>(body)?,
        })
    }
}

fn encode_body<C: TypeConfig, K: EntryCodec<C>>(body: &Body<C>) -> Result<raft_message::Body, CodecError> {
    use raft_message::Body as Proto;
    Ok(match body {
        &Body::VoteRequest { kind, campaign, last } => Proto::VoteRequest(proto::VoteRequest {
            kind: encode_vote(kind).into(),
            campaign,
            last_term: last.term,
            last_index: last.index,
        }),
        &Body::VoteResponse { kind, campaign, granted } => {
            Proto::VoteResponse(proto::VoteResponse { kind: encode_vote(kind).into(), campaign, granted })
        }
        Body::Append { prev, entries, commit } => Proto::Append(proto::Append {
            prev_term: prev.term,
            prev_index: prev.index,
            commit: *commit,
            entries: entries.encoded::<K>()?.into_parts(),
        }),
        Body::AppendResponse { result } => {
            Proto::AppendResponse(proto::AppendResponse { result: Some(encode_result(result)) })
        }
        &Body::Heartbeat { round, commit, matched } => Proto::Heartbeat(proto::Heartbeat {
            round,
            commit_term: commit.term,
            commit_index: commit.index,
            matched_term: matched.term,
            matched_index: matched.index,
        }),
        &Body::HeartbeatResponse { round, promise_ms, election_timeout_ms } => {
            Proto::HeartbeatResponse(proto::HeartbeatResponse { round, promise_ms, election_timeout_ms })
        }
        &Body::Commit { commit } => {
            Proto::Commit(proto::Commit { commit_term: commit.term, commit_index: commit.index })
        }
        &Body::ReadRequest { read, by_lease } => Proto::ReadRequest(proto::ReadRequest { read, by_lease }),
        &Body::ReadResponse { read, index } => Proto::ReadResponse(proto::ReadResponse { read, index }),
        Body::WriteRequest { process, number, condition, commands } => {
            Proto::WriteRequest(proto::WriteRequest {
                process: *process,
                number: *number,
                condition: condition.as_deref().copied().map(encode_condition),
                commands: commands.encoded::<K>()?.into_parts(),
            })
        }
        &Body::WriteResponse { number, answer } => {
            Proto::WriteResponse(proto::WriteResponse { number, answer: Some(encode_write(answer)) })
        }
        Body::TimeoutNow => Proto::TimeoutNow(proto::TimeoutNow {}),
        Body::TimeoutNowDeclined => Proto::TimeoutNowDeclined(proto::TimeoutNowDeclined {}),
        Body::TransferRequest { transfer, target } => Proto::TransferRequest(proto::TransferRequest {
            transfer: *transfer,
            target: target.as_ref().map(encode_node::<C, K>).transpose()?,
        }),
        Body::TransferResponse { transfer, answer } => Proto::TransferResponse(proto::TransferResponse {
            transfer: *transfer,
            answer: Some(encode_transfer::<C, K>(answer)?),
        }),
        &Body::Removed { campaign, membership } => Proto::Removed(proto::Removed {
            campaign,
            membership_term: membership.term,
            membership_index: membership.index,
        }),
        &Body::IdentityRequest { question } => Proto::IdentityRequest(proto::IdentityRequest { question }),
        &Body::IdentityResponse { question, who } => Proto::IdentityResponse(introduction(question, who)),
        &Body::Rest(rest) => Proto::Rest(multi_raft::encode_quiesce(rest)),
        Body::Compare(message) => Proto::ChangeRequest(extension::encode(message)?),
        // Membership changes, and messages that the schema lacks.
        other => change::encode::<C, K>(other)?,
    })
}

fn introduction(question: u64, who: Introduction) -> proto::IdentityResponse {
    let Introduction { store, cluster, is_founding } = who;
    proto::IdentityResponse {
        question,
        who: encode_store(Recipient { cluster, store, ..Recipient::default() }),
        is_founding,
    }
}

fn decode_body<C: TypeConfig, K: EntryCodec<C>>(body: raft_message::Body) -> Result<Body<C>, CodecError> {
    use raft_message::Body as Proto;
    Ok(match body {
        Proto::VoteRequest(request) => Body::VoteRequest {
            kind: decode_vote(request.kind())?,
            campaign: request.campaign,
            last: LogId::new(request.last_term, request.last_index),
        },
        Proto::VoteResponse(response) => Body::VoteResponse {
            kind: decode_vote(response.kind())?,
            campaign: response.campaign,
            granted: response.granted,
        },
        Proto::Append(append) => {
            let prev = LogId::new(append.prev_term, append.prev_index);
            let entries = decode_entries::<C, K>(prev, append.entries)?;
            Body::Append { prev, entries, commit: append.commit }
        }
        Proto::AppendResponse(response) => {
            let result = response.result.ok_or_else(|| missing("the result of an append"))?;
            Body::AppendResponse { result: decode_result(result) }
        }
        Proto::Heartbeat(heartbeat) => Body::Heartbeat {
            round: heartbeat.round,
            commit: LogId::new(heartbeat.commit_term, heartbeat.commit_index),
            matched: LogId::new(heartbeat.matched_term, heartbeat.matched_index),
        },
        Proto::HeartbeatResponse(proto::HeartbeatResponse { round, promise_ms, election_timeout_ms }) => {
            Body::HeartbeatResponse { round, promise_ms, election_timeout_ms }
        }
        Proto::Commit(commit) => Body::Commit { commit: LogId::new(commit.commit_term, commit.commit_index) },
        Proto::ReadRequest(proto::ReadRequest { read, by_lease }) => Body::ReadRequest { read, by_lease },
        Proto::ReadResponse(proto::ReadResponse { read, index }) => Body::ReadResponse { read, index },
        Proto::WriteRequest(proto::WriteRequest { process, number, condition, commands }) => {
            let condition = condition.map(decode_condition).map(Box::new);
            let commands = decode_entries::<C, K>(LogId::ZERO, commands)?;
            Body::WriteRequest { process, number, condition, commands }
        }
        Proto::WriteResponse(proto::WriteResponse { number, answer }) => {
            let answer = answer.ok_or_else(|| missing("the response to a write"))?;
            Body::WriteResponse { number, answer: decode_write(answer) }
        }
        Proto::ChangeRequest(request) if extension::is_envelope(&request) => extension::decode(request)?,
        Proto::ChangeRequest(request) => change::decode_request::<C, K>(request)?,
        Proto::ChangeResponse(response) => change::decode_response::<C, K>(response)?,
        Proto::TimeoutNow(proto::TimeoutNow {}) => Body::TimeoutNow,
        Proto::TimeoutNowDeclined(proto::TimeoutNowDeclined {}) => Body::TimeoutNowDeclined,
        Proto::TransferRequest(proto::TransferRequest { transfer, target }) => {
            Body::TransferRequest { transfer, target: target.map(K::decode_node_id).transpose()? }
        }
        Proto::TransferResponse(proto::TransferResponse { transfer, answer }) => {
            let answer = answer.ok_or_else(|| missing("the response to a transfer"))?;
            Body::TransferResponse { transfer, answer: decode_transfer::<C, K>(answer)? }
        }
        Proto::Removed(removed) => Body::Removed {
            campaign: removed.campaign,
            membership: LogId::new(removed.membership_term, removed.membership_index),
        },
        Proto::Rest(rest) => Body::Rest(multi_raft::decode_quiesce(rest)?),
        Proto::IdentityRequest(proto::IdentityRequest { question }) => Body::IdentityRequest { question },
        Proto::IdentityResponse(proto::IdentityResponse { question, who, is_founding }) => {
            let Recipient { cluster, store, .. } = decode_store(who);
            Body::IdentityResponse { question, who: Introduction { store, cluster, is_founding } }
        }
    })
}

/// `None` if the recipient is unspecified.
fn encode_store(recipient: Recipient) -> Option<proto::Store> {
    let (cluster, store) = (recipient.cluster.bits(), recipient.store.bits());
    (recipient != Recipient::default()).then_some(proto::Store {
        cluster_high: (cluster >> 64) as u64,
        cluster_low: cluster as u64,
        store_high: (store >> 64) as u64,
        store_low: store as u64,
        group: recipient.group,
    })
}

fn decode_store(store: Option<proto::Store>) -> Recipient {
    let proto::Store { cluster_high, cluster_low, store_high, store_low, group } = store.unwrap_or_default();
    let bits = |high, low| u128::from(high) << 64 | u128::from(low);
    Recipient {
        cluster: ClusterId::new(bits(cluster_high, cluster_low)),
        store: StoreId::new(bits(store_high, store_low)),
        group,
    }
}

/// Decodes the entries that follow `prev`.
fn decode_entries<C: TypeConfig, K: EntryCodec<C>>(
    prev: LogId,
    parts: Vec<Bytes>,
) -> Result<Entries<C>, CodecError> {
    let first = prev.index.checked_add(1).ok_or_else(|| missing("an index after prev_index"))?;
    Entries::decode::<K>(first, concat(parts))
}

/// Concatenates `parts`, without copying if there is only one.
fn concat(mut parts: Vec<Bytes>) -> Bytes {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    concat_copy(&parts)
}

/// Concatenates `parts` into a new buffer.
fn concat_copy(parts: &[Bytes]) -> Bytes {
    let mut all = Vec::with_capacity(parts.iter().map(Bytes::len).sum());
    for part in parts {
        all.extend_from_slice(part);
    }
    all.into()
}

fn encode_vote(kind: VoteKind) -> proto::VoteKind {
    match kind {
        VoteKind::Pre => proto::VoteKind::Pre,
        VoteKind::Normal => proto::VoteKind::Normal,
        VoteKind::Transfer => proto::VoteKind::Transfer,
    }
}

fn decode_vote(kind: proto::VoteKind) -> Result<VoteKind, CodecError> {
    match kind {
        proto::VoteKind::Unspecified => Err(missing("the kind of a vote")),
        proto::VoteKind::Pre => Ok(VoteKind::Pre),
        proto::VoteKind::Normal => Ok(VoteKind::Normal),
        proto::VoteKind::Transfer => Ok(VoteKind::Transfer),
    }
}

fn encode_result(result: &AppendResult) -> Answer {
    match result {
        AppendResult::Matched { matched } => Answer::Matched(*matched),
        AppendResult::Conflict { rejected, hint } => Answer::Conflict(proto::Conflict {
            rejected: *rejected,
            hint_term: hint.term,
            hint_index: hint.index,
        }),
        AppendResult::StaleTerm => Answer::StaleTerm(proto::StaleTerm {}),
    }
}

fn decode_result(result: Answer) -> AppendResult {
    match result {
        Answer::Matched(matched) => AppendResult::Matched { matched },
        Answer::Conflict(conflict) => AppendResult::Conflict {
            rejected: conflict.rejected,
            hint: LogId::new(conflict.hint_term, conflict.hint_index),
        },
        Answer::StaleTerm(proto::StaleTerm {}) => AppendResult::StaleTerm,
    }
}

fn encode_condition(condition: Condition) -> write_request::Condition {
    match condition {
        Condition::Term(term) => write_request::Condition::Term(term),
        Condition::NothingAfter(index) => write_request::Condition::NothingAfter(index),
    }
}

fn decode_condition(condition: write_request::Condition) -> Condition {
    match condition {
        write_request::Condition::Term(term) => Condition::Term(term),
        write_request::Condition::NothingAfter(index) => Condition::NothingAfter(index),
    }
}

fn encode_write(answer: WriteAnswer) -> write_response::Answer {
    use write_response::Answer;
    match answer {
        WriteAnswer::Appended { first: LogId { term, index } } => {
            Answer::Appended(proto::Appended { term, index })
        }
        WriteAnswer::Busy { bytes, limit } => Answer::Busy(proto::Busy { bytes, limit }),
        WriteAnswer::Outdated { term, last } => Answer::Outdated(proto::Outdated { term, last }),
        WriteAnswer::NotLeader => Answer::HandingOver(proto::HandingOver {}),
    }
}

fn decode_write(answer: write_response::Answer) -> WriteAnswer {
    use write_response::Answer;
    match answer {
        Answer::Appended(proto::Appended { term, index }) => {
            WriteAnswer::Appended { first: LogId::new(term, index) }
        }
        Answer::Busy(proto::Busy { bytes, limit }) => WriteAnswer::Busy { bytes, limit },
        Answer::Outdated(proto::Outdated { term, last }) => WriteAnswer::Outdated { term, last },
        Answer::HandingOver(proto::HandingOver {}) => WriteAnswer::NotLeader,
    }
}

fn encode_transfer<C: TypeConfig, K: EntryCodec<C>>(
    answer: &TransferAnswer<C>,
) -> Result<transfer_response::Answer, CodecError> {
    let rejection = match answer {
        TransferAnswer::Begun { target } => {
            return Ok(transfer_response::Answer::Begun(encode_node::<C, K>(target)?));
        }
        TransferAnswer::Leads { leader } => {
            return Ok(transfer_response::Answer::Leads(encode_node::<C, K>(leader)?));
        }
        TransferAnswer::Refused(rejection) => rejection,
    };
    let (reason, target, behind, limit) = match rejection {
        TransferRefusal::InProgress { target } => (Reason::InProgress, Some(target), 0, 0),
        TransferRefusal::NotAVoter { target } => (Reason::NotAVoter, Some(target), 0, 0),
        TransferRefusal::NoTarget => (Reason::NoTarget, None, 0, 0),
        TransferRefusal::NotActive { target } => (Reason::NotActive, Some(target), 0, 0),
        TransferRefusal::TooFarBehind { target, behind, limit } => {
            (Reason::TooFarBehind, Some(target), *behind, *limit)
        }
        TransferRefusal::TimedOut { target } => (Reason::TimedOut, Some(target), 0, 0),
        TransferRefusal::Declined { target } => (Reason::Declined, Some(target), 0, 0),
    };
    let target = target.map(encode_node::<C, K>).transpose()?.unwrap_or_default();
    let rejection = proto::TransferRefusal { reason: reason.into(), target, behind, limit };
    Ok(transfer_response::Answer::Refused(rejection))
}

fn decode_transfer<C: TypeConfig, K: EntryCodec<C>>(
    answer: transfer_response::Answer,
) -> Result<TransferAnswer<C>, CodecError> {
    let rejection = match answer {
        transfer_response::Answer::Begun(target) => {
            return Ok(TransferAnswer::Begun { target: K::decode_node_id(target)? });
        }
        transfer_response::Answer::Leads(leader) => {
            return Ok(TransferAnswer::Leads { leader: K::decode_node_id(leader)? });
        }
        transfer_response::Answer::Refused(rejection) => rejection,
    };
    let reason = rejection.reason();
    let proto::TransferRefusal { target, behind, limit, .. } = rejection;
    let target = || K::decode_node_id(target);
    Ok(TransferAnswer::Refused(match reason {
        Reason::Unspecified => return Err(missing("the reason for rejecting a transfer")),
        Reason::InProgress => TransferRefusal::InProgress { target: target()? },
        Reason::NotAVoter => TransferRefusal::NotAVoter { target: target()? },
        Reason::NoTarget => TransferRefusal::NoTarget,
        Reason::NotActive => TransferRefusal::NotActive { target: target()? },
        Reason::TooFarBehind => TransferRefusal::TooFarBehind { target: target()?, behind, limit },
        Reason::TimedOut => TransferRefusal::TimedOut { target: target()? },
        Reason::Declined => TransferRefusal::Declined { target: target()? },
    }))
}

fn encode_node<C: TypeConfig, K: EntryCodec<C>>(id: &C::NodeId) -> Result<Bytes, CodecError> {
    let mut out = Vec::new();
    K::encode_node_id(id, &mut out)?;
    Ok(out.into())
}

fn missing(what: &str) -> CodecError {
    CodecError(format!("{what} is missing, or of a kind that this version does not know"))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::HashSet;

    use openconsensus::{Between, Entry, MessageCounters, Payload, PostcardCodec, Rest};
    use prost::Message as _;

    use super::*;
    use crate::testing::Text;

    fn entry(term: u64, index: u64) -> Entry<Text> {
        Entry::new(LogId::new(term, index), Payload::Command("x".repeat(20)))
    }

    fn append() -> Message<Text> {
        let entries = Entries::concat([vec![entry(3, 5), entry(3, 6)].into(), vec![entry(4, 7)].into()]);
        Message::new(5, Body::Append { prev: LogId::new(2, 4), entries, commit: 4 })
    }

    fn commands() -> Entries<Text> {
        vec![entry(0, 1), entry(0, 2)].into()
    }

    pub(crate) fn bodies() -> Vec<Body<Text>> {
        let (last, target) = (LogId::new(3, 9), 7);
        let rejections = [
            TransferRefusal::InProgress { target },
            TransferRefusal::NotAVoter { target },
            TransferRefusal::NoTarget,
            TransferRefusal::NotActive { target },
            TransferRefusal::TooFarBehind { target, behind: 10, limit: 5 },
            TransferRefusal::TimedOut { target },
            TransferRefusal::Declined { target },
        ];
        let answers = [TransferAnswer::Begun { target }, TransferAnswer::Leads { leader: target }]
            .into_iter()
            .chain(rejections.map(TransferAnswer::Refused))
            .map(|answer| Body::TransferResponse { transfer: 6, answer });
        let results = [
            AppendResult::Matched { matched: 0 },
            AppendResult::Matched { matched: 8 },
            AppendResult::Conflict { rejected: 9, hint: last },
            AppendResult::StaleTerm,
        ]
        .map(|result| Body::AppendResponse { result });
        let who =
            Introduction { store: StoreId::new(1 << 80), cluster: ClusterId::new(5), is_founding: true };
        let kinds = [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer];
        let requests = kinds.map(|kind| Body::VoteRequest { kind, campaign: 2, last });
        let votes =
            kinds.map(|kind| Body::VoteResponse { kind, campaign: 2, granted: kind == VoteKind::Pre });
        let others = [
            append().body,
            Body::Append { prev: LogId::ZERO, entries: Entries::empty(), commit: 0 },
            Body::Heartbeat { round: 4, commit: last, matched: LogId::new(2, 1) },
            Body::HeartbeatResponse { round: 4, promise_ms: 300, election_timeout_ms: 150 },
            Body::Commit { commit: last },
            Body::ReadRequest { read: 5, by_lease: true },
            Body::ReadResponse { read: 5, index: 9 },
            Body::TimeoutNow,
            Body::TimeoutNowDeclined,
            Body::WriteRequest { process: 5, number: 6, condition: None, commands: commands() },
            Body::WriteRequest {
                process: 5,
                number: 7,
                condition: Some(Condition::Term(3).into()),
                commands: commands(),
            },
            Body::WriteRequest {
                process: 5,
                number: 8,
                condition: Some(Condition::NothingAfter(9).into()),
                commands: commands(),
            },
            Body::WriteResponse { number: 6, answer: WriteAnswer::Appended { first: last } },
            Body::WriteResponse { number: 6, answer: WriteAnswer::Busy { bytes: 7, limit: 8 } },
            Body::WriteResponse { number: 6, answer: WriteAnswer::Outdated { term: 7, last: 8 } },
            Body::WriteResponse { number: 6, answer: WriteAnswer::NotLeader },
            Body::TransferRequest { transfer: 6, target: Some(target) },
            Body::TransferRequest { transfer: 6, target: None },
            Body::Removed { campaign: 2, membership: last },
            Body::IdentityRequest { question: 7 },
            Body::IdentityResponse { question: 7, who },
            Body::Rest(Rest::Offered { round: 7, last }),
            Body::Rest(Rest::Begun { round: 7, last }),
            Body::Rest(Rest::Over),
            Body::Rest(Rest::Beat { process: 7 }),
        ];
        let changes = change::tests::bodies();
        requests.into_iter().chain(votes).chain(others).chain(results).chain(answers).chain(changes).collect()
    }

    fn encoded(message: &Message<Text>) -> Vec<u8> {
        RaftMessage::new::<_, PostcardCodec>(message).unwrap().encode_to_vec()
    }

    fn decoded(bytes: &[u8]) -> Result<Message<Text>, CodecError> {
        let message = RaftMessage::decode(bytes).map_err(CodecError::new)?;
        message.into_message::<_, PostcardCodec>()
    }

    #[test]
    fn every_message_round_trips() {
        let mut kinds = HashSet::new();
        for body in bodies() {
            let recipient =
                Recipient { cluster: ClusterId::new(5), store: StoreId::new(1 << 90 | 3), group: 7 };
            let between = Some(Between { from: 1, to: 2 });
            let message = Message { recipient, between, term: 5, body };
            let round_tripped = decoded(&encoded(&message)).unwrap();
            assert_eq!(format!("{round_tripped:?}"), format!("{message:?}"));
            let wire = RaftMessage::new::<_, PostcardCodec>(&message).unwrap();
            kinds.insert(std::mem::discriminant(&wire.body.unwrap()));
        }
        // A message that is added to the core must also be added to the schema and to this test.
        assert_eq!(kinds.len(), MessageCounters::default().by_kind().len(), "{kinds:?}");
    }

    #[test]
    fn append_shares_encoded_entries_with_log() {
        let message = append();
        let Body::Append { entries, .. } = &message.body else { unreachable!() };
        let records = entries.encoded::<PostcardCodec>().unwrap();
        let sent = RaftMessage::new::<_, PostcardCodec>(&message).unwrap();
        let Some(raft_message::Body::Append(sent)) = sent.body else { panic!("expected an append") };
        let pointers = |parts: &[Bytes]| parts.iter().map(|part| part.as_ptr()).collect::<Vec<_>>();
        assert_eq!(pointers(&sent.entries), pointers(records.parts()));
    }

    #[test]
    fn small_entries_do_not_pin_request_buffer() {
        let part = |bytes: usize| Bytes::from(vec![7; bytes]);
        let cases = [
            (vec![part(100)], 100, false),
            (vec![part(ZERO_COPY_BYTES_MIN)], ZERO_COPY_BYTES_MIN + 100, true),
            (vec![part(ZERO_COPY_BYTES_MIN)], ZERO_COPY_BYTES_MIN / 8 * 9 + 1, false),
            (
                vec![part(ZERO_COPY_BYTES_MIN), part(ZERO_COPY_BYTES_MIN)],
                ZERO_COPY_BYTES_MIN * 2 + 100,
                false,
            ),
        ];
        for (parts, request_bytes, is_kept) in cases {
            let append = proto::Append { entries: parts.clone(), ..Default::default() };
            let mut message = RaftMessage {
                recipient: None,
                from: Bytes::new(),
                to: Bytes::new(),
                term: 1,
                body: Some(raft_message::Body::Append(append)),
            };
            assert!(message.has_large_entries() || !is_kept);
            message.detach_entries(request_bytes);
            let Some(raft_message::Body::Append(append)) = message.body else { panic!("expected an append") };
            let [entries] = &append.entries[..] else { panic!("expected a single part") };
            assert_eq!(entries.as_ptr() == parts[0].as_ptr(), is_kept, "{request_bytes} bytes");
            assert_eq!(*entries, parts.concat());
        }
    }

    #[test]
    fn rejects_oversized_length_before_allocating() {
        let with = |entries: Vec<u8>| {
            let append = proto::Append { prev_index: 4, entries: vec![entries.into()], ..Default::default() };
            RaftMessage {
                recipient: None,
                from: Bytes::new(),
                to: Bytes::new(),
                term: 9,
                body: Some(raft_message::Body::Append(append)),
            }
            .into_message::<Text, PostcardCodec>()
        };
        let record = |payload: &[u8]| {
            let mut record = (17 + payload.len() as u32).to_le_bytes().to_vec();
            record.extend([1, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
            record.extend(payload);
            record
        };
        assert!(with(record(&[1, b'x'])).is_ok());
        // The length prefix of the command is `u64::MAX`.
        assert!(with(record(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01])).is_err());
        // The length prefix of the record is too large.
        let mut huge = record(&[1, b'x']);
        huge[..4].fill(0xff);
        assert!(with(huge).is_err());
        // The length of a protobuf field is too large.
        let mut bytes = encoded(&append());
        let offset =
            bytes.windows(2).position(|pair| pair == [0x22, 84]).expect("the first part of the entries");
        bytes[offset + 1] = 0xff;
        assert!(decoded(&bytes).is_err());
    }

    #[test]
    fn rejects_truncated_record() {
        let mut sent = RaftMessage::new::<_, PostcardCodec>(&append()).unwrap();
        let Some(raft_message::Body::Append(append)) = &mut sent.body else { panic!("expected an append") };
        append.entries.pop();
        append.entries.push(Bytes::from_static(&[1, 0]));
        assert!(sent.into_message::<Text, PostcardCodec>().is_err());
    }

    #[test]
    fn rejects_missing_fields() {
        use raft_message::Body as Proto;
        for body in [
            None,
            Some(Proto::VoteRequest(proto::VoteRequest::default())),
            Some(Proto::VoteResponse(proto::VoteResponse { kind: 77, ..Default::default() })),
            Some(Proto::AppendResponse(proto::AppendResponse::default())),
            Some(Proto::TransferResponse(proto::TransferResponse::default())),
            Some(Proto::ChangeRequest(proto::ChangeRequest::default())),
            Some(Proto::ChangeResponse(proto::ChangeResponse::default())),
            Some(Proto::TransferResponse(proto::TransferResponse {
                transfer: 1,
                answer: Some(transfer_response::Answer::Refused(proto::TransferRefusal::default())),
            })),
            Some(Proto::Append(proto::Append { prev_index: u64::MAX, ..Default::default() })),
        ] {
            let message =
                RaftMessage { recipient: None, from: Bytes::new(), to: Bytes::new(), term: 1, body };
            assert!(message.clone().into_message::<Text, PostcardCodec>().is_err(), "{message:?}");
        }
    }

    #[test]
    fn mutated_bytes_never_panic() {
        let valid = encoded(&append());
        let mut rng = fastrand::Rng::with_seed(0x5eed);
        let mut rejected = 0;
        for _ in 0..50_000 {
            let mut bytes = valid.clone();
            bytes.truncate(rng.usize(0..=bytes.len()));
            for _ in 0..rng.usize(1..4) {
                if !bytes.is_empty() {
                    let offset = rng.usize(0..bytes.len());
                    bytes[offset] = if rng.bool() { 0xff } else { rng.u8(..) };
                }
            }
            if decoded(&bytes).is_err() {
                rejected += 1;
            }
        }
        assert!(10_000 < rejected, "only {rejected} of 50000 mutations were rejected");
    }
}
