//! Validates the commands of clients, assigns commit timestamps, and logs them.
//!
//! The leader makes these checks before it logs a command. A check during apply would make replicas of
//! different releases diverge.

use std::sync::atomic::Ordering;

use futures::channel::mpsc::UnboundedSender;
use openconsensus::{AsyncRuntime, BoxFuture, GroupId, Raft};

use super::admission::Writer;
use super::reads::store_failure;
use super::{Server, write};
use crate::Shard;
use crate::command::{Answer, Command, Refused};
use crate::limits::{PAIR_BYTES_MAX, check_pair, invalid};
use crate::protocol::{Failure, Invalid, Transport};
use crate::replicas::Logs;
use crate::transaction::{Refusal, Write};
use crate::versions::{SPAN, Timestamp};

/// A one-phase write in flight. Readers of its keys wait for it, so it must finish even if its client
/// disconnects.
pub(super) struct Proposal(BoxFuture<'static, Result<Answer, Failure>>);

/// Sends an unfinished proposal to a background task when dropped.
struct Guard<'a>(Option<Proposal>, &'a UnboundedSender<Proposal>);

impl Proposal {
    pub(super) async fn finish(self) {
        drop(self.0.await);
    }

    /// Runs in the caller's task, and moves to `orphans` if the caller is cancelled.
    async fn run(self, orphans: &UnboundedSender<Self>) -> Result<Answer, Failure> {
        let mut guard = Guard(None, orphans);
        let result = guard.0.insert(self).0.as_mut().await;
        guard.0 = None;
        result
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        if let Some(proposal) = self.0.take().filter(|_| !std::thread::panicking()) {
            drop(self.1.unbounded_send(proposal));
        }
    }
}

/// Checks the kind and sizes of a command. Returns its greatest timestamp that must have been issued.
fn validate(command: &Command) -> Result<Timestamp, String> {
    command.keys().try_for_each(|key| check_pair(key, None))?;
    // A repeated key would have its lock, with the value, loaded each time.
    if !command.keys().is_sorted_by(|left, right| left < right) {
        return Err("the keys of a command must be sorted and distinct".into());
    }
    if let Command::Write { writes, .. } | Command::Lock { writes, .. } = command {
        writes.iter().try_for_each(|write| check_pair(&write.key, write.value.as_deref()))?;
    }
    match command {
        Command::Write { is_transaction: false, .. }
        | Command::Collect { .. }
        | Command::Restoring { .. } => Ok(0),
        Command::Write { after, .. } => Ok(*after),
        Command::Lock { primary, writes, .. }
            if PAIR_BYTES_MAX < primary.len().saturating_mul(writes.len()) =>
        {
            Err(format!("each lock copies the primary key, and the copies may have {PAIR_BYTES_MAX} bytes"))
        }
        Command::Lock { start, primary, .. } => check_pair(primary, None).map(|()| *start),
        Command::GiveUp { start, .. } | Command::LookAt { start, .. } => Ok(*start),
        Command::Commit { start, commit, .. } if start < commit => Ok(*commit),
        Command::Commit { .. } => Err("the commit timestamp is not after the start timestamp".into()),
        Command::Begin(_)
        | Command::Split { .. }
        | Command::Close { .. }
        | Command::Join { .. }
        | Command::Directory(_) => Err("clients may not send this command".into()),
    }
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    pub(super) async fn change(
        &self,
        region: GroupId,
        command: Command,
        writer: Writer,
    ) -> Result<Answer, Failure> {
        let timestamp = validate(&command).map_err(invalid)?;
        let raft = self.raft(region).await?;
        self.check_issued(timestamp).await?;
        self.admit((region, &raft), &command, writer).await?;
        // A batch counts once: an import is not a hot spot that splitting would relieve.
        if let Some(key) = command.keys().next() {
            self.inner.load_tracker.record(region, key);
        }
        match command {
            Command::Write { writer, after, is_transaction, writes, .. } => {
                self.write_in_one_phase((region, raft), (writer, is_transaction), after, writes).await
            }
            Command::Collect { before } => self.collect_once(region, &raft, before).await,
            Command::Lock { start, .. }
                if start < self.retention_cutoff(self.inner.time.load(Ordering::Relaxed), 2) =>
            {
                Err(Refused::Transaction(Refusal::GivenUp).into())
            }
            Command::Commit { commit, .. } => {
                self.clock(region).hear(commit);
                write(&raft, command).await
            }
            _ => write(&raft, command).await,
        }
    }

    async fn write_in_one_phase(
        &self,
        (region, raft): (GroupId, Raft<Shard>),
        (writer, is_transaction): (u64, bool),
        after: Timestamp,
        writes: Vec<Write>,
    ) -> Result<Answer, Failure> {
        let clock = self.clock(region);
        if clock.term().is_none() {
            self.start_clock(region, &raft).await?;
        }
        let now = self.read_oracle().await?;
        // For a plain write, `after` only shortens the search for duplicates.
        let after = if after / SPAN <= now / SPAN { after } else { 0 };
        let stamp = || clock.write(after.max(now), writes.iter().map(|write| write.key.clone()));
        let writing = match stamp() {
            Some(writing) => writing,
            None => {
                self.start_clock(region, &raft).await?;
                stamp().ok_or(Failure::NotLeader(None))?
            }
        };
        let (term, commit) = (writing.term, writing.commit);
        if is_transaction {
            self.check_age(region, after, commit)?;
        }
        let command = Command::Write { writer, after, is_transaction, commit, term, writes };
        let proposal = Proposal(Box::pin(async move {
            let result = write(&raft, command).await;
            match &result {
                // The region may have chosen a later timestamp.
                Ok(Answer::Written(commit)) => clock.hear(*commit),
                Err(Failure::NotLeader(_) | Failure::Unknown | Failure::Refused(Refused::OldTerm)) => {
                    clock.end(term);
                }
                _ => {}
            }
            drop(writing);
            result
        }));
        match proposal.run(&self.inner.data.orphans).await {
            Err(Failure::Refused(Refused::Transaction(Refusal::Conflict { .. }))) if !is_transaction => {
                tracing::warn!(
                    region,
                    "a retried batch mixes written and unwritten keys; upgrade the client"
                );
                Err(Failure::Unknown)
            }
            result => result,
        }
    }

    /// Rejects a transaction long before GC can remove a deletion that it conflicts with.
    fn check_age(&self, region: GroupId, start: Timestamp, commit: Timestamp) -> Result<(), Failure> {
        let replica = self.inner.replicas.store().read().and_then(|view| view.replica(region));
        let collected = replica.map_err(store_failure)?.ok_or(Failure::NotHere)?.collected;
        if start < self.retention_cutoff(commit, 2).max(collected) {
            Err(Failure::Invalid(Invalid::TooOldToCommit))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::channel::{mpsc, oneshot};

    use super::*;

    #[test]
    fn a_cancelled_proposal_finishes_in_the_background() {
        let (orphans, mut adopted) = mpsc::unbounded();
        let (respond, response) = oneshot::channel();
        let proposal = Proposal(Box::pin(response.map(Result::unwrap)));
        assert_eq!(proposal.run(&orphans).now_or_never(), None);
        respond.send(Ok(Answer::Done)).unwrap();
        assert_eq!(adopted.try_recv().unwrap().run(&orphans).now_or_never(), Some(Ok(Answer::Done)));
        assert!(adopted.try_recv().is_err());
    }
}
