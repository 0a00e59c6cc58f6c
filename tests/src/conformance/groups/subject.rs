//! `Subject`: the storage of a host, and what each of its groups must contain.

use std::collections::BTreeMap;

use openconsensus::wire::SessionCommand;
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, GroupId, Groups, HardState, LogId, LogState, Payload,
    RaftLogReader, RaftLogStorage, RaftStateMachine, SessionId, SessionWrite, Sessions, StoreId, Term,
    TypeConfig,
};

use super::GroupsFactory;
use crate::conformance::equality::same_sessions;
use crate::conformance::fields::ensure_same;
use crate::conformance::samples::{Samples, time};
use crate::conformance::verdict::{CheckError, ensure, ensure_entries_eq, ensure_eq, ensure_ok, fail};

/// How many entries each group appends.
const ENTRIES: u64 = 20;

type Stores<C, G> = (<G as Groups<C>>::Log, <G as Groups<C>>::StateMachine);

pub(super) struct Subject<'a, C: TypeConfig, F: GroupsFactory<C>> {
    factory: &'a F,
    /// Declared before `disk`, so that it is dropped first.
    pub(super) groups: F::Groups,
    pub(super) disk: F::Disk,
    pub(super) expected: Expected<C>,
}

#[derive(Clone, Default)]
pub(super) struct Expected<C: TypeConfig> {
    pub(super) nodes: BTreeMap<GroupId, (<C as TypeConfig>::NodeId, Data<C>)>,
    /// The contents of the first new state machine.
    empty: Option<Vec<u8>>,
}

/// What one group has stored. Its snapshot covers all that it has applied.
#[derive(Clone, Default)]
pub(super) struct Data<C: TypeConfig> {
    log: LogState<C>,
    entries: Entries<C>,
    applied: AppliedState<C>,
    sessions: Sessions<C>,
    contents: Option<Vec<u8>>,
}

impl<'a, C: TypeConfig, F: GroupsFactory<C>> Subject<'a, C, F> {
    pub(super) async fn new(factory: &'a F) -> Result<Self, CheckError> {
        let (subject, listed) = Self::recover(factory, factory.disk(), Expected::default()).await?;
        ensure_eq("the groups of a new host", listed, Vec::new())?;
        Ok(subject)
    }

    /// Opens `disk` and finishes its removals, as a host does. Also returns the nodes that the host would
    /// start.
    pub(super) async fn recover(
        factory: &'a F,
        disk: F::Disk,
        expected: Expected<C>,
    ) -> Result<(Self, Vec<(GroupId, C::NodeId)>), CheckError> {
        let groups = ensure_ok("opening the storage", factory.open(&disk).await)?;
        let mut listed = ensure_ok("`load`", groups.load().await)?;
        for group in ensure_ok("`unfinished_removals`", groups.unfinished_removals().await)? {
            ensure_ok(format!("finishing the removal of group {group}"), groups.remove(group).await)?;
            listed.retain(|(other, _)| *other != group);
        }
        listed.sort();
        Ok((Self { factory, groups, disk, expected }, listed))
    }

    /// Reopens the storage, and checks all groups.
    pub(super) async fn restart(self) -> Result<Self, CheckError> {
        drop(self.groups);
        let (mut subject, listed) = Self::recover(self.factory, self.disk, self.expected).await?;
        subject.check_all("after a restart", listed).await?;
        Ok(subject)
    }

    pub(super) async fn check_all(
        &mut self,
        when: &str,
        listed: Vec<(GroupId, C::NodeId)>,
    ) -> Result<(), CheckError> {
        let expected: Vec<_> = self.expected.nodes.iter().map(|(group, (id, _))| (*group, *id)).collect();
        ensure_eq(format!("{when}, the groups and node ids that a host starts"), &listed, &expected)?;
        for (group, _) in listed {
            self.open(when, group).await?;
        }
        Ok(())
    }

    /// Opens a new node, whose stores must be empty.
    pub(super) async fn create(
        &mut self,
        group: GroupId,
        id: C::NodeId,
    ) -> Result<Stores<C, F::Groups>, CheckError> {
        self.expected.nodes.insert(group, (id, Data::default()));
        self.open_with_data("in a new node", group, &self.factory.application_data(group, id)).await
    }

    /// Creates node `number`, and makes every kind of write. Each number gives other data, at overlapping
    /// indexes.
    pub(super) async fn fill(
        &mut self,
        group: GroupId,
        number: u64,
    ) -> Result<Stores<C, F::Groups>, CheckError> {
        let id = self.factory.node_id(number);
        let (mut log, mut machine) = self.create(group, id).await?;
        let (purged, last) = (LogId::new(number, number), LogId::new(number, ENTRIES - number));
        let hard_state = HardState {
            term: number,
            voted_for: Some(id),
            commit: 0,
            store: StoreId::new(number.into()),
            ..HardState::default()
        };
        let writing = async {
            let mut sessions = machine.sessions().await?;
            let appended = entries(self.factory, number, sessions.is_some());
            let (before, entries) = (AppliedState::default(), appended.slice(1..last.index + 1));
            log.save_hard_state(hard_state).await?;
            log.append(appended, 0).await?;
            log.truncate(last.index + 1).await?;
            let batch = match &mut sessions {
                Some(sessions) => ApplyBatch::in_sessions(&before, entries.clone(), sessions),
                None => ApplyBatch::new(&before, entries.clone()),
            };
            let applied = batch.applied_state().clone();
            let responses = machine.apply(batch.clone()).await?;
            if let Some(sessions) = &mut sessions {
                sessions.outcomes(&batch, responses);
            }
            machine.build_snapshot().await?;
            log.purge(purged).await?;
            Ok(Data {
                log: LogState { hard_state, purged, last },
                entries: entries.slice(purged.index + 1..last.index + 1),
                applied,
                sessions: sessions.unwrap_or_default(),
                contents: Some(self.factory.contents(&mut machine).await?),
            })
        };
        let data = ensure_ok(format!("writing to group {group}"), writing.await)?;
        self.expected.nodes.insert(group, (id, data));
        Ok((log, machine))
    }

    pub(super) async fn remove(&mut self, group: GroupId) -> Result<(), CheckError> {
        let again = if self.expected.nodes.remove(&group).is_some() { "" } else { " again" };
        ensure_ok(format!("removing group {group}{again}"), self.groups.remove(group).await)
    }

    /// Opens and recovers the stores of a group, and checks their data.
    pub(super) async fn open(
        &mut self,
        when: &str,
        group: GroupId,
    ) -> Result<Stores<C, F::Groups>, CheckError> {
        self.open_with_data(when, group, &[]).await
    }

    async fn open_with_data(
        &mut self,
        when: &str,
        group: GroupId,
        given: &[u8],
    ) -> Result<Stores<C, F::Groups>, CheckError> {
        let (id, data) = &self.expected.nodes[&group];
        let what = |part| format!("{when}, the {part} of group {group}");
        let (mut log, mut machine) =
            ensure_ok(what("stores"), self.groups.open_with_data(group, *id, given).await)?;
        let created_with = self.factory.application_data(group, *id);
        ensure_eq(what("application data"), self.groups.application_data(group), created_with)?;
        ensure_same(what("log"), &ensure_ok(what("log"), log.load().await)?, &data.log)?;
        let entries = log.reader().read(data.log.purged.index + 1..ENTRIES + 1, u64::MAX).await;
        ensure_entries_eq(what("entries"), &ensure_ok(what("entries"), entries)?, &data.entries)?;

        let applied = ensure_ok(what("applied state"), machine.applied_state().await)?;
        let snapshot = ensure_ok(what("snapshot"), machine.current_snapshot().await)?;
        let covered = snapshot.as_ref().map(|snapshot| snapshot.meta.applied_state());
        ensure_same(what("snapshot"), &covered.unwrap_or_default(), &data.applied)?;
        // The group has applied one batch, which need not be durable.
        match snapshot.filter(|_| applied == AppliedState::default()) {
            Some(snapshot) => ensure_ok(what("snapshot"), machine.install_snapshot(snapshot).await)?,
            None => ensure_same(what("applied state"), &applied, &data.applied)?,
        }
        let sessions = ensure_ok(what("sessions"), machine.sessions().await)?;
        let sessions = sessions.unwrap_or_default();
        if !same_sessions(Some(&sessions), Some(&data.sessions)) {
            return fail(format!("{}: {sessions:?}", what("sessions")), format!("{:?}", data.sessions));
        }
        let contents = ensure_ok(what("contents"), self.factory.contents(&mut machine).await)?;
        let empty = self.expected.empty.get_or_insert_with(|| contents.clone());
        let is_own = contents == *data.contents.as_ref().unwrap_or(empty);
        ensure(
            is_own,
            format!("{} differ", what("contents")),
            "the effects of this node's commands, and no others",
        )?;
        Ok((log, machine))
    }
}

/// Entries of `term`. With sessions, all are in one that no other term has.
fn entries<C: TypeConfig>(samples: &impl Samples<C>, term: Term, has_sessions: bool) -> Entries<C> {
    let entry = |index| {
        let command = samples.command(term * ENTRIES + index, 0);
        let write =
            SessionWrite { session: SessionId { after: 0, random: term }, number: index, oldest_open: 1 };
        let payload = if has_sessions {
            Payload::InSession(Box::new(SessionCommand { write, command }))
        } else {
            Payload::Command(command)
        };
        Entry { log_id: LogId::new(term, index), time: time(index), payload }
    };
    (1..=ENTRIES).map(entry).collect::<Vec<_>>().into()
}
