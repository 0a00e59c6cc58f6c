//! Warns of a state machine wrapper that hides the sessions or the durability of its store.
//!
//! Such a wrapper compiles, because both methods have defaults. It also works until the first session write, so the node still starts.

use std::fmt::Display;

/// For a state machine without `sessions`.
#[cold]
pub(crate) fn warn_of_sessions(node: &dyn Display, evidence: &str) {
    tracing::warn!(
        name: "raft.sessions.hidden", %node,
        "{evidence}, but the state machine's `sessions` returns `None`, so a session write will stop this node; \
         a wrapper must forward every method that has a default, as `Observed` does"
    );
}

/// For a state machine without `make_durable`, whose log is purged beyond its snapshot.
#[cold]
pub(crate) fn warn_of_durability(node: &dyn Display) {
    tracing::warn!(
        name: "raft.durability.hidden", %node,
        "no snapshot covers the purged log, but the state machine's `make_durable` returns `None`; unless the snapshot was lost, \
         a wrapper fails to forward that method, and the state will be stored twice"
    );
}
