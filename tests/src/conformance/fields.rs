//! Compares the library's values field by field, and says what the loss of a field does to a cluster.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

use openconsensus::monitoring::NodeHealth;
use openconsensus::unstable::MembershipFields;
use openconsensus::wire::{
    AppendResult, Body, Compare, HealthReport, HostIdentity, HostMessage, NodeIdentity, Quiesce,
    ReceivedSnapshot, Recipient, Route, SessionCommand, SnapshotPart, Speed, TransferRejection,
    TransferStatus, VoterClock, WriteRejection, WriteResult,
};
use openconsensus::{
    AppliedState, ChangeMembershipError, ClusterId, Entries, Entry, HardState, InstallSnapshot,
    InstallSnapshotResponse, JoinError, LogId, LogState, Membership, MembershipAt, MembershipChange, Message,
    Payload, SessionId, SessionWrite, SnapshotMeta, StoreId, TypeConfig,
};

use super::equality::same_command;
use super::verdict::{CheckError, abbreviate, describe, fail};

/// Fails unless the values are equal. The failure names the first field that differs, and the harm.
pub(super) fn ensure_same<T: Fields>(
    what: impl Display,
    observed: &T,
    expected: &T,
) -> Result<(), CheckError> {
    let Err(Difference { mut path, observed, expected, harm, advice }) = observed.compare(expected) else {
        return Ok(());
    };
    path.reverse();
    let field = if path.is_empty() { String::new() } else { format!("`{}` is ", path.join(".")) };
    let harm = harm.map_or(String::new(), |harm| format!("; otherwise {harm}"));
    fail(format!("{what}: {field}{observed}"), format!("{expected}{harm}{advice}"))
}

/// A value whose parts have names.
pub(super) trait Fields {
    fn compare(&self, expected: &Self) -> Result<(), Difference>;
}

/// The first field in which two values differ.
pub(super) struct Difference {
    /// The innermost name comes first.
    path: Vec<String>,
    observed: String,
    expected: String,
    /// That of the innermost field which states one.
    harm: Option<&'static str>,
    advice: &'static str,
}

impl Difference {
    fn of(observed: &dyn Debug, expected: &dyn Debug) -> Self {
        Self {
            path: Vec::new(),
            observed: abbreviate(observed),
            expected: abbreviate(expected),
            harm: None,
            advice: "",
        }
    }

    fn within(mut self, name: &str, harm: &[&'static str]) -> Self {
        // The only field of a tuple variant needs no name.
        self.path.extend((name != "0").then(|| name.to_owned()));
        self.harm = self.harm.or(harm.first().copied());
        self
    }
}

/// An observed and an expected value. Method resolution prefers the inherent `check`, so a type with
/// [`Fields`] is compared by them, any other with `PartialEq` as a [`Whole`], and the only one that is left
/// as a [`Command`].
struct Pair<'a, T>(&'a T, &'a T);

impl<T: Fields> Pair<'_, T> {
    fn check(self) -> Result<(), Difference> {
        self.0.compare(self.1)
    }
}

trait Whole {
    fn check(self) -> Result<(), Difference>;
}

impl<T: PartialEq + Debug> Whole for Pair<'_, T> {
    fn check(self) -> Result<(), Difference> {
        if self.0 == self.1 { Ok(()) } else { Err(Difference::of(self.0, self.1)) }
    }
}

trait Command {
    fn check(&self) -> Result<(), Difference>;
}

impl<T: Debug + 'static> Command for Pair<'_, T> {
    fn check(&self) -> Result<(), Difference> {
        same_command(self.0, self.1).ok_or_else(|| Difference::of(self.0, self.1))
    }
}

/// Implements [`Fields`] from lists of `field` or `field: "harm"`. A list that lacks a field does not
/// compile.
macro_rules! structs {
    ($($type:ty $(where C: $bound:path)? { $($field:ident $(: $harm:expr)?),+ $(,)? })+) => {$(
        impl $(<C: $bound>)? Fields for $type {
            fn compare(&self, expected: &Self) -> Result<(), Difference> {
                let Self { $($field),+ } = self;
                $(if let Err(found) = Pair($field, &expected.$field).check() {
                    return Err(found.within(stringify!($field), &[$($harm)?]));
                })+
                Ok(())
            }
        }
    )+};
}

/// As `structs!`, with a harm for each variant. For a non-exhaustive enum, `else` gives the comparison of
/// unlisted variants.
macro_rules! enums {
    ($($type:ty $(where C: $bound:path)? {
        $($variant:ident { $($field:tt),* } $(: $harm:expr)?,)+
    } $(else $is_equal:expr)?;)+) => {$(
        impl $(<C: $bound>)? Fields for $type {
            fn compare(&self, expected: &Self) -> Result<(), Difference> {
                match expected {
                    $(Self::$variant { $($field: _),* } => {
                        let within = |found: Difference| found.within(stringify!($variant), &[$($harm)?]);
                        if !matches!(self, Self::$variant { .. }) {
                            return Err(within(Difference::of(self, expected)));
                        }
                        $(if let (Self::$variant { $field: one, .. }, Self::$variant { $field: other, .. }) = (self, expected)
                            && let Err(found) = Pair(one, other).check()
                        {
                            return Err(within(found.within(stringify!($field), &[])));
                        })*
                        Ok(())
                    })+
                    $(_ => if $is_equal(self, expected) { Ok(()) } else { Err(Difference::of(self, expected)) },)?
                }
            }
        }
    )+};
}

const DIVERGES: &str = "replicas diverge";
const TIME: &str = "replicas disagree about log time, and expire different sessions";
const POSITION: &str = "entries are skipped or applied twice";
const OLD_MEMBERSHIP: &str = "a node misjudges which membership is in effect";
const ELECTION: &str = "elections fail, or elect a leader that lacks committed entries";
const STALE_LEADER: &str = "a deposed leader is obeyed, or the current one is ignored";
const UNCOMMITTED: &str = "a follower applies uncommitted entries, or never applies committed ones";
const STALE_READ: &str = "reads return stale data, or time out";
const TRANSFER: &str = "leadership transfers fail, or report the wrong outcome";
const JOIN: &str = "nodes cannot join, or join under the wrong identity";
const LEASES: &str = "log time jumps, and ends leases early";
const HEALTH: &str = "a sick or slow node leads, or a healthy one gives way";
const REMOVAL: &str = "a removed node keeps campaigning";
const RESUME: &str = "an interrupted snapshot transfer restarts, or resumes at the wrong byte";

structs! {
    LogId { index, term }
    HardState<C> where C: TypeConfig {
        term: "a restarted node votes twice in a term, and two leaders are elected",
        voted_for: "a restarted node votes for a second candidate, and two leaders are elected",
        commit: "a restarted node misjudges which entries are committed",
        store: "a restarted node is rejected, or votes although it has lost data, and acknowledged writes are lost",
        cluster: "a node that restarts while it joins mixes the data of two clusters",
        promise_ms: "a restarted node helps elect a leader while another holds a lease, and reads return stale data",
        contradicted_at: "a restarted node serves a history that its cluster has contradicted",
        diverged_at: "a restarted replica serves a state that is known to differ",
        clock_offset_ms: "log time jumps after a restart, and ends leases early",
        clock_epoch: "an outdated offset makes log time jump after a restart",
        superseded_by: "a restarted node serves beside the cluster that has replaced its own",
        disputed_at: "restarted replicas serve states that are known to differ",
    }
    LogState<C> where C: TypeConfig {
        hard_state,
        purged: "a restarted node cannot match its log with its snapshot",
        last: "a restarted node forgets acknowledged entries, or keeps truncated ones",
    }
    MembershipFields<C> where C: TypeConfig {
        incoming: "nodes count different quorums, and two leaders acknowledge writes",
        outgoing: "a joint change ignores the old voters, and two leaders acknowledge writes",
        retiring: "a change removes the wrong members, or none",
        goal: "the learners of a bootstrap or replacement never become voters",
        nodes: "members cannot be reached",
        cluster: "nodes reject each other, and no leader is elected after a restart",
        stores: "no leader is elected after a restart, or a wiped node or a witness passes for a full replica",
        zones: "a write is acknowledged in too few zones, and is lost with them",
        ancestors: "an old quorum serves beside the cluster that was restored from it",
    }
    MembershipAt<C> where C: TypeConfig { log_id: OLD_MEMBERSHIP, membership }
    Entry<C> where C: TypeConfig {
        log_id: "different logs appear to match, and committed entries are overwritten",
        time: TIME,
        payload,
    }
    SessionCommand<C> where C: TypeConfig { write, command: DIVERGES }
    SessionWrite { session, number, oldest_open }
    SessionId { after, random }
    AppliedState<C> where C: TypeConfig { last_applied: POSITION, time: TIME, membership }
    SnapshotMeta<C> where C: TypeConfig {
        last: POSITION,
        time: TIME,
        membership,
        size_bytes: "the receiver expects a snapshot of another size",
    }
    Message<C> where C: TypeConfig {
        body,
        term: STALE_LEADER,
        recipient,
        route: "a host cannot route the message to its node",
    }
    Recipient {
        cluster: "a node rejects its own cluster, or obeys another",
        store: "a node rejects its messages, or a wiped node passes for the member that it was",
        group: "a host delivers the message to the wrong group",
    }
    Route<C> where C: TypeConfig { from, to }
    NodeIdentity { store, cluster, is_bootstrapping, is_returning, wall: LEASES }
    VoterClock { estimate: LEASES, log_time: LEASES, epoch: LEASES }
    HealthReport { health, purged, has_paused_elections }
    Speed { fsync, call, entry, has_paused_elections }
    InstallSnapshot<C> where C: TypeConfig {
        recipient,
        term: STALE_LEADER,
        leader: "the receiver follows the wrong node",
        meta,
        part: RESUME,
    }
    SnapshotPart { transfer, start, is_offset_probe }
    InstallSnapshotResponse {
        term: "a deposed leader keeps sending, or the current one steps down",
        installed: "the leader counts entries that the follower lacks, or sends the snapshot for ever",
        received: RESUME,
    }
    ReceivedSnapshot { bytes, checksum, waits }
}

enums! {
    Payload<C> where C: TypeConfig {
        Blank {}: DIVERGES,
        Command { 0 }: DIVERGES,
        InSession { 0 }: "a retried write is applied twice, or a new one is dropped as a retry",
        Membership { 0 }: OLD_MEMBERSHIP,
    };
    Body<C> where C: TypeConfig {
        VoteRequest { kind, campaign, last }: ELECTION,
        VoteResponse { kind, campaign, granted, clock }: ELECTION,
        Append { prev, entries, commit }: UNCOMMITTED,
        AppendResponse { result }: "replication stalls, or the leader commits entries that no quorum has",
        Heartbeat { round, commit, matched, epoch }: "followers miss commits or their own data loss, and reads are not confirmed",
        HeartbeatResponse { round, promise_ms, election_timeout_ms, log_time }: STALE_READ,
        Commit { commit }: UNCOMMITTED,
        ReadRequest { read, by_lease }: STALE_READ,
        ReadResponse { read, index }: STALE_READ,
        WriteRequest { process, number, condition, commands }: "a forwarded write is lost, applied twice, or applied despite its precondition",
        WriteResponse { number, answer }: "a forwarded write reports the wrong outcome",
        WriteRejected { number, rejection }: "a forwarded write reports the wrong outcome",
        ChangeRequest { process, number, change, expected }: "the leader makes another membership change than the requested one, or none",
        ChangeResponse { number, answer }: "a forwarded membership change reports the wrong outcome",
        TimeoutNow {}: TRANSFER,
        TimeoutNowDeclined {}: TRANSFER,
        TransferRequest { transfer, target }: TRANSFER,
        TransferResponse { transfer, answer }: TRANSFER,
        TransferBegun { target }: TRANSFER,
        TransferDrained {}: TRANSFER,
        TransferAborted {}: TRANSFER,
        TrialInvitation { is_to_lead }: HEALTH,
        TrialRequest { trial }: HEALTH,
        TrialResponse { trial }: HEALTH,
        LeadershipClaim { is_by_priority }: HEALTH,
        CommitQuery { request_id }: STALE_READ,
        CommitQueryResponse { request_id, index }: STALE_READ,
        Health { 0 }: HEALTH,
        NeededEntries { after }: "a lagging member needs a snapshot after each change of leader",
        SpeedRequest { needs_fixed_time }: HEALTH,
        Speed { 0 }: HEALTH,
        IdentityRequest { request_id, deployment, application_data }: JOIN,
        IdentityResponse { request_id, who, deployment }: JOIN,
        RemovalQuery {}: REMOVAL,
        Removed { campaign, membership }: REMOVAL,
        AdditionDiscarded { last }: REMOVAL,
        Deleted {}: REMOVAL,
        LogTime { epoch, time }: LEASES,
        TimestampRequest {}: "a query on a follower sees no lease expire",
        Superseded { successor }: "an old quorum serves beside the cluster that was restored from it",
        Host { 0 }: "a host misses the failure of another, or suspects a healthy one",
        Quiesce { 0 }: "groups do not quiesce, or stay quiesced after their leader has failed",
        Compare { 0 }: "a replica comparison fails, or reaches the wrong verdict",
    } else prints_alike;
    AppendResult { Matched { matched }, Conflict { rejected, hint }, StaleTerm {}, };
    WriteResult { Appended { first }, Busy { bytes, limit }, Outdated { term, last }, NotLeader {}, };
    TransferStatus<C> where C: TypeConfig { Begun { target }, Leads { leader }, Refused { 0 }, };
    TransferRejection<C> where C: TypeConfig {
        InProgress { target }, NotAVoter { target }, NoTarget {}, NotActive { target }, TooFarBehind { target, behind, limit },
        TimedOut { target }, Declined { target },
    };
    Quiesce { Request { round, last }, Ack { round, last }, Wake {}, };
    WriteRejection { SchemaUnsupported { reason }, ZonesUnavailable { reason }, };
    HostMessage { Heartbeat { identity, digest, wants_response, fault }, Buckets { incarnation, first, digests }, };
    Compare { Poll {}, Request { number, index }, Status { number, schema, status, layouts }, Verdict { number, has_diverged }, NoMajority { number }, } else Self::eq;
    MembershipChange<C> where C: TypeConfig { Set { voters, nodes }, } else Self::eq;
    Result<LogId, Box<ChangeMembershipError<C>>> where C: TypeConfig { Ok { 0 }, Err { 0 }, };
    ChangeMembershipError<C> where C: TypeConfig {
        InProgress { pending }, Mismatch { expected, actual }, UnknownNode { id, members }, AlreadyMember { id },
        WrongRole { id, is_voter }, NotCaughtUp { id, behind, limit }, NotActive { id }, Join { 0 }, NoNode { id },
        QuorumSilent { silent, voters }, Placement { reason },
    } else Self::eq;
    JoinError<C> where C: TypeConfig {
        Silent { nodes, reason }, Refused { id, reason }, NotEmpty { id, cluster, ours }, Founding { id }, IdUsed { id },
    } else Self::eq;
}

fn prints_alike(one: &dyn Debug, other: &dyn Debug) -> bool {
    format!("{one:?}") == format!("{other:?}")
}

impl<C: TypeConfig> Fields for Membership<C> {
    fn compare(&self, expected: &Self) -> Result<(), Difference> {
        if self == expected {
            return Ok(());
        }
        let advice =
            ". `ByteForm` and serde keep every field of a membership, and `Membership::new` does not";
        MembershipFields::from(self)
            .compare(&expected.into())
            .map_err(|found| Difference { advice, ..found })?;
        Err(Difference::of(self, expected))
    }
}

/// As `structs!`, for types that are non-exhaustive.
macro_rules! open_structs {
    ($($type:ty { $($field:ident),+ })+) => {$(
        impl Fields for $type {
            fn compare(&self, expected: &Self) -> Result<(), Difference> {
                $(Pair(&self.$field, &expected.$field).check().map_err(|found| found.within(stringify!($field), &[]))?;)+
                Whole::check(Pair(self, expected))
            }
        }
    )+};
}

open_structs! {
    NodeHealth { applied, apply_delay_ms, fault }
    HostIdentity { deployment, store, incarnation }
}

impl<C: TypeConfig> Fields for Entries<C> {
    fn compare(&self, expected: &Self) -> Result<(), Difference> {
        for (one, other) in self.iter().zip(expected.iter()) {
            one.compare(other).map_err(|found| found.within(&format!("[{}]", other.log_id.index), &[]))?;
        }
        if self.len() == expected.len() {
            Ok(())
        } else {
            Err(Difference::of(&describe(self), &describe(expected)))
        }
    }
}

impl Fields for ClusterId {
    fn compare(&self, expected: &Self) -> Result<(), Difference> {
        compare_bits(self.bits(), expected.bits())
    }
}

impl Fields for StoreId {
    fn compare(&self, expected: &Self) -> Result<(), Difference> {
        compare_bits(self.bits(), expected.bits())
    }
}

/// Shows all digits, of which an id's `Debug` prints only the first.
fn compare_bits(observed: u128, expected: u128) -> Result<(), Difference> {
    if observed == expected {
        return Ok(());
    }
    Err(Difference::of(&format_args!("{observed:#034x}"), &format_args!("{expected:#034x}")))
}

impl<K: Ord + Debug> Fields for BTreeMap<K, StoreId> {
    fn compare(&self, expected: &Self) -> Result<(), Difference> {
        if !self.keys().eq(expected.keys()) {
            return Err(Difference::of(self, expected));
        }
        self.iter().try_for_each(|(id, store)| {
            store.compare(&expected[id]).map_err(|found| found.within(&format!("[{id:?}]"), &[]))
        })
    }
}

impl<T: Fields + Debug> Fields for Option<T> {
    fn compare(&self, expected: &Self) -> Result<(), Difference> {
        match (self, expected) {
            (Some(one), Some(other)) => one.compare(other),
            (None, None) => Ok(()),
            (Some(_), None) | (None, Some(_)) => Err(Difference::of(self, expected)),
        }
    }
}

impl<T: Fields> Fields for Box<T> {
    fn compare(&self, expected: &Self) -> Result<(), Difference> {
        T::compare(self, expected)
    }
}
