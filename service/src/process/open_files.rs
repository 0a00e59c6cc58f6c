//! The limit on open files.

/// File descriptors reserved for the log, state, snapshots and peers. A node stops if its log cannot open the
/// next segment.
#[cfg(unix)]
const RESERVED_FILES: u64 = 256;

/// Raises the process's limit on open files, and lowers `wanted` until client connections leave enough for
/// the stores.
pub fn client_connections_max(wanted: u64) -> u64 {
    let Some(files) = left_for_clients().filter(|files| *files < wanted) else { return wanted };
    tracing::warn!(
        "the open-file limit is low, so clients can have {files} connections and not {wanted}: raise `ulimit -n`"
    );
    files
}

/// Raises the soft limit to the hard one, and returns how many descriptors client connections may use. `None`
/// for no limit.
#[cfg(unix)]
fn left_for_clients() -> Option<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, ..limit };
    // Some systems report a hard limit that they do not grant.
    let current = if setrlimit(Resource::Nofile, raised).is_ok() { limit.maximum } else { limit.current };
    // Even under a very low limit, the node must accept a few clients.
    current.map(|files| files.saturating_sub(RESERVED_FILES).max(16))
}

/// This platform reports no limit.
#[cfg(not(unix))]
fn left_for_clients() -> Option<u64> {
    None
}
