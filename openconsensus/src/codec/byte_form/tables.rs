//! The fields and variant numbers of each type in the byte form.
//!
//! These tables are the format. A later release can add a message, which takes the next number, or append a
//! field to a message. Older peers ignore both. Any other change needs a new version, which only the values
//! that use the change may have.

use anyerror::AnyError;
use bytes::Bytes;

use crate::codec::EntryCodec;
use crate::codec::form::{Field, converted, put_bytes, put_u64, structs, take_bytes, take_u64};
use crate::error::{ChangeMembershipError, Fatal, JoinError, LeaderHint};
use crate::message::{
    AppendResult, Body, Compare, DigestStatus, HealthReport, HostMessage, InstallSnapshot,
    InstallSnapshotResponse, Quiesce, ReceivedSnapshot, Route, SnapshotMeta, SnapshotPart, Speed,
    TransferRejection, TransferStatus, VoteKind, VoterClock, WriteRejection, WriteResult,
};
use crate::monitoring::health::{HealthFault, NodeHealth};
use crate::storage::{AppliedState, LogState};
use crate::types::compare::{Layouts, StateDigest};
use crate::types::{
    CodecError, Condition, DeploymentId, HostIdentity, LogId, LogTime, MembershipAt, MembershipChange,
    NodeIdentity, Recipient, TypeConfig,
};

/// Implements [`Field`] for enums. A missing variant or field does not compile.
macro_rules! enums {
    ($($type:ty { $($number:literal $variant:ident $({ $($field:ident),+ })? $(($inner:ident))?),+ $(,)? })*) => {$(
        impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for $type {
            fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
                match self {$(
                    Self::$variant $({ $($field),+ })? $(($inner))? => {
                        put_u64($number, out);
                        $($(Field::<C, K, _>::put($field, out)?;)+)?
                        $(Field::<C, K, _>::put($inner, out)?;)?
                    }
                )+}
                Ok(())
            }

            fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
                match take_u64(bytes)? {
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

/// The same for `Body`, whose number is part of a message's header. A number that is not listed means
/// [`Body::Unknown`].
macro_rules! bodies {
    ($($number:literal $variant:ident $({ $($field:ident),+ })? $(($inner:ident))?),+ $(,)?) => {
        impl<C: TypeConfig> Body<C> {
            /// The name of its variant, such as `Append`.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => stringify!($variant),)+
                }
            }

            pub(super) fn number(&self) -> u8 {
                match self {
                    $(Self::$variant { .. } => $number,)+
                }
            }

            pub(super) fn put_fields<K: EntryCodec<C>>(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
                match self {$(
                    Self::$variant $({ $($field),+ })? $(($inner))? => {
                        $($(Field::<C, K, _>::put($field, out)?;)+)?
                        $(Field::<C, K, _>::put($inner, out)?;)?
                    }
                )+}
                Ok(())
            }

            pub(super) fn take_fields<K: EntryCodec<C>>(number: u8, bytes: &mut Bytes) -> Result<Self, CodecError> {
                match number {
                    $($number => {
                        $($(let $field = Field::<C, K, _>::take(bytes)?;)+)?
                        $(let $inner = Field::<C, K, _>::take(bytes)?;)?
                        Ok(Self::$variant $({ $($field),+ })? $(($inner))?)
                    })+
                    _ => Ok(Self::Unknown),
                }
            }
        }
    };
}

structs! {
    LogId { term, index }
    LogState<C> { hard_state, purged, last }
    MembershipAt<C> { log_id, membership }
    AppliedState<C> { last_applied, time, membership }
    SnapshotMeta<C> { last, time, membership, size_bytes }
    InstallSnapshot<C> { recipient, term, leader, meta, part }
    SnapshotPart { transfer, start, is_offset_probe }
    InstallSnapshotResponse { term, installed, received }
    ReceivedSnapshot { bytes, checksum, waits }
    Recipient { cluster, store, group }
    Route<C> { from, to }
    NodeIdentity { store, cluster, is_bootstrapping, is_returning, wall }
    HostIdentity { deployment, store, incarnation }
    VoterClock { estimate, log_time, epoch }
    NodeHealth { applied, apply_delay_ms, fault }
    HealthReport { health, purged, has_paused_elections }
    Speed { fsync, call, entry, has_paused_elections }
    LeaderHint<C> { id, node }
}

converted! {
    LogTime as u64: |time| time.as_millis(), Self::from_millis;
    DeploymentId as u128: |id| id.bits(), Self::new;
    f32 as u32: |number| number.to_bits(), Self::from_bits;
    StateDigest as u128: |digest| digest.bits(), Self::from_bits;
    // Its fields are private, so only its text survives. It occurs in `Fatal`, and a node that has failed
    // sends no message.
    AnyError as String: Self::to_string, Self::error;
}

/// Absent if it is empty, so a message that gains a field after it must always have it.
impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for Layouts {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        if *self == Self::default() { Ok(()) } else { Field::<C, K>::put(&self.0, out) }
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Ok(Field::<C, K>::take(bytes).map_or_default(Self))
    }
}

/// Its name, or an empty one. The fault of a later release counts as none.
impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for Option<HealthFault> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        put_bytes(&[self.map_or("", HealthFault::name)], out);
        Ok(())
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        let name = take_bytes(bytes)?;
        Ok(HealthFault::ALL.iter().copied().find(|fault| fault.name().as_bytes() == name))
    }
}

bodies! {
    0 Unknown,
    1 Append { prev, commit, entries },
    2 WriteRequest { process, number, condition, commands },
    3 AppendResponse { result },
    4 Commit { commit },
    5 Heartbeat { round, commit, matched, epoch },
    6 HeartbeatResponse { round, promise_ms, election_timeout_ms, log_time },
    7 VoteRequest { kind, campaign, last },
    8 VoteResponse { kind, campaign, granted, clock },
    9 ReadRequest { read, by_lease },
    10 ReadResponse { read, index },
    11 WriteResponse { number, answer },
    12 WriteRejected { number, rejection },
    13 ChangeRequest { process, number, change, expected },
    14 ChangeResponse { number, answer },
    15 TimeoutNow,
    16 TimeoutNowDeclined,
    17 TransferRequest { transfer, target },
    18 TransferResponse { transfer, answer },
    19 TransferBegun { target },
    20 TransferDrained,
    21 TransferAborted,
    22 TrialInvitation { is_to_lead },
    23 TrialRequest { trial },
    24 TrialResponse { trial },
    25 LeadershipClaim { is_by_priority },
    26 CommitQuery { request_id },
    27 CommitQueryResponse { request_id, index },
    28 Health(report),
    29 NeededEntries { after },
    30 SpeedRequest { needs_fixed_time },
    31 Speed(speed),
    32 IdentityRequest { request_id, deployment, application_data },
    33 IdentityResponse { request_id, who, deployment },
    34 RemovalQuery,
    35 Removed { campaign, membership },
    36 AdditionDiscarded { last },
    37 Quiesce(message),
    38 Host(message),
    39 Compare(message),
    40 Deleted,
    41 LogTime { epoch, time },
    42 TimestampRequest,
    43 Superseded { successor },
}

enums! {
    WriteRejection { 0 SchemaUnsupported { reason }, 1 ZonesUnavailable { reason } }
    HostMessage { 0 Heartbeat { identity, digest, wants_response, fault }, 1 Buckets { incarnation, first, digests } }
    VoteKind { 0 Pre, 1 Normal, 2 Transfer }
    AppendResult { 0 Matched { matched }, 1 Conflict { rejected, hint }, 2 StaleTerm }
    Condition { 0 Term(term), 1 NothingAfter(index) }
    WriteResult { 0 Appended { first }, 1 Busy { bytes, limit }, 2 Outdated { term, last }, 3 NotLeader }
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
    Fatal { 0 Stopped, 1 LogStorage(error), 2 StateMachine(error), 3 Panicked(text), 4 HistoryConflict(details), 5 Fenced(by) }
    TransferStatus<C> { 0 Begun { target }, 1 Leads { leader }, 2 Refused(reason) }
    TransferRejection<C> {
        0 InProgress { target },
        1 NotAVoter { target },
        2 NoTarget,
        3 NotActive { target },
        4 TooFarBehind { target, behind, limit },
        5 TimedOut { target },
        6 Declined { target },
    }
    Quiesce { 0 Request { round, last }, 1 Ack { round, last }, 2 Wake }
    Compare {
        0 Request { number, index },
        1 Status { number, schema, status, layouts },
        2 Verdict { number, has_diverged },
        3 NoMajority { number },
        4 Poll,
    }
    DigestStatus { 0 Pending, 1 Done(digest), 2 Missed, 3 Unsupported, 4 Failed(text), 5 Recorded }
}
