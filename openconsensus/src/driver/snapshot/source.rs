//! Obtains the snapshot that a transfer sends.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{FutureExt, StreamExt, select_biased, stream};

use crate::driver::shared::event::{Event, OpenFor};
use crate::driver::shared::throttle::{Permit, Priority, is_small};
use crate::driver::shared::{Shared, call_engine};
use crate::engine::{Input, Reply, RequestId, SnapshotId};
use crate::message::SnapshotMeta;
use crate::runtime::snapshot_stream;
use crate::storage::Snapshot;
use crate::storage::witness::without_state;
use crate::sync::clock::reached;
use crate::types::TypeConfig;

/// How much of a snapshot without a size a host reads, to find out whether it is small.
const READ_AHEAD_BYTES: u64 = 4 << 20;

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
    /// Acquires a permit to send to `host`, and opens the snapshot. Returns `None` if a build fails or the
    /// node stops.
    pub(super) async fn open(
        self,
        id: SnapshotId,
        host: C::NodeId,
        priority: Priority,
        shared: &Shared<C>,
    ) -> Option<(Permit<C>, io::Result<Snapshot<C>>)> {
        let config = shared.config().clone();
        let (tuning, mut turn) = (config.tuning, Turn { id, host, priority, shared });
        let permit = turn.acquire().await;
        if let Self::Meta(meta) = self {
            return Some((permit, Ok(without_state(meta))));
        }
        // Before a build, this tells a state machine that hangs from one that builds for long.
        let (mut permit, mut opened) =
            turn.wait(permit, config.election_timeout_ms, open_current(shared)).await?;
        if let Self::Build = self {
            drop(opened);
            // One permit covers the build and the transfer, so a host sends each snapshot before it builds
            // more.
            (permit, ()) = turn.wait(permit, tuning.snapshot_install_timeout_ms, build(shared)).await?;
            (permit, opened) =
                turn.wait(permit, tuning.snapshot_progress_timeout_ms, open_current(shared)).await?;
        }
        if let Some(measured) = turn.measure(permit, opened).await {
            return Some(measured);
        }
        turn.priority.is_small = false;
        turn.wait(turn.acquire().await, config.election_timeout_ms, open_current(shared)).await
    }
}

/// Gives `snapshot` its size, if its stream ends within [`READ_AHEAD_BYTES`] and an election timeout.
async fn read_ahead<C: TypeConfig>(snapshot: Snapshot<C>, shared: &Shared<C>) -> Snapshot<C> {
    let (Snapshot { mut meta, data }, mut chunks, mut bytes) = (snapshot, Vec::new(), 0);
    let deadline = shared.clock.now() + Duration::from_millis(shared.config().election_timeout_ms);
    let (mut data, mut timeout) = (data.fuse(), pin!(reached(&*shared.clock, deadline).fuse()));
    while bytes <= READ_AHEAD_BYTES && chunks.last().is_none_or(Result::is_ok) {
        let chunk = select_biased! {
            chunk = data.next() => chunk,
            () = timeout => break,
        };
        let Some(chunk) = chunk else {
            meta.size_bytes = Some(bytes);
            break;
        };
        bytes += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        chunks.push(chunk);
    }
    Snapshot { meta, data: snapshot_stream(stream::iter(chunks).chain(data)) }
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

    /// Finds out whether the snapshot is small, for this permit and the receiver's. Returns `None` if the
    /// limits do not allow the permit for that size.
    async fn measure(
        &self,
        mut permit: Permit<C>,
        opened: io::Result<Snapshot<C>>,
    ) -> Option<(Permit<C>, io::Result<Snapshot<C>>)> {
        let is_hosted = self.priority.is_needed.is_some();
        let opened = match opened {
            Ok(snapshot) if is_hosted && snapshot.meta.size_bytes.is_none() => {
                Ok(read_ahead(snapshot, self.shared).await)
            }
            opened => opened,
        };
        let is_large = is_hosted && opened.as_ref().is_ok_and(|snapshot| !is_small(snapshot.meta.size_bytes));
        (!is_large || permit.count_as_large()).then_some((permit, opened))
    }

    /// Awaits a `call` of the state machine. After `timeout_ms` that may be hung, so other groups get the
    /// permit until it responds, and the engine learns that the transfer makes no progress.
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
