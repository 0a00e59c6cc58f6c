//! The node of an [`Application`]: it serves the typed protocol, and records what it applies for
//! subscriptions.

mod data;
mod recorded;
pub(crate) mod saved;

use std::io;

use openconsensus::{Freshness, ReadError};

use self::data::DataService;
use crate::application::{TypesOf, ignores_time};
use crate::store::Queryable;
use crate::{Application, BoxError, LogTime, NodeHandle, Service, Services, proto};

pub use recorded::{Recorded, RecordedReader};

impl<A: Application> Service for A {
    type Store = Recorded<A::Store>;

    const DESCRIPTORS: &'static [&'static [u8]] = &[proto::data::DESCRIPTORS];

    fn services(node: &NodeHandle<Self>) -> Services {
        DataService::services(node)
    }
}

impl<A: Application> NodeHandle<A> {
    /// Calls `read` with the local state, on this thread, so keep it short. The state may be stale unless
    /// [`Raft::read`](openconsensus::Raft::read) was called first.
    ///
    /// # Errors
    ///
    /// The state is closed or unreadable.
    pub fn read<T>(&self, read: impl FnOnce(&<A::Store as Queryable>::View) -> T) -> io::Result<T> {
        A::Store::read(self.reader(), read).map(|(result, _)| result)
    }

    /// Evaluates a linearizable query on this node, on a blocking thread.
    ///
    /// # Errors
    ///
    /// No leader confirms the read, the state is unreadable, or the query fails or panics.
    pub async fn query(&self, query: A::Query) -> Result<A::Output, BoxError> {
        let now = self.await_state(Freshness::Latest).await?;
        let (reader, running) = (self.reader().clone(), self.begin_query().await);
        let evaluate = move || {
            let _running = running;
            A::Store::read_slowly(&reader, |state| A::query_at(state, query, now))
        };
        tokio::task::spawn_blocking(evaluate).await??.0
    }

    /// Waits until the state satisfies `freshness`, and returns the time for `query_at`. That can cost an
    /// entry, unless nothing uses it.
    async fn await_state(&self, freshness: Freshness) -> Result<LogTime, ReadError<TypesOf<A>>> {
        if ignores_time::<A>() {
            self.raft().read_with(freshness).await.map(|_| LogTime::ZERO)
        } else {
            self.raft().read_time(freshness).await
        }
    }
}
