//! `Story`: a log to apply, and the expected result at every entry.

use std::time::Duration;

use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, Index, LogId, Payload, RaftStateMachine, SessionCommand,
    SessionId, SessionWrite, Sessions, TypeConfig,
};

use super::StateMachineFactory;
use crate::conformance::samples::{membership, time};
use crate::conformance::verdict::{Flaw, same, works};

/// So many entries a story has.
pub(super) const LENGTH: Index = 90;
const HALF: Index = LENGTH / 2;

/// A log with entries of every kind; what a state machine that applies them one by one has told and become.
pub(super) struct Story<C: TypeConfig> {
    pub(super) entries: Entries<C>,
    /// By index; the first is that of a new state machine.
    pub(super) applied: Vec<AppliedState<C>>,
    /// `None` where the state machine keeps none.
    pub(super) sessions: Vec<Option<Sessions<C>>>,
    pub(super) contents: Vec<Vec<u8>>,
    /// By index; `None` where there is no command.
    pub(super) responses: Vec<Option<C::Response>>,
}

impl<C: TypeConfig> Story<C> {
    /// Tells a story. One of another `number` has other commands at the same entries.
    pub(super) async fn tell<F: StateMachineFactory<C>>(factory: &F, number: u64) -> Result<Self, Flaw> {
        let disk = factory.disk();
        let mut machine = works("opening a new state machine", factory.open(&disk).await)?;
        let applied = works("the applied state of a new one", machine.applied_state().await)?;
        same("the applied state of a new state machine", applied, AppliedState::default())?;
        let sessions = works("the sessions of a new one", machine.sessions().await)?;
        let entry = |index| entry(factory, number, index, sessions.is_some());
        let mut story = Self {
            entries: (1..=LENGTH).map(entry).collect::<Vec<_>>().into(),
            applied: vec![AppliedState::default()],
            sessions: vec![sessions],
            contents: Vec::new(),
            responses: vec![None],
        };
        story.contents.push(works("reading the contents", factory.contents(&mut machine).await)?);
        for index in 1..=LENGTH {
            let (batch, mut sessions) = story.batch(index - 1, index);
            let mut responses = works(format!("applying entry {index}"), machine.apply(batch.clone()).await)?;
            same(format!("the number of responses to entry {index}"), responses.len(), batch.commands_len())?;
            if let Some(sessions) = &mut sessions {
                sessions.outcomes(&batch, responses.clone());
            }
            story.responses.push(responses.pop());
            story.applied.push(batch.applied_state().clone());
            story.sessions.push(sessions);
            story.contents.push(works("reading the contents", factory.contents(&mut machine).await)?);
        }
        Ok(story)
    }

    /// The entries behind `before`, up to and including `upto`, and the sessions that will get their responses.
    pub(super) fn batch(&self, before: Index, upto: Index) -> (ApplyBatch<C>, Option<Sessions<C>>) {
        let (applied, entries) = (&self.applied[before as usize], self.entries.slice(before + 1..upto + 1));
        let mut sessions = self.sessions[before as usize].clone();
        let batch = match &mut sessions {
            Some(sessions) => ApplyBatch::in_sessions(applied, entries, sessions),
            None => ApplyBatch::new(applied, entries),
        };
        (batch, sessions)
    }

    /// The name of the entry at `index`.
    pub(super) fn log_id(&self, index: Index) -> LogId {
        self.applied[index as usize].last_applied
    }
}

fn entry<C: TypeConfig, F: StateMachineFactory<C>>(
    factory: &F,
    story: u64,
    index: Index,
    has_sessions: bool,
) -> Entry<C> {
    // Large enough now and then that a snapshot does not fit into one piece of anything.
    let bytes = if index.is_multiple_of(10) { 12_000 } else { 0 };
    let command = |index| factory.command(1000 * story + index, bytes);
    let payload = match index % 9 {
        1 => Payload::Blank,
        4 => Payload::Membership(membership(factory, index + story)),
        // Every third write comes twice, and the answer to it is wanted no more from the next one on.
        6..=8 if has_sessions => {
            let number = if index % 9 == 8 { index - 1 } else { index };
            let session = SessionId { after: index / HALF * HALF, random: number % 2 };
            let write = SessionWrite { session, number, oldest_open: number - 1 };
            Payload::InSession(Box::new(SessionCommand { write, command: command(number) }))
        }
        _ => Payload::Command(command(index)),
    };
    // In the middle so much time passes that all sessions are over.
    let pause = if index < HALF { Duration::ZERO } else { 2 * Sessions::<C>::IDLE };
    Entry { log_id: LogId::new(1 + index / 20, index), time: time(index) + pause, payload }
}
