//! Where a client's connections and timers run.
//!
//! They run on the runtime of its caller. But a current-thread runtime stops between its calls of `block_on`,
//! and would then stall the callers on all other runtimes. So a client that it shares moves them to a thread
//! of this crate.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Id, Runtime, RuntimeFlavor};

/// Started by the first client that needs it. `None` if the process could not start a thread.
static BACKGROUND: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).thread_name("raft-client").enable_all().build().ok()
});

/// The runtimes that have called a client.
#[derive(Debug, Default)]
pub(super) struct Runtimes {
    /// The first, and whether it may stop.
    first: Option<(Id, bool)>,
    background: Option<&'static Handle>,
}

impl Runtimes {
    /// Records the caller's runtime. Returns whether the client must now move its tasks.
    pub(super) fn enter(&mut self) -> bool {
        let (None, Ok(current)) = (self.background, Handle::try_current()) else { return false };
        let may_stop = current.runtime_flavor() == RuntimeFlavor::CurrentThread;
        let (first, first_may_stop) = *self.first.get_or_insert((current.id(), may_stop));
        if first != current.id() && (may_stop || first_may_stop) {
            self.background = BACKGROUND.as_ref().map(Runtime::handle);
        }
        self.background.is_some()
    }

    /// The runtime for new tasks, unless that is the caller's.
    pub(super) fn background(&self) -> Option<&'static Handle> {
        self.background
    }
}
