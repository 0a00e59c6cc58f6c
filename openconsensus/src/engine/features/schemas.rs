//! The leader's gate for schema versions: it holds local and forwarded requests until the driver has asked
//! the nodes concerned.
//!
//! A command of a new version would stop a member that cannot apply it. The decision and its append happen in
//! one step. So if a command of a new version races with the join of an old node, the check of the second
//! finds the first in the log.

pub(crate) mod rules;

use std::collections::VecDeque;
use std::time::Instant;

use crate::engine::protocol::leader::Requester;
use crate::engine::{Engine, Reply};
use crate::entries::Entries;
use crate::message::{WriteRejection, WriteResult};
use crate::types::{Commands, Condition, LogId, TypeConfig};

/// The gate is not enforced under a custom driver, which has no way to report schemas.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct SchemaGate<C: TypeConfig> {
    is_enforced: bool,
    /// The highest version that this node has applied, or has appended during its current leadership.
    version: u32,
    /// New members have identified themselves, and the driver has yet to take their check.
    pub(in crate::engine) has_newcomers: bool,
    /// `None` unless a write is held.
    held: Option<Box<Held<C>>>,
}

#[derive(Clone, Debug, Default)]
struct Held<C: TypeConfig> {
    /// In the order of arrival.
    writes: VecDeque<HeldWrite<C>>,
    bytes: u64,
    /// The id of the check in flight, and the membership that it covers.
    check: Option<(u64, LogId)>,
}

#[derive(Clone, Debug)]
struct HeldWrite<C: TypeConfig> {
    requester: Requester<C>,
    commands: Entries<C>,
    condition: Option<Condition>,
    version: u32,
    /// The check in flight began after it arrived.
    is_covered: bool,
}

/// Whether the members support a version.
pub(crate) enum Verdict {
    Supported,
    /// Names the nodes that lack the version.
    Unsupported(String),
    /// The leader cannot decide until it has applied the entries of earlier terms.
    TooEarly,
}

impl<C: TypeConfig> SchemaGate<C> {
    /// The network itself rejects a node that lacks the oldest version.
    pub(in crate::engine) fn checks_newcomers(&self) -> bool {
        C::SCHEMA.oldest() < C::SCHEMA.newest() && self.is_enforced
    }

    /// Whether an earlier write of the same node is held. A later one must not overtake it.
    fn holds_write_of(&self, requester: Requester<C>) -> bool {
        let node =
            |requester| if let Requester::<C>::Peer { peer, .. } = requester { Some(peer) } else { None };
        self.held
            .as_ref()
            .is_some_and(|held| held.writes.iter().any(|write| node(write.requester) == node(requester)))
    }

    fn hold(&mut self, write: HeldWrite<C>) {
        let held = self.held.get_or_insert_default();
        held.bytes += write.commands.size_bytes();
        held.writes.push_back(HeldWrite { is_covered: false, ..write });
    }

    /// The version to name if the leader rejects `commands`. `None` if that would blame a caller for the
    /// command of another.
    pub(in crate::engine) fn version_to_report(&self, commands: &Commands<C>) -> Option<u32> {
        let version = commands.version();
        let is_shared = || commands.iter().all(|command| C::command_version(command) == version);
        (1 < version && self.is_enforced && (commands.is_alone() || is_shared())).then_some(version)
    }
}

impl<C: TypeConfig> Engine<C> {
    /// From now on, the driver must serve [`take_member_check`](Self::take_member_check) and
    /// [`take_newcomer_check`](Self::take_newcomer_check) after each batch of inputs.
    pub(crate) fn enforce_schemas(&mut self) {
        self.schemas.is_enforced = true;
    }

    /// The highest version in the state and the log, provided that this node [is ready](Self::is_ready).
    pub(crate) fn schema_version(&self) -> u32 {
        self.schemas.version.max(1)
    }

    /// Whether this node leads, and has applied all entries of earlier terms.
    pub(crate) fn is_ready(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.term_start() <= self.log().applied().index)
    }

    /// A command of this version is part of the applied state.
    pub(crate) fn on_version_applied(&mut self, now: Instant, version: u32) {
        if self.schema_version() < version {
            self.schemas.version = version;
            self.release_writes(now, None);
        }
    }

    /// Appends the commands of a write, unless the members must confirm a version first.
    #[inline]
    pub(in crate::engine) fn gate_write(&mut self, requester: Requester<C>, commands: Commands<C>) {
        // Both conditions are constant for an application with one version.
        let version = commands.version();
        let is_new = 1 < version && self.schemas.version < version;
        let must_follow = 1 < C::SCHEMA.newest() && self.schemas.holds_write_of(requester);
        if (is_new || must_follow) && self.schemas.is_enforced && self.as_leader().is_some() {
            self.hold_write(requester, commands, version);
        } else {
            self.append_write(requester, commands);
        }
    }

    #[cold]
    fn hold_write(&mut self, requester: Requester<C>, commands: Commands<C>, version: u32) {
        // A leader that has removed itself is not among the members.
        if let Err(reason) = rules::check_members(version, [(self.id(), &Ok(C::SCHEMA))]) {
            return self.reject_version(requester, version, reason);
        }
        let bytes = self.schemas.held.as_ref().map_or(0, |held| held.bytes);
        let limit = self.config().uncommitted_bytes_max;
        // The write queue bounds local writes.
        if limit <= bytes && matches!(requester, Requester::Peer { .. }) {
            return self.respond_to_write(requester, WriteResult::Busy { bytes, limit });
        }
        let condition = commands.condition();
        self.schemas.hold(HeldWrite {
            requester,
            commands: commands.into(),
            condition,
            version,
            is_covered: false,
        });
    }

    /// The id of a new check, if held writes need one. The driver asks the current members for their schemas,
    /// and passes the id to [`on_members_checked`](Self::on_members_checked).
    pub(crate) fn take_member_check(&mut self) -> Option<u64> {
        self.schemas.held.as_ref().filter(|held| held.check.is_none())?;
        let check = self.next_id();
        let membership = self.log().membership_at().log_id;
        let held = self.schemas.held.as_mut()?;
        held.check = Some((check, membership));
        held.writes.iter_mut().for_each(|write| write.is_covered = true);
        Some(check)
    }

    /// Decides the writes that `check` covers. If the membership has changed since it began, they need
    /// another check.
    pub(crate) fn on_members_checked(&mut self, now: Instant, check: u64, verdict: &dyn Fn(u32) -> Verdict) {
        let in_flight = self.schemas.held.as_ref().and_then(|held| held.check);
        if let Some((_, membership)) = in_flight.filter(|(id, _)| *id == check) {
            self.release_writes(now, (membership == self.log().membership_at().log_id).then_some(verdict));
        }
    }

    /// Decides the held writes that can be decided, and ends the check in flight.
    fn release_writes(&mut self, now: Instant, verdict: Option<&dyn Fn(u32) -> Verdict>) {
        let Some(held) = self.schemas.held.take() else { return };
        self.resume(now);
        for write in held.writes {
            let verdict = if self.schemas.holds_write_of(write.requester) {
                None
            } else if write.version <= self.schema_version() {
                Some(Verdict::Supported)
            } else {
                verdict.filter(|_| write.is_covered).map(|verdict| verdict(write.version))
            };
            match verdict {
                Some(Verdict::Supported) => self.append_held(write),
                Some(Verdict::Unsupported(reason)) => {
                    self.reject_version(write.requester, write.version, reason)
                }
                Some(Verdict::TooEarly) => self.respond_to_write(write.requester, WriteResult::NotLeader),
                None => self.schemas.hold(write),
            }
        }
    }

    fn append_held(&mut self, HeldWrite { requester, commands, condition, version, .. }: HeldWrite<C>) {
        let commands = commands.into_commands().expect("the driver does not clone its engine");
        let last = self.log().last();
        self.append_write(requester, commands.only_if(condition));
        if self.log().last() != last {
            self.schemas.version = self.schemas.version.max(version);
        }
    }

    fn reject_version(&mut self, requester: Requester<C>, version: u32, reason: String) {
        match requester {
            Requester::Local(request) => self.reply(request, Reply::SchemaUnsupported { version, reason }),
            Requester::Peer { peer, id } => {
                self.reject_forwarded_write(peer, id, WriteRejection::SchemaUnsupported { reason })
            }
        }
    }

    /// The leadership has ended. Another leader may truncate what this one has appended, so the version is
    /// reset until the driver next reports the applied one.
    pub(in crate::engine) fn reset_schema_gate(&mut self) {
        self.schemas.version = 1;
        for write in self.schemas.held.take().into_iter().flat_map(|held| held.writes) {
            self.respond_to_write(write.requester, WriteResult::NotLeader);
        }
    }
}
