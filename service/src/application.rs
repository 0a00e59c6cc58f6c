//! `Application`: the state, commands and queries from which the crate builds a service.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::Queryable;
use crate::{BoxError, NodeHandle, Profile, Program, Service, Services};

/// A replicated service. Its store defines the state and the commands, and this trait adds the queries.
pub trait Application: Sized + 'static {
    /// The name of the program: lowercase letters, digits and hyphens. See [`Profile::new`].
    const NAME: &'static str;

    /// The version in `status`, `--version` and the metrics.
    const VERSION: &'static str = "unversioned";

    /// The store, such as `InMemory<Self>`.
    type Store: Queryable;

    /// A read-only request. Use an enum for several kinds.
    type Query: Serialize + DeserializeOwned + Send + Sync + 'static;

    /// The result of a query.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Evaluates a query. It may block.
    ///
    /// # Errors
    ///
    /// The client gets the error's text, and the node keeps running.
    fn query(state: &<Self::Store as Queryable>::View, query: Self::Query) -> Result<Self::Output, BoxError>;
}

impl<A: Application> Program for A {
    const PROFILE: Profile = Profile::new(A::NAME, A::VERSION);

    type Client = crate::Admin;
}

impl<A: Application> Service for A {
    type Store = A::Store;

    fn services(_: &NodeHandle<Self>) -> Services {
        Services::default()
    }
}
