//! The tasks that await the build of a snapshot, or the flush that takes its place.

use std::io;
use std::sync::Arc;

use anyerror::AnyError;
use futures::channel::oneshot;
use futures::{FutureExt, select_biased};

use crate::driver::shared::Shared;
use crate::driver::shared::event::Event;
use crate::engine::{Input, SnapshotId};
use crate::error::Fatal;
use crate::message::SnapshotMeta;
use crate::runtime::BoxFuture;
use crate::storage::AppliedState;
use crate::types::TypeConfig;

/// Awaits a snapshot build and reports the result to the engine. `applied` is the state at its start.
pub(crate) async fn build<C: TypeConfig>(
    id: SnapshotId,
    building: BoxFuture<'static, io::Result<SnapshotMeta<C>>>,
    applied: AppliedState<C>,
    cancel: oneshot::Receiver<()>,
    shared: Arc<Shared<C>>,
) -> Result<(), Fatal> {
    let mut cancel = cancel.fuse();
    let result = select_biased! {
        _ = cancel => return Ok(()),
        result = building.fuse() => result,
    };
    let meta = match result {
        Ok(meta) => meta,
        Err(error) => {
            tracing::error!(
                name: "raft.snapshot.not_built", node = %shared.id, last = %applied.last_applied, %error,
                "failed to build a snapshot; keeping the previous one"
            );
            let error = AnyError::new(&error);
            let _ = shared.inbox.push(Event::input(Input::SnapshotBuildFailed { id, error }));
            return Ok(());
        }
    };
    // The worker checks the rest against the log, which may have forgotten this membership by then.
    let is_unchanged =
        (applied.membership.log_id.index..=applied.last_applied.index).contains(&meta.last.index);
    if !meta.agrees_with(&applied.membership) || is_unchanged && meta.membership != applied.membership {
        return Err(never_applied(&meta));
    }
    tracing::info!(name: "raft.snapshot.built", node = %shared.id, last = %meta.last, "built a snapshot");
    let _ = shared.inbox.push(Event::input(Input::SnapshotBuilt { id, meta }));
    Ok(())
}

/// The same for a flush, which covers `applied`.
pub(crate) async fn flush<C: TypeConfig>(
    id: SnapshotId,
    flushing: BoxFuture<'static, io::Result<()>>,
    applied: AppliedState<C>,
    cancel: oneshot::Receiver<()>,
    shared: Arc<Shared<C>>,
) -> Result<(), Fatal> {
    let result = select_biased! {
        _ = cancel.fuse() => return Ok(()),
        result = flushing.fuse() => result,
    };
    let (node, last) = (shared.id, applied.last_applied);
    let input = match result {
        Ok(()) => {
            tracing::info!(name: "raft.state.flushed", %node, %last, "made the state durable");
            Input::SnapshotBuilt { id, meta: SnapshotMeta::of(&applied, None) }
        }
        Err(error) => {
            tracing::error!(
                name: "raft.state.not_flushed", %node, %last, %error,
                "failed to make the state durable; keeping the log"
            );
            check_flush_error(&error).map_err(Fatal::StateMachine)?;
            Input::SnapshotBuildFailed { id, error: AnyError::new(&error) }
        }
    };
    let _ = shared.inbox.push(Event::input(input));
    Ok(())
}

/// Fails unless the state machine has only declined to flush. Linux marks the pages of a failed fsync as
/// clean, so a retry would succeed without them, and the node would purge the entries that could restore
/// them.
pub(crate) fn check_flush_error(error: &io::Error) -> Result<(), AnyError> {
    if error.kind() == io::ErrorKind::WouldBlock {
        return Ok(());
    }
    Err(AnyError::new(error).add_context(|| {
        "calling make_durable; repair the disk and restart the node. The page cache may hold data that the disk lacks, \
         so reboot first if the state machine is your own and does not call `sync_and_evict`"
    }))
}

/// The error for a snapshot whose metadata describes no state that this node has had.
pub(crate) fn never_applied<C: TypeConfig>(meta: &SnapshotMeta<C>) -> Fatal {
    Fatal::StateMachine(AnyError::error(format!(
        "build_snapshot returned a snapshot of entry {} with the membership of {}, which no batch has had; read \
         the applied state and the data from one view",
        meta.last, meta.membership.log_id
    )))
}
