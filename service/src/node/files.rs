//! The files of the process: how many it may open, and who may read them.

/// So many are kept for log, state, snapshots and peers. A log that cannot open its next file ends its node.
#[cfg(unix)]
const FILES_KEPT: u64 = 256;

/// Lets the process open as many files as it may, and says how many of them connections of clients can have. `None`: any
/// number.
#[cfg(unix)]
pub(super) fn left_for_clients() -> Option<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, ..limit };
    // Some systems name a maximum that they do not grant.
    let current = if setrlimit(Resource::Nofile, raised).is_ok() { limit.maximum } else { limit.current };
    // At least a few: who has set such a limit finds out soon.
    current.map(|files| files.saturating_sub(FILES_KEPT).max(16))
}

/// Nothing is known of a limit.
#[cfg(not(unix))]
pub(super) fn left_for_clients() -> Option<u64> {
    None
}
