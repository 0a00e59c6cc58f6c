//! Why a node cannot become a member.

use std::collections::BTreeSet;

use crate::types::{ClusterId, TypeConfig};

/// Why a node cannot join a new or running cluster. The membership is unchanged.
///
/// An empty node that has responded rejects other clusters for ten maximum election timeouts, 3 s by default.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum JoinError<C: TypeConfig> {
    /// Some nodes did not respond within twice the maximum election timeout. Start them, or correct their
    /// addresses.
    ///
    /// A [`Host`](crate::Host) may also have ignored the group invitation. Check
    /// [`Groups::invited`](crate::Groups::invited), and look for `raft.host.occupied` or
    /// `raft.host.not_opened` in its log.
    #[error(
        "nodes {nodes:?} are unreachable; a node must run before it can become a member, or be confirmed as one: start \
         it, check its address, and retry{}",
        because(reason.as_deref())
    )]
    #[doc(alias = "Unreachable")]
    Silent {
        /// The unreachable nodes.
        nodes: BTreeSet<C::NodeId>,
        /// The network's error for the first of them.
        reason: Option<String>,
    },
    /// The node is reachable but was rejected, or rejected this one: for example a wrong cluster name,
    /// address, certificate, schema or deployment id, or a codec that loses part of the `Node` or of the
    /// first memberships. Correct what `reason` names.
    #[error("node {id} cannot become a member before this is corrected: {reason}")]
    Refused {
        /// The node.
        id: C::NodeId,
        /// The mismatch.
        reason: String,
    },
    /// The node belongs to a cluster already, is joining one, or has the store of a current or former member.
    /// It would lose its data.
    ///
    /// Check the address. If that is right, the remedy depends on the node's stores:
    ///
    /// * **They are empty.** Wait, or restart the node.
    /// * **They have data.** Their cluster may need it, so go on only if that cluster is retired or has a
    ///   quorum without the node. Then move the stores aside, and start the node under a new id, or [remove
    ///   it and add it again](crate::guide::membership#reusing-a-node-id).
    #[error("node {id} belongs to cluster {cluster}{}", advice(*cluster, *ours))]
    NotEmpty {
        /// The node.
        id: C::NodeId,
        /// Its cluster.
        cluster: ClusterId,
        /// The cluster that it was to join, or [`ClusterId::NONE`] during bootstrap.
        ours: ClusterId,
    },
    /// The node is bootstrapping its own cluster. Check that all nodes run and have the same list, and retry.
    #[error(
        "node {id} is bootstrapping a cluster itself; check that all nodes run and have the same list, and retry"
    )]
    #[doc(alias = "Bootstrapping")]
    Founding {
        /// The node.
        id: C::NodeId,
    },
    /// The id belongs to a member that has lost its data, or to a former member and this node cannot
    /// [take it](crate::guide::membership#reusing-a-node-id).
    #[error(
        "the id {id} was used before in this cluster; start the node under an id that was never used. Outside \
         Multi-Raft, you can also remove the id from the cluster, and start the node with newly created stores; see \
         \"Reusing a node id\" in the book"
    )]
    IdUsed {
        /// The id.
        id: C::NodeId,
    },
}

fn because(reason: Option<&str>) -> String {
    reason.map_or_else(String::new, |reason| format!("; {reason}"))
}

/// The remedy for a node of `cluster` that was asked to join `ours`.
fn advice(cluster: ClusterId, ours: ClusterId) -> String {
    if ours.is_none() {
        return ", and cannot bootstrap another: if this node was a member there and has lost its data, replace it, under a new id, \
                or remove it and add it again; otherwise check the address"
            .to_owned();
    }
    if cluster == ours {
        return " (this cluster) and cannot join: it has the data of a current or former member. \
                If its address is right and the other nodes have a quorum without it, move its stores \
                aside and start it under an id that was never used, or remove it and add it again under its id"
            .to_owned();
    }
    format!(
        ", and this is cluster {ours}: check its address. A node that joins must be empty: only if cluster {cluster} has a quorum \
         without it or is retired, move its stores aside and start it under an id that was never used here, or that was removed"
    )
}
