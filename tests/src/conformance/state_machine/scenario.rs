//! `Scenario`: a log to apply, and the expected result at every entry.

use std::time::Duration;

use openconsensus::wire::SessionCommand;
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, Index, LogId, Payload, RaftStateMachine, SessionId,
    SessionWrite, Sessions, TypeConfig,
};

use super::StateMachineFactory;
use crate::conformance::samples::{membership, time};
use crate::conformance::verdict::{CheckError, ensure_eq, ensure_ok};

/// The number of entries in a scenario.
pub(super) const LENGTH: Index = 90;
const HALF: Index = LENGTH / 2;

/// A log with entries of every kind, and the responses and states of a reference instance that applied them
/// one by one.
///
/// Entries are addressed by their position, from 1. That is also their index, unless the log has gaps. In a
/// scenario [of batches](Self::of_batches), a position is a batch.
pub(super) struct Scenario<C: TypeConfig> {
    /// The entries, split at the gaps.
    runs: Vec<Entries<C>>,
    /// By position, the number of entries up to it.
    ends: Vec<u64>,
    /// By position. Element 0 is the state of a new state machine.
    pub(super) applied: Vec<AppliedState<C>>,
    /// By position. `None` if the state machine stores no sessions.
    pub(super) sessions: Vec<Option<Sessions<C>>>,
    pub(super) contents: Vec<Vec<u8>>,
    /// By position, the responses to its commands.
    pub(super) responses: Vec<Vec<C::Response>>,
}

impl<C: TypeConfig> Scenario<C> {
    /// Records a scenario on a new state machine. Each `number` gives different commands.
    pub(super) async fn record<F: StateMachineFactory<C>>(
        factory: &F,
        number: u64,
    ) -> Result<Self, CheckError> {
        Self::of(factory, |has_sessions| {
            (1..=LENGTH).map(|index| entry(factory, number, index, has_sessions)).collect()
        })
        .await
    }

    /// Records the result of `log`, whose argument says whether the state machine stores sessions.
    pub(super) async fn of<F: StateMachineFactory<C>>(
        factory: &F,
        log: impl FnOnce(bool) -> Vec<Entry<C>>,
    ) -> Result<Self, CheckError> {
        Self::of_batches(factory, |has_sessions| {
            log(has_sessions).into_iter().map(|entry| vec![entry]).collect()
        })
        .await
    }

    /// As [`of`](Self::of), but records only the end of each batch, which a long log needs.
    pub(super) async fn of_batches<F: StateMachineFactory<C>>(
        factory: &F,
        log: impl FnOnce(bool) -> Vec<Vec<Entry<C>>>,
    ) -> Result<Self, CheckError> {
        let disk = factory.disk();
        let mut machine = ensure_ok("opening a new state machine", factory.open(&disk).await)?;
        let applied = ensure_ok("the applied state of a new state machine", machine.applied_state().await)?;
        ensure_eq("the applied state of a new state machine", applied, AppliedState::default())?;
        let sessions = ensure_ok("the sessions of a new state machine", machine.sessions().await)?;
        let batches = log(sessions.is_some());
        let length = batches.len() as u64;
        let mut ends = vec![0];
        for (at, batch) in batches.iter().enumerate() {
            ends.push(ends[at] + batch.len() as u64);
        }
        let mut scenario = Self {
            runs: split_at_gaps(batches.into_iter().flatten().collect()),
            ends,
            applied: vec![AppliedState::default()],
            sessions: vec![sessions],
            contents: Vec::new(),
            responses: vec![Vec::new()],
        };
        scenario.contents.push(ensure_ok("reading the contents", factory.contents(&mut machine).await)?);
        for position in 1..=length {
            let (batch, mut sessions) = scenario.batch(position - 1, position);
            let index = batch.applied_state().last_applied;
            let responses = ensure_ok(format!("applying entry {index}"), machine.apply(batch.clone()).await)?;
            ensure_eq(
                format!("the number of responses to entry {index}"),
                responses.len(),
                batch.commands_len(),
            )?;
            if let Some(sessions) = &mut sessions {
                sessions.outcomes(&batch, responses.clone());
            }
            scenario.responses.push(responses);
            scenario.applied.push(batch.applied_state().clone());
            scenario.sessions.push(sessions);
            scenario.contents.push(ensure_ok("reading the contents", factory.contents(&mut machine).await)?);
        }
        Ok(scenario)
    }

    /// The batch of the entries after `before`, up to and including `upto`, and the sessions that will
    /// receive their responses. It must not span a gap.
    pub(super) fn batch(&self, before: Index, upto: Index) -> (ApplyBatch<C>, Option<Sessions<C>>) {
        let (mut runs, mut offset) = (&self.runs[..], self.ends[before as usize]);
        let count = self.ends[upto as usize] - offset;
        while 1 < runs.len() && runs[0].len() as u64 <= offset {
            (offset, runs) = (offset - runs[0].len() as u64, &runs[1..]);
        }
        let first = runs[0].range().start + offset;
        let entries = runs[0].slice(first..first + count);
        let applied = &mut self.applied[before as usize].clone();
        applied.last_applied.index = first - 1;
        let mut sessions = self.sessions[before as usize].clone();
        let batch = match &mut sessions {
            Some(sessions) => ApplyBatch::in_sessions(applied, entries, sessions),
            None => ApplyBatch::new(applied, entries),
        };
        (batch, sessions)
    }

    /// The session writes up to `position`, the latest first.
    pub(super) fn session_writes(&self, position: u64) -> impl Iterator<Item = SessionWrite> {
        let entries = self.runs.iter().flat_map(Entries::iter).take(self.ends[position as usize] as usize);
        let writes = entries.filter_map(|entry| match &entry.payload {
            Payload::InSession(command) => Some(command.write),
            Payload::Blank | Payload::Command(_) | Payload::Membership(_) => None,
        });
        writes.collect::<Vec<_>>().into_iter().rev()
    }

    /// The log id of the entry at `position`.
    pub(super) fn log_id(&self, position: u64) -> LogId {
        self.applied[position as usize].last_applied
    }

    /// The position of the entry `id`.
    pub(super) fn position(&self, id: LogId) -> Option<u64> {
        self.applied.iter().position(|applied| applied.last_applied == id).map(|position| position as u64)
    }
}

fn split_at_gaps<C: TypeConfig>(entries: Vec<Entry<C>>) -> Vec<Entries<C>> {
    let mut runs: Vec<Vec<Entry<C>>> = Vec::new();
    for entry in entries {
        match runs.last_mut() {
            Some(run) if run[0].log_id.index + run.len() as u64 == entry.log_id.index => run.push(entry),
            Some(_) | None => runs.push(vec![entry]),
        }
    }
    runs.into_iter().map(Entries::from).collect()
}

fn entry<C: TypeConfig, F: StateMachineFactory<C>>(
    factory: &F,
    scenario: u64,
    index: Index,
    has_sessions: bool,
) -> Entry<C> {
    // Some commands are large, so that a snapshot spans several chunks and buffers.
    let bytes = if index.is_multiple_of(10) { 12_000 } else { 0 };
    let command = |index| factory.command(1000 * scenario + index, bytes);
    let payload = match index % 9 {
        1 => Payload::Blank,
        4 => Payload::Membership(membership(factory, index + scenario)),
        // The last of every three session writes retries the one before. Each write releases the responses of
        // older ones.
        6..=8 if has_sessions => {
            let number = if index % 9 == 8 { index - 1 } else { index };
            let session = SessionId { after: index / HALF * HALF, random: number % 2 };
            let write = SessionWrite { session, number, oldest_open: number - 1 };
            Payload::InSession(Box::new(SessionCommand { write, command: command(number) }))
        }
        _ => Payload::Command(command(index)),
    };
    // Halfway through, the time jumps far enough to expire all sessions.
    let pause = if index < HALF { Duration::ZERO } else { 2 * Sessions::<C>::IDLE };
    Entry { log_id: LogId::new(1 + index / 20, index), time: time(index) + pause, payload }
}
