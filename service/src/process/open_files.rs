//! The limit on open files.

/// So many are kept for log, state, snapshots and peers. A log that cannot open its next file ends its node.
#[cfg(unix)]
const FILES_KEPT: u64 = 256;

/// Raises the process's limit on open files, and lowers `wanted` until client connections leave enough for the stores.
pub fn client_connections_max(wanted: u64) -> u64 {
    let Some(files) = left_for_clients().filter(|files| *files < wanted) else { return wanted };
    tracing::warn!(
        "this process may open so few files that clients can have {files} connections and not {wanted}: raise `ulimit -n`"
    );
    files
}

/// Lets the process open as many files as it may, and says how many of them connections of clients can have. `None`: any
/// number.
#[cfg(unix)]
fn left_for_clients() -> Option<u64> {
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
fn left_for_clients() -> Option<u64> {
    None
}
