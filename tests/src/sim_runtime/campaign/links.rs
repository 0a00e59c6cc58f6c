//! Links that lose messages by their content: faulty ones, and those of nodes that stand for an earlier release.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use openconsensus::{Body, GroupId, Message, Term};

use super::features::Features;
use super::state::RankedKv;
use crate::network::MemNetworkNode;
use crate::signal;
use crate::sim_runtime::hosts::lock;

/// The directed links that lose entries and snapshots but carry heartbeats, as with a wrong MTU. Clones share the data.
#[derive(Clone, Default)]
pub(in crate::sim_runtime) struct LinkFilter(Arc<Mutex<BTreeSet<(u64, u64)>>>);

impl LinkFilter {
    pub(in crate::sim_runtime) fn lose_entries(&self, from: u64, to: u64) {
        lock(&self.0).insert((from, to));
    }

    pub(in crate::sim_runtime) fn clear(&self) {
        lock(&self.0).clear();
    }
}

/// A machine's endpoint, subject to a [`LinkFilter`].
pub(super) struct Filtered {
    pub(super) host: u64,
    pub(super) inner: MemNetworkNode<RankedKv>,
    pub(super) filter: LinkFilter,
    pub(super) features: Arc<Features>,
    /// The latest term in which this machine has led each group.
    pub(super) led: Mutex<BTreeMap<GroupId, Term>>,
}

impl Filtered {
    pub(super) fn loses_entries(&self, peer: u64) -> bool {
        lock(&self.filter.0).contains(&(self.host, peer))
    }

    /// Keeps what the link to `peer` carries.
    pub(super) fn retain(&self, peer: u64, messages: &mut Vec<Message<RankedKv>>) {
        if [self.host, peer].iter().any(|id| self.features.old_nodes.contains(id)) {
            self.downgrade(messages);
        }
        if self.loses_entries(peer) {
            messages
                .retain(|sent| !matches!(&sent.body, Body::Append { entries, .. } if !entries.is_empty()));
        }
    }

    /// Removes what release 0.1.3 lacks: a leader's invitations, its requests for the commit index of its predecessor, a witness's report
    /// of its log, reports of a full disk, and speeds.
    fn downgrade(&self, messages: &mut Vec<Message<RankedKv>>) {
        let mut led = lock(&self.led);
        messages.retain_mut(|message| {
            let group = message.recipient.group;
            match &mut message.body {
                Body::Append { .. } | Body::Heartbeat { .. } => drop(led.insert(group, message.term)),
                Body::TransferRequest { .. } | Body::ReadRequest { .. } => {
                    return led.get(&group) != Some(&message.term);
                }
                body if signal::is_about_speed(body) => return false,
                body => signal::downgrade_report(body),
            }
            true
        });
    }
}
