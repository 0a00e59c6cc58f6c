//! Reads the state concurrently with `apply`.

use std::io;
use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock};

use openconsensus::{AppliedState, LogId, TypeConfig};

use crate::tables::Tables;

/// Reads the state of a [`FjallStateMachine`](crate::FjallStateMachine) concurrently with `apply`. Cheap to
/// clone.
///
/// A view is linearizable if it is taken after [`Raft::read`](openconsensus::Raft::read) has returned on the
/// same node.
#[derive(Clone, Debug)]
pub struct StateReader<C: TypeConfig> {
    /// `None` unless the state machine is open.
    latest: Arc<RwLock<Option<StateView<C>>>>,
}

impl<C: TypeConfig> StateReader<C> {
    pub(crate) fn closed() -> Self {
        Self { latest: Arc::default() }
    }

    /// Returns a consistent view with every batch that has been applied. It never waits for `apply` or the
    /// disk.
    ///
    /// Drop it soon: it holds write buffers and obsolete files, and keeps the directory locked.
    ///
    /// # Errors
    ///
    /// The state machine is closed, or has found corruption.
    pub fn view(&self) -> io::Result<StateView<C>> {
        let view = self.latest.read().unwrap_or_else(PoisonError::into_inner).clone();
        let view = view.ok_or_else(|| io::Error::other("the state machine is closed"))?;
        view.layers.health.check()?;
        Ok(view)
    }

    pub(crate) fn set_view(&self, view: Option<StateView<C>>) {
        let old = std::mem::replace(&mut *self.latest.write().unwrap_or_else(PoisonError::into_inner), view);
        // Outside the lock: this may free a buffer or remove a database.
        drop(old);
    }
}

/// The state at one moment. It dereferences to [`Tables`].
#[derive(Clone, Debug)]
#[doc(alias = "read transaction")]
pub struct StateView<C: TypeConfig>(Arc<(Tables, AppliedState<C>)>);

impl<C: TypeConfig> StateView<C> {
    pub(crate) fn new(tables: Tables, applied: AppliedState<C>) -> Self {
        Self(Arc::new((tables, applied)))
    }

    /// The last entry whose effect is in this state, and the membership at it.
    pub fn applied_state(&self) -> &AppliedState<C> {
        &self.0.1
    }

    /// The last entry whose effect is in this state.
    pub fn last_applied(&self) -> LogId {
        self.applied_state().last_applied
    }
}

impl<C: TypeConfig> Deref for StateView<C> {
    type Target = Tables;

    fn deref(&self) -> &Tables {
        &self.0.0
    }
}
