//! Obtains the snapshot that a transfer sends.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{FutureExt, select_biased};

use crate::clock::reached;
use crate::driver::state::event::Event;
use crate::driver::state::shared::{Shared, call_engine};
use crate::driver::state::throttle::{Permit, Priority};
use crate::engine::{Input, Reply, RequestId, SnapshotId};
use crate::message::SnapshotMeta;
use crate::storage::Snapshot;
use crate::types::TypeConfig;
use crate::witness::without_state;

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
        match self {
            Self::Current => open_current(id, host, priority, shared).await,
            Self::Build => {
                // This tells a state machine that hangs from one that builds for long. The permit keeps the groups
                // of a host from building all at once.
                let (permit, _) = open_current(id, host, priority, shared).await?;
                let tuning = shared.config().tuning;
                permit.hold_for(build(id, shared), &*shared.clock, &tuning, || ()).await?;
                open_current(id, host, priority, shared).await
            }
            Self::Meta(meta) => {
                let tuning = shared.config().tuning;
                Some((shared.throttle.sending.acquire(host, priority, tuning).await, Ok(without_state(meta))))
            }
        }
    }
}

/// Requests a snapshot. The wait counts as progress of the transfer for as long as an install may take.
async fn build<C: TypeConfig>(id: SnapshotId, shared: &Shared<C>) -> Option<()> {
    let mut reply = pin!(call_engine(shared, Input::BuildSnapshot { request: RequestId(0) }).fuse());
    let timeout = Duration::from_millis(shared.config().tuning.snapshot_install_timeout_ms);
    let reply = select_biased! {
        reply = reply => reply,
        () = pin!(reached(&*shared.clock, shared.clock.now() + timeout).fuse()) => {
            while_delayed(id, reply, shared).await?
        }
    };
    matches!(reply?, Reply::SnapshotBuilt(_)).then_some(())
}

async fn open_current<C: TypeConfig>(
    id: SnapshotId,
    host: C::NodeId,
    priority: Priority,
    shared: &Shared<C>,
) -> Option<(Permit<C>, io::Result<Snapshot<C>>)> {
    let config = shared.config().clone();
    let permit = shared.throttle.sending.acquire(host, priority, config.tuning).await;
    let (reader, opened) = oneshot::channel();
    shared.inbox.push(Event::OpenSnapshot(reader)).ok()?;
    let mut opened = opened.fuse();
    let deadline = shared.clock.now() + Duration::from_millis(config.election_timeout_ms);
    select_biased! {
        opened = opened => return Some((permit, opened.ok()?)),
        () = pin!(reached(&*shared.clock, deadline).fuse()) => {}
    }
    // The state machine is busy or hung, so release the permit to other groups until it responds.
    drop(permit);
    let opened = while_delayed(id, opened, shared).await?.ok()?;
    Some((shared.throttle.sending.acquire(host, priority, config.tuning).await, opened))
}

/// Awaits `future`, while the engine knows that the transfer makes no progress.
async fn while_delayed<C: TypeConfig, T>(
    id: SnapshotId,
    future: impl Future<Output = T>,
    shared: &Shared<C>,
) -> Option<T> {
    let report = |is_delayed| shared.inbox.push(Event::input(Input::SnapshotDelayed { id, is_delayed })).ok();
    report(true)?;
    let output = future.await;
    report(false).map(|_| output)
}
