//! `Witness`: the state machine of a node that keeps a log and no state.

use std::{fmt, io};

use futures::{FutureExt, TryFutureExt, TryStreamExt, stream};

use crate::message::SnapshotMeta;
use crate::runtime::{BoxFuture, MaybeSend, MaybeSync, snapshot_stream};
use crate::session::Sessions;
use crate::storage::owner::Owner;
use crate::storage::{AppliedState, ApplyBatch, RaftStateMachine, Snapshot};
use crate::types::TypeConfig;
use crate::types::compare::StateDigest;

/// Durable storage for the one record of a witness: the metadata of its latest snapshot. `openconsensus-wal`
/// has `WitnessFiles`.
///
/// Calls must take effect in the order in which they are made, even if their futures are dropped or polled in
/// another order.
pub trait WitnessStorage<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// The latest saved record, if any.
    fn load(&self) -> BoxFuture<'static, io::Result<Option<SnapshotMeta<C>>>>;

    /// Atomically replaces the record. It must be durable when the future resolves.
    fn save(&self, meta: &SnapshotMeta<C>) -> BoxFuture<'static, io::Result<()>>;
}

/// Makes a node a witness: start it with this in place of the application's state machine, and with an empty
/// log.
///
/// A witness stores the log and votes, but applies no command and serves no client. See [the
/// guide](crate::guide::zones#witnesses).
#[doc(alias("arbiter", "tiebreaker"))]
pub struct Witness<C: TypeConfig> {
    storage: Box<dyn WitnessStorage<C>>,
    applied: AppliedState<C>,
}

impl<C: TypeConfig> Witness<C> {
    /// A witness that keeps its position in the log in `storage`.
    pub fn new(storage: impl WitnessStorage<C>) -> Self {
        Self { storage: Box::new(storage), applied: AppliedState::default() }
    }
}

/// The snapshot that a witness has or gets.
pub(crate) fn without_state<C: TypeConfig>(meta: SnapshotMeta<C>) -> Snapshot<C> {
    Snapshot { meta: SnapshotMeta { size_bytes: Some(0), ..meta }, data: snapshot_stream(stream::empty()) }
}

impl<C: TypeConfig> RaftStateMachine<C> for Witness<C> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        self.applied = self.storage.load().await?.map_or_default(|meta| meta.applied_state());
        Ok(self.applied.clone())
    }

    /// With a session table, a write in a session is referred to the leader like any other.
    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        Ok(Some(Sessions::of_witness()))
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        batch.advance(&mut self.applied);
        Ok(Vec::new())
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    fn is_witness(&self) -> bool {
        true
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let meta = SnapshotMeta::of(&self.applied, Some(0));
        Box::pin(self.storage.save(&meta).map_ok(|()| meta))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        Ok(self.storage.load().await?.map(without_state))
    }

    async fn install_snapshot(&mut self, Snapshot { meta, mut data }: Snapshot<C>) -> io::Result<()> {
        while data.try_next().await?.is_some() {}
        self.storage.save(&meta).await?;
        self.applied = meta.applied_state();
        Ok(())
    }
}

impl<C: TypeConfig> fmt::Debug for Witness<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Witness").field("applied", &self.applied).finish_non_exhaustive()
    }
}

/// One type for both kinds of node, as [`Groups`](crate::Groups) needs on a host that has both.
#[derive(Debug)]
#[non_exhaustive]
pub enum OrWitness<C: TypeConfig, S> {
    /// The application's state machine.
    Full(S),
    /// A witness.
    Witness(Witness<C>),
}

macro_rules! either {
    ($self:ident, $machine:ident => $call:expr) => {
        match $self {
            Self::Full($machine) => $call,
            Self::Witness($machine) => $call,
        }
    };
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, S: RaftStateMachine<C>> RaftStateMachine<C> for OrWitness<C, S> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        either!(self, machine => machine.applied_state().await)
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        either!(self, machine => machine.sessions().await)
    }

    fn owner(&self) -> Option<Owner> {
        either!(self, machine => machine.owner())
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        either!(self, machine => machine.failed())
    }

    fn apply(
        &mut self,
        batch: ApplyBatch<C>,
    ) -> impl Future<Output = io::Result<Vec<C::Response>>> + MaybeSend {
        match self {
            Self::Full(machine) => machine.apply(batch).left_future(),
            Self::Witness(witness) => witness.apply(batch).right_future(),
        }
    }

    fn apply_may_block(&self) -> bool {
        either!(self, machine => machine.apply_may_block())
    }

    fn is_witness(&self) -> bool {
        either!(self, machine => machine.is_witness())
    }

    fn avoids_replay(&self) -> bool {
        either!(self, machine => machine.avoids_replay())
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        either!(self, machine => machine.build_snapshot())
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        either!(self, machine => machine.make_durable())
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        either!(self, machine => machine.remove_snapshot().await)
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        either!(self, machine => machine.state_digest())
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        either!(self, machine => machine.current_snapshot().await)
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<C>) -> io::Result<()> {
        either!(self, machine => machine.install_snapshot(snapshot).await)
    }
}
