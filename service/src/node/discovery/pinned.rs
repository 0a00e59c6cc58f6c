//! The decisions of a node that has a required cluster id. The models compile this file too.

use super::guards::is_member;
use super::proto::Report;
use super::rules::{self, Bootstrap, Probe, Probes, Step, responses};

/// Fails if the node's directory is that of a member of another cluster. The reason follows the directory's
/// path.
pub(crate) fn check_directory(member_of: Option<&str>, required: &str) -> Result<(), String> {
    let Some(found) = member_of.filter(|found| *found != required) else { return Ok(()) };
    Err(format!(
        "has the data of cluster {found}, but --require-cluster-id is {required}, so the node does not start, and its \
         data is unchanged. To join cluster {required}, move the directory aside, and start with an empty one. If \
         --require-cluster-id is mistyped, or from before a restore or recovery, correct it on every node instead"
    ))
}

/// As [`rules::decide`], which here sees no member of another cluster.
pub(super) fn decide(own: &Report, required: &str, bootstrap: Option<&Bootstrap>, probes: &Probes) -> Step {
    let members = || responses(probes).filter(|(at, node)| *at != own.address && is_member(node));
    let mut eligible = probes.clone();
    for (at, node) in members().filter(|(_, node)| node.cluster_id != required) {
        let cluster = &node.cluster_id;
        if !is_member(own) && members().all(|(_, node)| node.cluster_id != required) {
            return Step::Blocked(format!(
                "cannot join: --require-cluster-id is {required}, but no member of that cluster responds, and {at} is in \
                 cluster {cluster}. Correct --peers, or after a restore or recovery the required id"
            ));
        }
        eligible.insert(at.to_owned(), Probe::Rejected(format!("it is in cluster {cluster}")));
    }
    rules::decide(own, bootstrap, &eligible)
}
