//! Obtains the snapshot that a transfer sends.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{FutureExt, select_biased};

use crate::driver::shared::event::{Event, OpenFor};
use crate::driver::shared::throttle::{Permit, Priority};
use crate::driver::shared::{Shared, call_engine};
use crate::engine::{Input, Reply, RequestId, SnapshotId};
use crate::message::SnapshotMeta;
use crate::storage::Snapshot;
use crate::storage::witness::without_state;
use crate::sync::clock::reached;
use crate::types::TypeConfig;

/// What a transfer sends.
pub(crate) enum Source<C: TypeConfig> {
    /// The current snapshot.
    Current,
    /// A new one.
    Build,
    /// Only this, which is all that a witness needs.
    Meta(SnapshotMeta<C>),
}

impl<C: TypeConfig> Source<C> {
    /// Acquires a permit to send to `host`, and opens the snapshot. Returns `None` if a build fails or the node
    /// stops.
    pub(super) async fn open(
        self,
        id: SnapshotId,
        host: C::NodeId,
        priority: Priority,
        shared: &Shared<C>,
    ) -> Option<(Permit<C>, io::Result<Snapshot<C>>)> {
        let config = shared.config().clone();
        let (tuning, turn) = (config.tuning, Turn { id, host, priority, shared });
        let permit = turn.acquire().await;
        if let Self::Meta(meta) = self {
            return Some((permit, Ok(without_state(meta))));
        }
        // Before a build, this tells a state machine that hangs from one that builds for long.
        let (permit, current) = turn.wait(permit, config.election_timeout_ms, open_current(shared)).await?;
        if let Self::Current = self {
            return Some((permit, current));
        }
        drop(current);
        // One permit covers the build and the transfer, so a host sends each snapshot before it builds more.
        let (permit, ()) = turn.wait(permit, tuning.snapshot_install_timeout_ms, build(shared)).await?;
        turn.wait(permit, tuning.snapshot_progress_timeout_ms, open_current(shared)).await
    }
}

async fn build<C: TypeConfig>(shared: &Shared<C>) -> Option<()> {
    let reply = call_engine(shared, Input::BuildSnapshot { request: RequestId(0) }).await?;
    matches!(reply, Reply::SnapshotBuilt(_)).then_some(())
}

async fn open_current<C: TypeConfig>(shared: &Shared<C>) -> Option<io::Result<Snapshot<C>>> {
    let (reader, opened) = oneshot::channel();
    shared.inbox.push(Event::OpenSnapshot(reader, OpenFor::Peer)).ok()?;
    opened.await.ok()
}

/// A transfer's turn among those of its host.
struct Turn<'a, C: TypeConfig> {
    id: SnapshotId,
    host: C::NodeId,
    priority: Priority,
    shared: &'a Shared<C>,
}

impl<C: TypeConfig> Turn<'_, C> {
    async fn acquire(&self) -> Permit<C> {
        let tuning = self.shared.config().tuning;
        self.shared.throttle.sending.acquire(self.host, self.priority.clone(), tuning).await
    }

    /// Awaits a `call` of the state machine. After `timeout_ms` that may be hung, so other groups get the permit until
    /// it responds, and the engine learns that the transfer makes no progress.
    async fn wait<T>(
        &self,
        permit: Permit<C>,
        timeout_ms: u64,
        call: impl Future<Output = Option<T>>,
    ) -> Option<(Permit<C>, T)> {
        let (&Self { id, shared, .. }, mut call) = (self, pin!(call.fuse()));
        let deadline = shared.clock.now() + Duration::from_millis(timeout_ms);
        select_biased! {
            output = call => return Some((permit, output?)),
            () = pin!(reached(&*shared.clock, deadline).fuse()) => drop(permit),
        }
        let report =
            |is_delayed| shared.inbox.push(Event::input(Input::SnapshotDelayed { id, is_delayed })).ok();
        report(true)?;
        let output = call.await;
        report(false)?;
        let output = output?;
        Some((self.acquire().await, output))
    }
}
