//! The faults of a node that the service detects, in addition to the library's.

use std::io;

use crate::Profile;
use crate::metrics::clock::{SKEW_MS_MAX, describe_offset};
use crate::proto::Fault;

/// A comparison without a majority marks every replica, so the remedy depends on its result.
pub(super) fn diverged(profile: &Profile) -> Fault {
    Fault {
        name: "diverged".into(),
        cause: "its state differed from that of other replicas at the last comparison".into(),
        remedy: format!(
            "keep its directory, and run `{0} compare`: if a majority agrees, replace the nodes that differ; otherwise no \
             replica is known to be correct, so back up each one after `{0} clear-divergence`",
            profile.name
        ),
    }
}

pub(super) fn history_conflict() -> Fault {
    Fault {
        name: "history_conflict".into(),
        cause: "it has stopped, because it has committed entries that the leader lacks".into(),
        remedy:
            "keep its data, which may be the only copy of acknowledged writes; its log has the next steps"
                .into(),
    }
}

pub(super) fn files_unreadable(error: &io::Error) -> Fault {
    Fault {
        name: "files_unreadable".into(),
        cause: format!("it cannot read its files: {error}"),
        remedy: "take a backup before you restart any node, then check its volume and the permissions".into(),
    }
}

/// `None` unless log time lags the wall clock. Log time that is ahead cannot be corrected.
pub(super) fn clock_ahead(skew_ms: i64) -> Option<Fault> {
    (0 < skew_ms && SKEW_MS_MAX < skew_ms.unsigned_abs()).then(|| Fault {
        name: "clock_ahead".into(),
        cause: format!("its clock is {} log time; durations are right, but timestamps differ", describe_offset(skew_ms)),
        remedy: "correct its clock. If all clocks are right, `advance-time` ends the lag, and leases that much sooner".into(),
    })
}

/// The node serves no clients, because it sees another cluster.
pub(super) fn other_cluster(reason: String) -> Fault {
    Fault {
        name: Fault::OTHER_CLUSTER.into(),
        cause: reason,
        remedy: "back up both clusters and keep their directories, then stop the one that must not serve"
            .into(),
    }
}
