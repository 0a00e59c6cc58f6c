//! Keeps a command that founds a cluster alone from being that of a member of a larger one. The models
//! compile this file too.
//!
//! If such a member lost its disk and started before the others, nothing would show it that the cluster
//! exists.

use std::collections::BTreeMap;

/// How an empty node with this command would found a cluster without asking any other node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FoundsAlone {
    Peers,
    Init,
}

impl FoundsAlone {
    /// Judges the command of the node at `address`. One of `peers` and `init` is empty.
    pub(crate) fn of(
        address: &str,
        peers: &[String],
        init: &BTreeMap<u64, String>,
        forbids_bootstrap: bool,
    ) -> Option<Self> {
        if forbids_bootstrap {
            None
        } else if peers == [address] {
            Some(Self::Peers)
        } else {
            init.values().eq([address]).then_some(Self::Init)
        }
    }

    /// Why node `id` adds no member.
    pub(crate) fn growth_refusal(self, id: u64) -> String {
        format!("the cluster cannot grow yet: {}", self.explain(id))
    }

    /// Fails if node `id` is one of several `members`.
    pub(crate) fn check_member(self, id: u64, members: usize) -> Result<(), String> {
        if members <= 1 {
            return Ok(());
        }
        Err(format!("the cluster has {members} members, so this node does not run: {}", self.explain(id)))
    }

    fn explain(self, id: u64) -> String {
        let (flag, remedy) = match self {
            Self::Peers => ("--peers", "all nodes in --peers"),
            Self::Init => ("--init", "--join in place of --init"),
        };
        format!(
            "the {flag} of node {id} names no other node, so it would found a second cluster after losing its disk. \
             Restart it on its data directory with {remedy}, or with --require-cluster-id"
        )
    }
}
