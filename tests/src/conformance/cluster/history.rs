//! `History`: what the nodes have stored, applied and acknowledged. Each new event must agree with it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, HardState, Index, LogId, LogState, MembershipAt, Payload,
    SessionWrite, TypeConfig,
};

use crate::conformance::equality::{Equality, Response, same_command};
use crate::conformance::fields::ensure_same;
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, fail};

/// Shared by all nodes and clients.
#[derive(Clone)]
pub(super) struct History<C: TypeConfig> {
    events: Arc<Mutex<Events<C>>>,
    /// That of the suite, which the tasks of the nodes lack.
    equality: Equality,
}

impl<C: TypeConfig> History<C> {
    pub(super) fn new() -> Self {
        Self { events: Arc::default(), equality: Equality::current() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Events<C>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a check on behalf of a node, and keeps the first violation.
    pub(super) fn check(&self, check: impl FnOnce(&mut Events<C>) -> Result<(), CheckError>) {
        let mut events = self.lock();
        if events.violation.is_none() {
            events.violation = self.equality.during(|| check(&mut events)).err();
        }
    }

    /// Fails with the first violation.
    pub(super) fn verdict(&self) -> Result<(), CheckError> {
        self.lock().violation.clone().map_or(Ok(()), Err)
    }
}

/// Commands need not be `Clone`, so a single entry is kept as a slice of its batch.
#[derive(Default)]
pub(super) struct Events<C: TypeConfig> {
    violation: Option<CheckError>,
    /// Every entry that a leader has created.
    created: BTreeMap<LogId, Entries<C>>,
    /// Every entry that a node has applied.
    pub(super) committed: BTreeMap<Index, Entries<C>>,
    pub(super) writes: Vec<Write<C>>,
    /// The highest index of an acknowledged write.
    pub(super) acknowledged: Index,
    pub(super) nodes: BTreeMap<<C as TypeConfig>::NodeId, Stored<C>>,
}

/// A client's write. No two have equal commands.
pub(super) struct Write<C: TypeConfig> {
    /// The number and size of its sample.
    pub(super) sample: (u64, usize),
    pub(super) command: C::Command,
    pub(super) session: Option<SessionWrite>,
    pub(super) applied: Option<(Index, C::Response)>,
}

/// What the stores of one node must contain.
#[derive(Default)]
pub(super) struct Stored<C: TypeConfig> {
    pub(super) hard_state: HardState<C>,
    pub(super) purged: LogId,
    pub(super) log: Vec<LogId>,
    pub(super) applied: Index,
}

impl<C: TypeConfig> Events<C> {
    pub(super) fn node(&mut self, node: C::NodeId) -> &mut Stored<C> {
        self.nodes.entry(node).or_default()
    }

    pub(super) fn on_load(&mut self, node: C::NodeId, loaded: &LogState<C>) -> Result<(), CheckError> {
        let Stored { hard_state, purged, log, applied: _ } = self.node(node);
        let what = |value| format!("the log storage of node {node} loaded {value}");
        // The commit index is only a hint.
        let saved = HardState { commit: loaded.hard_state.commit, ..*hard_state };
        ensure_same(what("its hard state"), &loaded.hard_state, &saved)?;
        ensure_eq(what("its last purged entry"), loaded.purged, *purged)?;
        ensure_eq(what("its last entry"), loaded.last, *log.last().unwrap_or(purged))
    }

    pub(super) fn on_append(&mut self, entries: &Entries<C>) -> Result<(), CheckError> {
        // A leader sends while it writes, so a follower may have received the entry already.
        entries.iter().try_for_each(|entry| {
            let what = format!("the network delivered entry {}", entry.log_id);
            ensure_same(what, self.first_seen(entries, entry.log_id), entry)
        })
    }

    pub(super) fn on_receive(&mut self, entries: &Entries<C>) -> Result<(), CheckError> {
        entries.iter().try_for_each(|entry| {
            let what = format!("the network delivered entry {}", entry.log_id);
            ensure_same(what, entry, self.first_seen(entries, entry.log_id))
        })
    }

    fn first_seen(&mut self, entries: &Entries<C>, id: LogId) -> &Entry<C> {
        only(self.created.entry(id).or_insert_with(|| entries.slice(id.index..id.index + 1)))
    }

    pub(super) fn on_read(&self, node: C::NodeId, entry: &Entry<C>) -> Result<(), CheckError> {
        let what = format!("the log storage of node {node} read entry {}", entry.log_id);
        match self.created.get(&entry.log_id) {
            Some(created) => ensure_same(what, entry, only(created)),
            None => fail(what, "only entries that were appended"),
        }
    }

    pub(super) fn on_read_membership(&self, node: C::NodeId, at: &MembershipAt<C>) -> Result<(), CheckError> {
        let what = format!("the log storage of node {node} listed the membership of entry {}", at.log_id);
        match self.created.get(&at.log_id).and_then(|created| only(created).payload.membership()) {
            Some(created) => ensure_same(what, &at.membership, created),
            None => fail(what, "only memberships that were appended"),
        }
    }

    pub(super) fn on_apply(
        &mut self,
        node: C::NodeId,
        batch: &ApplyBatch<C>,
        responses: &[C::Response],
    ) -> Result<(), CheckError> {
        for Entry { log_id, .. } in batch.entries().iter() {
            let slice = || batch.entries().slice(log_id.index..log_id.index + 1);
            let first = only(self.committed.entry(log_id.index).or_insert_with(slice)).log_id;
            let observed =
                format!("node {node} applied entry {log_id} in place of {first}: a committed entry is lost");
            ensure(first == *log_id, observed, "all nodes apply the same entries")?;
        }
        self.node(node).applied = batch.applied_state().last_applied.index;
        let mut applied = batch.commands().zip(responses);
        applied.try_for_each(|((at, _), response)| self.on_command(node, at.log_id.index, response))
    }

    fn on_command(
        &mut self,
        node: C::NodeId,
        index: Index,
        response: &C::Response,
    ) -> Result<(), CheckError> {
        let payload = &only(&self.committed[&index]).payload;
        let Some(write) = self
            .writes
            .iter_mut()
            .find(|write| payload.command().is_some_and(|command| same_command(command, &write.command)))
        else {
            let observed = format!("no client wrote the command of entry {index}: {payload:?}");
            return fail(observed, "the codec and the network leave commands unchanged");
        };
        let session = if let Payload::InSession(command) = payload { Some(command.write) } else { None };
        let what = "the network changed the session of a forwarded write, so a retry can be applied twice";
        ensure_eq(what, session, write.session)?;
        let (first, first_response) = write.applied.get_or_insert_with(|| (index, response.clone()));
        ensure(
            *first == index,
            format!("a write is applied twice: as entry {first}, and by node {node} as entry {index}"),
            "once; the state machine keeps its session rows across restarts and in snapshots",
        )?;
        ensure_eq(
            format!("the state machine of node {node} responded to entry {index}"),
            Response(response),
            Response(first_response),
        )
    }

    /// A write that is applied before it is acknowledged precedes all writes that begin later, so the order
    /// of the log is linearizable.
    pub(super) fn on_acknowledge(&mut self, write: usize, response: &C::Response) -> Result<(), CheckError> {
        let Write { applied, command, .. } = &self.writes[write];
        let Some((index, applied)) = applied else {
            return fail(format!("an acknowledged write is lost: {command:?}"), "a node has applied it");
        };
        self.acknowledged = self.acknowledged.max(*index);
        ensure_eq(format!("the client's response to entry {index}"), Response(response), Response(applied))
    }

    /// Fails unless `state` is the result of applying a prefix of the committed entries.
    pub(super) fn check_applied_state(
        &self,
        what: String,
        state: &AppliedState<C>,
    ) -> Result<(), CheckError> {
        ensure_same(what, state, &self.applied_state(state.last_applied.index))
    }

    /// The applied state after the committed entries up to `index`.
    pub(super) fn applied_state(&self, index: Index) -> AppliedState<C> {
        let mut state = AppliedState::default();
        for (_, entry) in self.committed.range(..=index) {
            let Entry { log_id, time, payload } = only(entry);
            (state.last_applied, state.time) = (*log_id, *time);
            if let Some(membership) = payload.membership() {
                state.membership = MembershipAt { log_id: *log_id, membership: membership.clone() };
            }
        }
        state
    }
}

fn only<C: TypeConfig>(slice: &Entries<C>) -> &Entry<C> {
    slice.iter().next().expect("the slice has one entry")
}
