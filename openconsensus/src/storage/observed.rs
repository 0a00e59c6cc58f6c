//! `Observed`: a state machine that reports its changes to a callback.

use std::{fmt, io};

use crate::message::SnapshotMeta;
use crate::runtime::{BoxFuture, MaybeSend};
use crate::session::Sessions;
use crate::types::TypeConfig;
use crate::types::compare::StateDigest;

use super::owner::Owner;
use super::{AppliedState, ApplyBatch, RaftStateMachine, Snapshot};

/// Wraps any state machine, and calls back after each [change](StateChange) is visible to its readers. Use it
/// for watches, cache invalidation and wake-ups. An event that is sent from inside `apply` can arrive before
/// the store has committed its batch.
///
/// The callback runs on this node only, in log order. The node waits for it before it responds to the batch's
/// writes or changes the state again. So it must not block: pass the work to a channel. A panic in it stops
/// the node, as one in `apply` does.
///
/// See [the guide](crate::guide::state_machine#watching-the-state).
#[doc(alias("watch", "subscribe", "listener"))]
pub struct Observed<M, F> {
    machine: M,
    on_change: F,
}

/// A change of an [`Observed`] state machine.
#[derive(Debug)]
#[non_exhaustive]
pub enum StateChange<'a, C: TypeConfig> {
    /// A batch has been applied.
    #[non_exhaustive]
    Applied {
        /// Its [`commands`](ApplyBatch::commands) omit the retries of session writes. It may have none.
        batch: &'a ApplyBatch<C>,
        /// One for each command, in order.
        responses: &'a [C::Response],
    },
    /// The node has started or installed a snapshot. Discard what you have derived from earlier changes, and
    /// read the state again.
    ///
    /// A starting node reports it twice if it restores its state from its own snapshot.
    #[non_exhaustive]
    Replaced {
        /// The position of the state, which the next batch follows. After a restart, it may precede batches
        /// that were reported before.
        applied: &'a AppliedState<C>,
    },
}

impl<M, F> Observed<M, F> {
    /// Wraps `machine`. Take its readers first, so that `on_change` can use them.
    pub fn new<C: TypeConfig>(machine: M, on_change: F) -> Self
    where
        M: RaftStateMachine<C>,
        F: FnMut(StateChange<'_, C>) + MaybeSend + 'static,
    {
        Self { machine, on_change }
    }

    /// The wrapped state machine.
    pub fn inner(&self) -> &M {
        &self.machine
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C, M, F> RaftStateMachine<C> for Observed<M, F>
where
    C: TypeConfig,
    M: RaftStateMachine<C>,
    F: FnMut(StateChange<'_, C>) + MaybeSend + 'static,
{
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        let applied = self.machine.applied_state().await?;
        (self.on_change)(StateChange::Replaced { applied: &applied });
        Ok(applied)
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let responses = self.machine.apply(batch.clone()).await?;
        // Otherwise the node stops, and the callback would pair commands with the wrong responses.
        if responses.len() == batch.commands_len() {
            (self.on_change)(StateChange::Applied { batch: &batch, responses: &responses });
        }
        Ok(responses)
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<C>) -> io::Result<()> {
        let applied = snapshot.meta.applied_state();
        self.machine.install_snapshot(snapshot).await?;
        (self.on_change)(StateChange::Replaced { applied: &applied });
        Ok(())
    }

    fn sessions(&mut self) -> impl Future<Output = io::Result<Option<Sessions<C>>>> + MaybeSend {
        self.machine.sessions()
    }

    fn owner(&self) -> Option<Owner> {
        self.machine.owner()
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        self.machine.failed()
    }

    fn apply_may_block(&self) -> bool {
        self.machine.apply_may_block()
    }

    fn is_witness(&self) -> bool {
        self.machine.is_witness()
    }

    fn avoids_replay(&self) -> bool {
        self.machine.avoids_replay()
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        self.machine.build_snapshot()
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.machine.make_durable()
    }

    fn remove_snapshot(&mut self) -> impl Future<Output = io::Result<()>> + MaybeSend {
        self.machine.remove_snapshot()
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        self.machine.state_digest()
    }

    fn current_snapshot(&mut self) -> impl Future<Output = io::Result<Option<Snapshot<C>>>> + MaybeSend {
        self.machine.current_snapshot()
    }
}

impl<M, F> fmt::Debug for Observed<M, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observed").finish_non_exhaustive()
    }
}
