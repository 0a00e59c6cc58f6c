//! State fingerprints for model checkers. They mirror the engine's internals, so they are not part of the
//! stable API.

use std::hash::{Hash, Hasher};
use std::mem::discriminant;
use std::time::{Duration, Instant};

use crate::entries::Entries;
use crate::message::{Body, InstallSnapshot, Message, SnapshotMeta, TransferRejection, TransferStatus};
use crate::types::{Entry, Membership, MembershipAt, Payload, TypeConfig};

use super::effects::WriteId;
use super::protocol::progress::peers::Peers;
use super::{Engine, Role};

/// Hashes engines and their messages, so that a model checker recognizes states that it has visited.
///
/// Two engines with the same configuration and fingerprint behave alike from then on, provided that time
/// advances in only two ways:
///
/// * in a large step, of at least the [`horizon`](Self::new);
/// * in a small step, of at least the heartbeat interval. All small steps between two large ones must add up
///   to less than every other timeout.
///
/// A past time is then either recent or infinitely long ago, and the exact deadline of an election does not
/// matter. So the fingerprint omits the random number generator. It also omits the counters, which affect no
/// decision.
///
/// Node ids are hashed through `name`. Permuting the names gives the fingerprint of a symmetric state.
pub struct Fingerprint<'a, C: TypeConfig> {
    now: Instant,
    horizon: Duration,
    name: &'a dyn Fn(C::NodeId) -> u64,
    hasher: &'a mut dyn Hasher,
    /// The ids of the latest durable write and of the staged one.
    writes: [WriteId; 2],
}

/// An engine, a part of one, or a message that can be hashed into a [`Fingerprint`].
pub trait Fingerprinted<C: TypeConfig> {
    /// Hashes everything that affects an engine's behaviour.
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>);
}

/// Implements [`Fingerprinted`] for a struct. Each field is listed under the method of [`Fingerprint`] that
/// hashes it, as in `fingerprint!(LeaderContact<C> { node: leader; past: at })`. Omitting a field is a
/// compile error.
macro_rules! fingerprint {
    ($type:ty { $($method:ident: $($field:ident),+);+ }) => {
        impl<C> $crate::engine::fingerprint::Fingerprinted<C> for $type
        where
            C: $crate::TypeConfig<Command: std::hash::Hash, Node: std::hash::Hash>,
        {
            fn fingerprint(&self, to: &mut $crate::engine::Fingerprint<'_, C>) {
                let Self { $($($field),+),+ } = self;
                $($(to.$method($field);)+)+
            }
        }
    };
}
pub(super) use fingerprint;

impl<'a, C: TypeConfig> Fingerprint<'a, C> {
    /// Starts a fingerprint at the time `now`. `horizon` must be longer than every timeout.
    pub fn new(
        now: Instant,
        horizon: Duration,
        name: &'a dyn Fn(C::NodeId) -> u64,
        hasher: &'a mut dyn Hasher,
    ) -> Self {
        Self { now, horizon, name, hasher, writes: [WriteId(0); 2] }
    }

    /// Hashes a value that contains no node id.
    pub fn value(&mut self, value: impl Hash) {
        value.hash(&mut self.hasher);
    }

    /// Hashes a composite value.
    pub fn part(&mut self, part: &impl Fingerprinted<C>) {
        part.fingerprint(self);
    }

    /// Hashes a sequence of composite values, in order.
    pub fn parts<'p, P: Fingerprinted<C> + 'p>(&mut self, parts: impl IntoIterator<Item = &'p P>) {
        for part in parts {
            self.value(true);
            self.part(part);
        }
        self.value(false);
    }

    /// Hashes an optional node id, by its name.
    pub fn node(&mut self, id: &(impl Into<Option<C::NodeId>> + Copy)) {
        let id: Option<C::NodeId> = (*id).into();
        self.value(id.map(self.name));
    }

    /// Hashes a set of node ids, independently of their order.
    pub(super) fn node_set<'n>(&mut self, ids: impl IntoIterator<Item = &'n C::NodeId>) {
        let names = self.by_name(ids.into_iter().map(|id| (id, ())));
        self.value(names);
    }

    /// Hashes a map from node ids to composite values.
    pub(super) fn by_node<'p, P: Fingerprinted<C> + 'p>(
        &mut self,
        parts: impl IntoIterator<Item = (&'p C::NodeId, &'p P)>,
    ) {
        for (name, part) in self.by_name(parts) {
            self.value(name);
            self.part(part);
        }
        self.value(u64::MAX);
    }

    /// Replaces node ids with their names, and sorts by name.
    pub(super) fn by_name<'n, V>(
        &self,
        items: impl IntoIterator<Item = (&'n C::NodeId, V)>,
    ) -> Vec<(u64, V)> {
        let mut items: Vec<_> = items.into_iter().map(|(id, value)| ((self.name)(*id), value)).collect();
        items.sort_unstable_by_key(|(name, _)| *name);
        items
    }

    /// Hashes whether a time is older than the horizon.
    pub(super) fn past(&mut self, at: &(impl Into<Option<Instant>> + Copy)) {
        let at: Option<Instant> = (*at).into();
        self.value(at.map(|at| self.horizon <= self.now.saturating_duration_since(at)));
    }

    /// Hashes whether a deadline is set, and whether it has passed.
    pub(super) fn deadline(&mut self, at: &(impl Into<Option<Instant>> + Copy)) {
        let at: Option<Instant> = (*at).into();
        self.value(at.map(|at| at <= self.now));
    }

    /// Hashes several deadlines.
    pub(super) fn deadlines(&mut self, deadlines: &[Option<Instant>]) {
        deadlines.iter().for_each(|at| self.deadline(at));
    }

    /// Hashes a write id relative to the staged write. Only the order of writes matters, and all durable ones
    /// are equivalent.
    pub(super) fn write(&mut self, write: &(impl Into<Option<WriteId>> + Copy)) {
        let [done, next] = self.writes;
        let write: Option<WriteId> = (*write).into();
        self.value(write.map(|write| next.0 - write.max(done).0));
    }

    /// Hashes an engine whose effects have been taken.
    ///
    /// # Panics
    ///
    /// If the engine has effects that have not been taken.
    pub fn engine(&mut self, engine: &Engine<C>)
    where
        C: TypeConfig<Command: Hash, Node: Hash>,
    {
        let effects = engine.outbox();
        assert!(
            effects.messages.is_empty() && effects.snapshots.is_empty(),
            "the effects of node {} have not been taken: {effects:?}",
            engine.id()
        );
        self.writes = engine.writes().done_and_next();
        self.part(engine);
        // Only limits on the size of the whole log depend on the sizes of applied entries.
        let log = engine.log();
        let after = if engine.config().limits_log_bytes() { log.purged() } else { log.applied() };
        log.sizes().fingerprint(after.index, self);
    }

    /// Skips a field that follows from the others, or that affects no decision.
    pub(super) fn nothing<T>(&mut self, _: &T) {}
}

impl<C: TypeConfig<Command: Hash, Node: Hash>> Fingerprinted<C> for Role<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(discriminant(self));
        match self {
            Self::Follower(contact) => to.parts(contact),
            Self::PreCandidate(campaign) | Self::Candidate(campaign) => to.part(campaign),
            Self::Leader(leader) => to.part(&**leader),
        }
    }
}

impl<C: TypeConfig<Command: Hash, Node: Hash>> Fingerprinted<C> for Peers<C::NodeId> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.by_node(self.iter());
    }
}

impl<C: TypeConfig, P: Fingerprinted<C>> Fingerprinted<C> for Box<P> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.part(&**self);
    }
}

// Messages and their contents.

fingerprint!(Message<C> { value: recipient, term; part: body; nothing: route });
fingerprint!(Entry<C> { value: log_id; part: payload; nothing: time });
fingerprint!(MembershipAt<C> { value: log_id; part: membership });
fingerprint!(SnapshotMeta<C> { value: last, size_bytes; part: membership; nothing: time });
fingerprint!(InstallSnapshot<C> { value: recipient, term; node: leader; part: meta; nothing: part });

impl<C: TypeConfig<Command: Hash, Node: Hash>> Fingerprinted<C> for Body<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(discriminant(self));
        match self {
            Self::VoteRequest { kind, campaign, last } => to.value((kind, campaign, last)),
            Self::VoteResponse { kind, campaign, granted, clock: _ } => to.value((kind, campaign, granted)),
            Self::Append { prev, entries, commit } => {
                to.value((prev, commit));
                to.part(entries);
            }
            Self::AppendResponse { result } => to.value(result),
            Self::Heartbeat { round, commit, matched, epoch: _ } => to.value((round, commit, matched)),
            Self::HeartbeatResponse { round, promise_ms, election_timeout_ms, log_time: _ } => {
                to.value((round, promise_ms, election_timeout_ms));
            }
            Self::Commit { commit } => to.value(commit),
            Self::ReadRequest { read, by_lease } => to.value((read, by_lease)),
            Self::ReadResponse { read, index } => to.value((read, index)),
            Self::WriteRequest { process, number, condition, commands } => {
                to.value((process, number, condition));
                to.part(commands);
            }
            Self::WriteResponse { number, answer } => to.value((number, answer)),
            // The request determines the change, and all rejections are equivalent.
            Self::ChangeRequest { process, number, .. } => to.value((process, number)),
            Self::ChangeResponse { number, answer } => to.value((number, answer.as_ref().ok())),
            Self::TimeoutNow | Self::TimeoutNowDeclined | Self::TransferDrained | Self::TransferAborted => {}
            // No model has a wall clock.
            Self::LogTime { .. } | Self::TimestampRequest => {}
            // Only the driver times stores.
            Self::RemovalQuery | Self::Deleted | Self::Speed(_) | Self::Unknown => {}
            Self::Superseded { successor } => to.value(successor),
            Self::WriteRejected { number, rejection } => to.value((number, rejection)),
            Self::TransferBegun { target } => to.node(target),
            Self::TrialInvitation { is_to_lead: flag }
            | Self::LeadershipClaim { is_by_priority: flag }
            | Self::SpeedRequest { needs_fixed_time: flag } => to.value(flag),
            Self::TrialRequest { trial: id }
            | Self::TrialResponse { trial: id }
            | Self::CommitQuery { request_id: id }
            | Self::IdentityRequest { request_id: id, .. } => to.value(id),
            Self::CommitQueryResponse { request_id, index } => to.value((request_id, index)),
            Self::Health(report) => to.value(report),
            Self::NeededEntries { after } => to.value(after),
            Self::AdditionDiscarded { last } => to.value(last),
            Self::Host(message) => to.value(message),
            Self::TransferRequest { transfer, target } => {
                to.value(transfer);
                to.node(target);
            }
            Self::TransferResponse { transfer, answer } => {
                to.value(transfer);
                to.part(answer);
            }
            Self::IdentityResponse { request_id, who, .. } => to.value((request_id, who)),
            Self::Removed { campaign, membership } => to.value((campaign, membership)),
            Self::Quiesce(message) => to.value(message),
            Self::Compare(message) => to.value(message),
        }
    }
}

impl<C: TypeConfig> Fingerprinted<C> for TransferStatus<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(discriminant(self));
        match self {
            Self::Begun { target: node } | Self::Leads { leader: node } => to.node(node),
            Self::Refused(refusal) => to.part(refusal),
        }
    }
}

impl<C: TypeConfig> Fingerprinted<C> for TransferRejection<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(discriminant(self));
        match self {
            Self::NoTarget => {}
            Self::InProgress { target }
            | Self::NotAVoter { target }
            | Self::NotActive { target }
            | Self::TimedOut { target }
            | Self::Declined { target } => to.node(target),
            Self::TooFarBehind { target, behind, limit } => {
                to.node(target);
                to.value((behind, limit));
            }
        }
    }
}

impl<C: TypeConfig<Command: Hash, Node: Hash>> Fingerprinted<C> for Entries<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.parts(self.iter());
    }
}

impl<C: TypeConfig<Command: Hash, Node: Hash>> Fingerprinted<C> for Payload<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(discriminant(self));
        match self {
            Self::Blank => {}
            Self::Command(command) => to.value(command),
            Self::InSession(in_session) => {
                to.value(in_session.write);
                to.value(&in_session.command);
            }
            Self::Membership(membership) => to.part(membership),
        }
    }
}

impl<C: TypeConfig<Node: Hash>> Fingerprinted<C> for Membership<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.node_set(self.voters());
        to.node_set(self.outgoing_voters());
        to.node_set(self.retiring());
        to.node_set(self.goal());
        to.value(to.by_name(self.nodes()));
        to.value(to.by_name(self.nodes().keys().filter_map(|id| Some((id, self.zone(*id)?)))));
        to.value(self.commit_zones());
    }
}
