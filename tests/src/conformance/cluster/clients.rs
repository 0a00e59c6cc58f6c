//! `Clients`: writes, reads and administration, with each outcome checked against the history.

use std::cell::Cell;

use futures::future::try_join_all;
use openconsensus::{Index, MembershipChange, Raft, RoleName, SessionWrite, TypeConfig, WriteError};

use super::history::Write;
use super::waiting::Running;
use crate::conformance::Samples;
use crate::conformance::equality::same_command;
use crate::conformance::verdict::{CheckError, ensure, fail};

/// How many samples in a row may repeat earlier commands.
const REPEATED_SAMPLES_MAX: u64 = 1000;

pub(super) struct Clients<'a, C: TypeConfig> {
    pub(super) running: &'a Running<C>,
    pub(super) samples: &'a dyn Samples<C>,
}

impl<C: TypeConfig> Clients<'_, C> {
    /// Writes concurrently through all nodes, retries the latest session write on each, and then reads on
    /// each.
    pub(super) async fn use_all_nodes(&self) -> Result<(), CheckError> {
        let ids = self.running.ids();
        try_join_all(ids.iter().chain(&ids).map(|id| self.write(*id, 0))).await?;
        let in_session = self.running.history.lock().writes.iter().rposition(|write| write.session.is_some());
        if let Some(write) = in_session {
            try_join_all(ids.iter().map(|id| self.write_in_session(*id, write))).await?;
        }
        try_join_all(ids.iter().map(|id| self.read(*id))).await.map(drop)
    }

    /// Records a write with a new command, and returns its position in the history.
    pub(super) fn prepare(&self, bytes: usize, session: Option<SessionWrite>) -> Result<usize, CheckError> {
        let writes = &mut self.running.history.lock().writes;
        let first = writes.last().map_or(1, |write| write.sample.0 + 1);
        for number in first..first + REPEATED_SAMPLES_MAX {
            let command = self.samples.command(number, bytes);
            if writes.iter().all(|write| !same_command(&write.command, &command)) {
                writes.push(Write { sample: (number, bytes), command, session, applied: None });
                return Ok(writes.len() - 1);
            }
        }
        fail("`Samples::command` repeats its commands", "a different command for each number")
    }

    /// Submits a prepared write once.
    pub(super) async fn submit(&self, id: C::NodeId, write: usize) -> Result<(), WriteError<C>> {
        let Write { sample: (number, bytes), session, .. } = self.running.history.lock().writes[write];
        let command = self.samples.command(number, bytes);
        let response = match session {
            Some(session) => self.raft(id).write_in_session(session, command).await?,
            None => self.raft(id).write(command).await?,
        };
        self.running.history.check(|events| events.on_acknowledge(write, &response));
        Ok(())
    }

    /// Writes through node `id` until one command is acknowledged.
    pub(super) async fn write(&self, id: C::NodeId, bytes: usize) -> Result<(), CheckError> {
        let write = Cell::new(self.prepare(bytes, None)?);
        let attempt = async || {
            let outcome = self.submit(id, write.get()).await;
            // After any other error, the history checks that a retry does not apply the command twice.
            if let Err(WriteError::Unknown { .. }) = outcome {
                match self.prepare(bytes, None) {
                    Ok(next) => write.set(next),
                    Err(error) => return Ok(Err(error)),
                }
            }
            outcome.map(Ok)
        };
        self.running.retry(&format!("a write through node {id}"), attempt).await?
    }

    /// Writes through every node but one.
    pub(super) async fn write_except(&self, except: C::NodeId) -> Result<(), CheckError> {
        for id in self.running.ids().into_iter().filter(|id| *id != except) {
            self.write(id, 0).await?;
        }
        Ok(())
    }

    /// Submits a prepared session write through node `id` until it is acknowledged.
    pub(super) async fn write_in_session(&self, id: C::NodeId, write: usize) -> Result<(), CheckError> {
        let what = format!("a session write through node {id}");
        let attempt = async || match self.submit(id, write).await {
            Err(error @ WriteError::SessionOver) => Ok(fail(
                format!("{what}: {error}"),
                "its first response; the state machine keeps all session rows, and its codec encodes responses",
            )),
            outcome => outcome.map(Ok),
        };
        self.running.retry(&what, attempt).await?
    }

    pub(super) async fn read(&self, id: C::NodeId) -> Result<(), CheckError> {
        let acknowledged = self.running.history.lock().acknowledged;
        let index =
            self.running.retry(&format!("a read on node {id}"), async || self.raft(id).read().await).await?;
        ensure(
            acknowledged <= index,
            format!("a stale read: node {id} waited only for entry {index}"),
            format!("at least entry {acknowledged}, which was acknowledged before"),
        )
    }

    /// Requests an idempotent change through a node with this role.
    pub(super) async fn change(&self, role: RoleName, change: MembershipChange<C>) -> Result<(), CheckError> {
        let attempt = async || {
            let changed = self.running.with_role(role)?.change_membership(change.clone(), None).await;
            changed.map(drop).map_err(|error| error.to_string())
        };
        self.running.retry(&format!("the membership change {change:?}"), attempt).await
    }

    /// Builds a snapshot on node `id`, and returns its last index.
    pub(super) async fn snapshot(&self, id: C::NodeId) -> Result<Index, CheckError> {
        let what = format!("a snapshot on node {id}");
        Ok(self.running.retry(&what, async || self.raft(id).snapshot().await).await?.last.index)
    }

    /// Purges all acknowledged writes from the logs of the running nodes.
    pub(super) async fn compact(&self) -> Result<(), CheckError> {
        for id in self.running.ids() {
            self.read(id).await?;
            let upto = self.snapshot(id).await?;
            self.running
                .retry(&format!("a purge on node {id}"), async || self.raft(id).purge_log(upto).await)
                .await?;
        }
        Ok(())
    }

    fn raft(&self, id: C::NodeId) -> &Raft<C> {
        &self.running.nodes[&id]
    }
}
