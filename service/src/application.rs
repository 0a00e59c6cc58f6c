//! `Application`: the state, commands and queries from which the crate builds a service.

use std::any::TypeId;
use std::sync::{PoisonError, RwLock};

use openconsensus::{LogTime, TypeConfig};
use openconsensus_store_state::StoredConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::BoxError;
use crate::store::{Queryable, Store};

/// A replicated service. Its store defines the state and the commands, and this trait adds the queries.
pub trait Application: Sized + 'static {
    /// The name of the program: lowercase letters, digits and hyphens. See
    /// [`Profile::new`](crate::Profile::new).
    const NAME: &'static str;

    /// The version in `status`, `--version` and the metrics.
    const VERSION: &'static str = "unversioned";

    /// The store, such as `InMemory<Self>`.
    type Store: Queryable<Types: StoredConfig>;

    /// A read-only request. Use an enum for several kinds.
    type Query: Serialize + DeserializeOwned + Send + Sync + 'static;

    /// The result of a query.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Evaluates a query, on a blocking thread. With a state in memory, a slow one makes the node continue on
    /// a clone of the state.
    ///
    /// # Errors
    ///
    /// The client gets the text of an error or panic, and the node keeps running.
    fn query(state: &<Self::Store as Queryable>::View, query: Self::Query) -> Result<Self::Output, BoxError>;

    /// Takes the place of [`query`](Self::query), and also gets the [current log
    /// time](openconsensus::Raft::read_time), `now`. Compare the times of [`Stamp`](crate::Stamp)s with that:
    /// the wall clock may differ from them by any amount.
    ///
    /// # Errors
    ///
    /// Those of `query`, which the default calls.
    fn query_at(
        state: &<Self::Store as Queryable>::View,
        query: Self::Query,
        now: LogTime,
    ) -> Result<Self::Output, BoxError> {
        let _ = now;
        if !ignores_time::<Self>() {
            WITHOUT_QUERY_AT.write().unwrap_or_else(PoisonError::into_inner).push(TypeId::of::<Self>());
        }
        Self::query(state, query)
    }

    /// Checks a client's command on the leader, before it is written. It must not block. The default accepts
    /// all.
    ///
    /// # Errors
    ///
    /// The client's write is rejected with the error's text.
    fn validate(command: &CommandOf<Self>) -> Result<(), BoxError> {
        let _ = command;
        Ok(())
    }

    /// Whether `command` can only shrink the state. A leader whose disk is nearly full rejects all other
    /// commands of clients.
    fn only_deletes(command: &CommandOf<Self>) -> bool {
        let _ = command;
        false
    }
}

/// The applications whose queries have reached the default of `query_at`.
static WITHOUT_QUERY_AT: RwLock<Vec<TypeId>> = RwLock::new(Vec::new());

/// Whether a query has shown that `A` has no use for log time.
pub(crate) fn ignores_time<A: Application>() -> bool {
    WITHOUT_QUERY_AT.read().unwrap_or_else(PoisonError::into_inner).contains(&TypeId::of::<A>())
}

pub(crate) type TypesOf<A> = <<A as Application>::Store as Store>::Types;

/// The command type of an [`Application`].
pub type CommandOf<A> = <<<A as Application>::Store as Store>::Types as TypeConfig>::Command;

/// The response type of an [`Application`].
pub type ResponseOf<A> = <<<A as Application>::Store as Store>::Types as TypeConfig>::Response;
