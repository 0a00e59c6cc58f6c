//! `Owner`: the cluster name and node id that a store or network was created with, and the checks that they
//! agree at start.

use std::fmt;

use crate::error::StartError;
use crate::types::{Membership, StoreId, TypeConfig};

/// The cluster name and node id that a store or network was created with. A node or host compares them when
/// it starts.
///
/// A node fails with [`StartError::WrongId`] if it has peers and its network has another id. Other
/// differences log the warning `raft.owner_mismatch`.
#[derive(Clone, Debug, Eq)]
pub struct Owner {
    cluster: String,
    node: String,
    codec: Option<&'static str>,
}

impl Owner {
    /// Node or host `node` of the cluster named `cluster`. Ids are compared as they are displayed.
    pub fn new(cluster: impl Into<String>, node: impl fmt::Display) -> Self {
        Self { cluster: cluster.into(), node: node.to_string(), codec: None }
    }

    /// Adds the [name](crate::EntryCodec::NAME) of the codec that peers must share: that of a state machine's
    /// snapshots, or of a network's messages. A node or host whose two differ logs the warning
    /// `raft.codec_mismatch`. Equality ignores it.
    #[must_use]
    pub fn with_codec(self, name: &'static str) -> Self {
        Self { codec: Some(name), ..self }
    }

    /// The name from [`with_codec`](Self::with_codec).
    pub fn codec(&self) -> Option<&'static str> {
        self.codec
    }
}

impl PartialEq for Owner {
    fn eq(&self, other: &Self) -> bool {
        (&self.cluster, &self.node) == (&other.cluster, &other.node)
    }
}

/// Rejects a network that presents itself under another id: peers would reject its messages, or attribute
/// them to another node. A node without peers does not use its network.
pub(crate) fn check_network<C: TypeConfig>(
    id: C::NodeId,
    network: Option<&Owner>,
    membership: &Membership<C>,
) -> Result<(), StartError> {
    let has_peers = membership.nodes().keys().any(|member| *member != id);
    match network {
        Some(Owner { node, .. })
            if has_peers && [id, C::host(id)].iter().all(|own| *node != own.to_string()) =>
        {
            Err(StartError::WrongId(format!("node {id} was given the network of node {node}")))
        }
        _ => Ok(()),
    }
}

/// Rejects a log whose `store` id the membership records for another node.
pub(crate) fn check_store<C: TypeConfig>(
    id: C::NodeId,
    store: StoreId,
    membership: &Membership<C>,
) -> Result<(), StartError> {
    if store.is_none() || membership.names(id, store) {
        return Ok(());
    }
    match membership.nodes().keys().find(|member| membership.store(**member) == Some(store)) {
        Some(owner) => Err(StartError::WrongId(format!(
            "node {id} was given the stores of node {owner}, or a snapshot contained the log of that node"
        ))),
        None => Ok(()),
    }
}

/// Rejects stores that have nodes, but none of this host.
pub(crate) fn check_host<C: TypeConfig>(
    host: C::NodeId,
    mut stored: impl Iterator<Item = C::NodeId>,
) -> Result<(), StartError> {
    match stored.next().map(C::host) {
        Some(owner) if owner != host && stored.all(|id| C::host(id) != host) => {
            Err(StartError::WrongId(format!("host {host} was given the stores of host {owner}")))
        }
        _ => Ok(()),
    }
}

/// Warns of named `parts` that differ from `id` or from each other. A cluster can work that way if all its
/// nodes are set up alike.
pub(crate) fn warn_of_mismatches(id: impl fmt::Display, parts: &[(&str, Option<Owner>)]) {
    let id = id.to_string();
    let owners = || parts.iter().filter_map(|(part, owner)| Some((part, owner.as_ref()?)));
    let Some((_, first)) = owners().next() else { return };
    if owners().any(|(_, owner)| owner.node != id || owner.cluster != first.cluster) {
        let owners: Vec<_> = owners()
            .map(|(part, Owner { cluster, node, .. })| format!("{part}: node {node} of cluster {cluster:?}"))
            .collect();
        tracing::warn!(
            name: "raft.owner_mismatch", node = %id, owners = %owners.join("; "),
            "the node, its stores and its network have different ids or cluster names; a store rejects snapshots from a store with \
             another cluster name"
        );
    }
    // Networks with different codecs reject each other. So if the stores of two peers differ, one of them
    // differs from its own network.
    let codecs = || owners().filter_map(|(part, owner)| Some((part, owner.codec?)));
    if codecs().zip(codecs().skip(1)).any(|((_, one), (_, next))| one != next) {
        let codecs: Vec<_> = codecs().map(|(part, codec)| format!("{part}: {codec}")).collect();
        tracing::warn!(
            name: "raft.codec_mismatch", node = %id, codecs = %codecs.join("; "),
            "the stores and the network have different codecs; unless the stores of all nodes have the same one, a node stops at the first \
             snapshot that it receives"
        );
    }
}
