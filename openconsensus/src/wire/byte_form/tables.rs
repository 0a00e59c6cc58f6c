//! The fields and variant numbers of each type in the byte form.
//!
//! These tables are the format. A new variant takes the next number. Any other change needs a new version, which only the values that
//! use the change may have, so that older peers and a rollback still read the others.

use anyerror::AnyError;
use bytes::Bytes;

use crate::codec::EntryCodec;
use crate::codec::form::{Field, converted, put_varint, structs, take_varint};
use crate::error::{ChangeMembershipError, Fatal, JoinError, LeaderHint};
use crate::message::{
    AppendResult, Between, Body, Compare, DigestStatus, InstallSnapshot, InstallSnapshotResponse, Message,
    ReceivedSnapshot, Rest, SnapshotMeta, SnapshotPart, TransferAnswer, TransferRefusal, VoteKind,
    WriteAnswer,
};
use crate::storage::{AppliedState, LogState};
use crate::types::compare::StateDigest;
use crate::types::{
    CodecError, Condition, Introduction, LogId, LogTime, MembershipAt, MembershipChange, Recipient,
    TypeConfig,
};

/// Implements [`Field`] for enums. A missing variant or field does not compile.
macro_rules! enums {
    ($($type:ty { $($number:literal $variant:ident $({ $($field:ident),+ })? $(($inner:ident))?),+ $(,)? })*) => {$(
        impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for $type {
            fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
                match self {$(
                    Self::$variant $({ $($field),+ })? $(($inner))? => {
                        put_varint($number, out);
                        $($(Field::<C, K, _>::put($field, out)?;)+)?
                        $(Field::<C, K, _>::put($inner, out)?;)?
                    }
                )+}
                Ok(())
            }

            fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
                match take_varint(bytes)? {
                    $($number => {
                        $($(let $field = Field::<C, K, _>::take(bytes)?;)+)?
                        $(let $inner = Field::<C, K, _>::take(bytes)?;)?
                        Ok(Self::$variant $({ $($field),+ })? $(($inner))?)
                    })+
                    number => Err(CodecError(format!("{} has no variant {number}", stringify!($type)))),
                }
            }
        }
    )*};
}

structs! {
    LogId { term, index }
    LogState<C> { hard_state, purged, last }
    MembershipAt<C> { log_id, membership }
    AppliedState<C> { last_applied, time, membership }
    SnapshotMeta<C> { last, time, membership, size_bytes }
    InstallSnapshot<C> { recipient, term, leader, meta, part }
    SnapshotPart { transfer, start, is_question }
    InstallSnapshotResponse { term, installed, received }
    ReceivedSnapshot { bytes, checksum, waits }
    Message<C> { recipient, between, term, body }
    Recipient { cluster, store, group }
    Between<C> { from, to }
    Introduction { store, cluster, is_founding }
    LeaderHint<C> { id, node }
}

converted! {
    LogTime as u64: |time| time.as_millis(), Self::from_millis;
    StateDigest as u128: |digest| digest.bits(), Self::from_bits;
    // Its fields are private, so only its text survives. It occurs in `Fatal`, and a node that has failed sends no message.
    AnyError as String: Self::to_string, Self::error;
}

enums! {
    Body<C> {
        0 VoteRequest { kind, campaign, last },
        1 VoteResponse { kind, campaign, granted },
        2 Append { prev, entries, commit },
        3 AppendResponse { result },
        4 Heartbeat { round, commit, matched },
        5 HeartbeatResponse { round, promise_ms, election_timeout_ms },
        6 Commit { commit },
        7 ReadRequest { read, by_lease },
        8 ReadResponse { read, index },
        9 WriteRequest { process, number, condition, commands },
        10 WriteResponse { number, answer },
        11 ChangeRequest { process, number, change, expected },
        12 ChangeResponse { number, answer },
        13 TimeoutNow,
        14 TimeoutNowDeclined,
        15 TransferRequest { transfer, target },
        16 TransferResponse { transfer, answer },
        17 IdentityRequest { question },
        18 IdentityResponse { question, who },
        19 Removed { campaign, membership },
        20 Rest(message),
        21 Compare(message),
    }
    VoteKind { 0 Pre, 1 Normal, 2 Transfer }
    AppendResult { 0 Matched { matched }, 1 Conflict { rejected, hint }, 2 StaleTerm }
    Condition { 0 Term(term), 1 NothingAfter(index) }
    WriteAnswer { 0 Appended { first }, 1 Busy { bytes, limit }, 2 Outdated { term, last }, 3 NotLeader }
    MembershipChange<C> {
        0 AddLearners(nodes),
        1 Promote(ids),
        2 Demote(ids),
        3 Remove(ids),
        4 SetVoters(ids),
        5 UpdateNodes(nodes),
        6 Set { voters, nodes },
        7 SetZones(zones),
        8 SetCommitZones(count),
    }
    ChangeMembershipError<C> {
        0 NotLeader { leader },
        1 InProgress { pending },
        2 NotReady,
        3 Transferring,
        4 Mismatch { expected, actual },
        5 UnknownNode { id, members },
        6 AlreadyMember { id },
        7 WrongRole { id, is_voter },
        8 BeingReplaced { id },
        9 NotCaughtUp { id, behind, limit },
        10 NotActive { id },
        11 Join(error),
        12 NoVoters,
        13 NoNode { id },
        14 QuorumSilent { silent, voters },
        15 Empty,
        16 Dropped,
        17 Unknown { log_id },
        18 StillCatchingUp { id, matched, last },
        19 Fatal(error),
        20 Placement { reason },
    }
    JoinError<C> {
        0 Silent { nodes, reason },
        1 Refused { id, reason },
        2 NotEmpty { id, cluster, ours },
        3 Founding { id },
        4 IdUsed { id },
    }
    Fatal { 0 Stopped, 1 LogStorage(error), 2 StateMachine(error), 3 Panicked(text) }
    TransferAnswer<C> { 0 Begun { target }, 1 Leads { leader }, 2 Refused(reason) }
    TransferRefusal<C> {
        0 InProgress { target },
        1 NotAVoter { target },
        2 NoTarget,
        3 NotActive { target },
        4 TooFarBehind { target, behind, limit },
        5 TimedOut { target },
        6 Declined { target },
    }
    Rest { 0 Offered { round, last }, 1 Begun { round, last }, 2 Over, 3 Beat { process } }
    Compare {
        0 Request { number, index },
        1 Status { number, schema, status },
        2 Verdict { number, has_diverged },
        3 NoMajority { number },
    }
    DigestStatus { 0 Pending, 1 Done(digest), 2 Missed, 3 Unsupported, 4 Failed(text), 5 Recorded }
}
