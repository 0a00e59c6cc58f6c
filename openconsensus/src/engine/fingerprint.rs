//! Fingerprints of engines, for programs that explore all states that a cluster can be in. They follow what is inside, so they
//! are no part of the public interface.

use std::hash::{Hash, Hasher};
use std::mem::discriminant;
use std::time::{Duration, Instant};

use crate::entries::Entries;
use crate::entry::{Entry, Payload};
use crate::membership::{Membership, MembershipAt};
use crate::message::{Body, InstallSnapshot, Message, SnapshotMeta, TransferAnswer, TransferRefusal};
use crate::type_config::TypeConfig;

use super::effects::WriteId;
use super::replication::peers::Peers;
use super::{Engine, Role};

/// Feeds engines, and what they say to each other, to a hasher, so that a program that explores states recognises those
/// that it has seen.
///
/// Two engines with one configuration whose fingerprints are equal do the same from then on, if time goes on in one
/// of two ways only: by [`horizon`](Self::new) or more at once, or by so little that all small steps between two large
/// ones together are less than any timeout but the interval of heartbeats, which every small step must reach. Then a
/// time in the past is either recent or as good as infinitely long ago, and it does not matter for which moment before
/// the horizon an election is set. So the chance that draws that moment is left out, and so are the counters, which
/// only people look at.
///
/// Nodes are fed by the names that `name` gives them. With the names exchanged, the fingerprint is that of an engine
/// that has another place in the same cluster.
pub struct Fingerprint<'a, C: TypeConfig> {
    now: Instant,
    horizon: Duration,
    name: &'a dyn Fn(C::NodeId) -> u64,
    hasher: &'a mut dyn Hasher,
    /// The latest write that is done, and the one that is being put together.
    writes: [WriteId; 2],
}

/// What can be fed to a fingerprint: an engine, what it consists of, and what engines say to each other.
pub trait Fingerprinted<C: TypeConfig> {
    /// Feeds all that decides what an engine does.
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>);
}

/// Makes a struct [`Fingerprinted`]. For each field it names the method of [`Fingerprint`] that feeds it, as in
/// `fingerprint!(Heard<C> { node: leader; past: at })`. A field that is not named is an error of the compiler.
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
    /// A fingerprint at the time `now`, in which `horizon` is longer than any timeout.
    pub fn new(
        now: Instant,
        horizon: Duration,
        name: &'a dyn Fn(C::NodeId) -> u64,
        hasher: &'a mut dyn Hasher,
    ) -> Self {
        Self { now, horizon, name, hasher, writes: [WriteId(0); 2] }
    }

    /// Feeds a value in which no node is named.
    pub fn value(&mut self, value: impl Hash) {
        value.hash(&mut self.hasher);
    }

    /// Feeds something that consists of several.
    pub fn part(&mut self, part: &impl Fingerprinted<C>) {
        part.fingerprint(self);
    }

    /// Feeds any number of parts, in their order.
    pub fn parts<'p, P: Fingerprinted<C> + 'p>(&mut self, parts: impl IntoIterator<Item = &'p P>) {
        for part in parts {
            self.value(true);
            self.part(part);
        }
        self.value(false);
    }

    /// Feeds the name of a node, if there is one.
    pub fn node(&mut self, id: &(impl Into<Option<C::NodeId>> + Copy)) {
        let id: Option<C::NodeId> = (*id).into();
        self.value(id.map(self.name));
    }

    /// Feeds a set of nodes, whatever the order.
    pub(super) fn node_set<'n>(&mut self, ids: impl IntoIterator<Item = &'n C::NodeId>) {
        let names = self.by_name(ids.into_iter().map(|id| (id, ())));
        self.value(names);
    }

    /// Feeds what belongs to each node.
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

    /// What belongs to each node, in the order of the names.
    pub(super) fn by_name<'n, V>(
        &self,
        items: impl IntoIterator<Item = (&'n C::NodeId, V)>,
    ) -> Vec<(u64, V)> {
        let mut items: Vec<_> = items.into_iter().map(|(id, value)| ((self.name)(*id), value)).collect();
        items.sort_unstable_by_key(|(name, _)| *name);
        items
    }

    /// Feeds whether something was long ago.
    pub(super) fn past(&mut self, at: &(impl Into<Option<Instant>> + Copy)) {
        let at: Option<Instant> = (*at).into();
        self.value(at.map(|at| at + self.horizon <= self.now));
    }

    /// Feeds whether a deadline is set and has come.
    pub(super) fn deadline(&mut self, at: &(impl Into<Option<Instant>> + Copy)) {
        let at: Option<Instant> = (*at).into();
        self.value(at.map(|at| at <= self.now));
    }

    /// Feeds several of them.
    pub(super) fn deadlines(&mut self, deadlines: &[Option<Instant>]) {
        deadlines.iter().for_each(|at| self.deadline(at));
    }

    /// Feeds how far a write is from the one that is being put together: only the order of writes matters, and those that are
    /// done are all alike.
    pub(super) fn write(&mut self, write: &(impl Into<Option<WriteId>> + Copy)) {
        let [done, next] = self.writes;
        let write: Option<WriteId> = (*write).into();
        self.value(write.map(|write| next.0 - write.max(done).0));
    }

    /// Feeds an engine whose effects have been taken.
    ///
    /// # Panics
    ///
    /// When there are effects that have not been taken.
    pub fn engine(&mut self, engine: &Engine<C>)
    where
        C: TypeConfig<Command: Hash, Node: Hash>,
    {
        let Engine { id, config, log, writes, effects, .. } = engine;
        assert!(
            effects.messages.is_empty() && effects.snapshots.is_empty(),
            "the effects of node {id} have not been taken: {effects:?}"
        );
        self.writes = writes.done_and_next();
        self.part(engine);
        // Limits in bytes for the whole log look at all of it, the others at what is not applied.
        let after = if config.limits_log_bytes() { log.purged() } else { log.applied() };
        log.sizes().fingerprint(after.index, self);
    }

    /// Feeds nothing: what is in it follows from the rest, or decides nothing.
    pub(super) fn nothing<T>(&mut self, _: &T) {}
}

impl<C: TypeConfig<Command: Hash, Node: Hash>> Fingerprinted<C> for Role<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(discriminant(self));
        match self {
            Self::Follower(heard) => to.parts(heard),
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

// What engines say to each other.

fingerprint!(Message<C> { value: recipient, term; part: body; nothing: between });
fingerprint!(Entry<C> { value: log_id; part: payload; nothing: time });
fingerprint!(MembershipAt<C> { value: log_id; part: membership });
fingerprint!(SnapshotMeta<C> { value: last, size_bytes; part: membership; nothing: time });
fingerprint!(InstallSnapshot<C> { value: recipient, term; node: leader; part: meta; nothing: part });

impl<C: TypeConfig<Command: Hash, Node: Hash>> Fingerprinted<C> for Body<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(discriminant(self));
        match self {
            Self::VoteRequest { kind, campaign, last } => to.value((kind, campaign, last)),
            Self::VoteResponse { kind, campaign, granted } => to.value((kind, campaign, granted)),
            Self::Append { prev, entries, commit } => {
                to.value((prev, commit));
                to.part(entries);
            }
            Self::AppendResponse { result } => to.value(result),
            Self::Heartbeat { round, commit, matched } => to.value((round, commit, matched)),
            Self::HeartbeatResponse { round, promise_ms, election_timeout_ms } => {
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
            // One request names one change, and all refusals are alike.
            Self::ChangeRequest { process, number, .. } => to.value((process, number)),
            Self::ChangeResponse { number, answer } => to.value((number, answer.as_ref().ok())),
            Self::TimeoutNow | Self::TimeoutNowDeclined => {}
            Self::TransferRequest { transfer, target } => {
                to.value(transfer);
                to.node(target);
            }
            Self::TransferResponse { transfer, answer } => {
                to.value(transfer);
                to.part(answer);
            }
            Self::IdentityRequest { question } => to.value(question),
            Self::IdentityResponse { question, who } => to.value((question, who)),
            Self::Removed { campaign, membership } => to.value((campaign, membership)),
            Self::Rest(rest) => to.value(rest),
            Self::Compare(message) => to.value(message),
        }
    }
}

impl<C: TypeConfig> Fingerprinted<C> for TransferAnswer<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.value(discriminant(self));
        match self {
            Self::Begun { target: node } | Self::Leads { leader: node } => to.node(node),
            Self::Refused(refusal) => to.part(refusal),
        }
    }
}

impl<C: TypeConfig> Fingerprinted<C> for TransferRefusal<C> {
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
    }
}
