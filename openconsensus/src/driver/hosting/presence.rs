//! Keeps a host's monitor up to date with the quiescence and membership of one replica.

use std::sync::Arc;
use std::time::Instant;

use crate::engine::{Engine, Input};
use crate::message::host::replica_hash;
use crate::sync::lock;
use crate::types::{GroupId, LogId, TypeConfig};

use super::host_context::{HostContext, HostState};
use super::monitor::{HeardAt, Link};

/// A replica's registration with its host. Drop it when the replica stops, so that the host stops vouching
/// for it.
///
/// The hooks run on every visit. They take a lock only if quiescence or the membership has changed.
pub(crate) struct Presence<C: TypeConfig> {
    id: C::NodeId,
    group: GroupId,
    host_state: Arc<HostState<C>>,
    /// The quiescence epoch and membership that `links` reflect.
    registered: Option<(u64, LogId)>,
    links: Box<[(C::NodeId, Link)]>,
    /// On a quiesced follower, the time of the latest heartbeat from its leader's host.
    leader: Option<Arc<HeardAt>>,
    /// The value of `leader` that was last passed to the engine.
    reported: u64,
}

impl<C: TypeConfig> Presence<C> {
    pub(crate) fn new(context: &HostContext<C>) -> Self {
        let (id, group, host_state) = (context.id, context.group, context.host_state.clone());
        Self { id, group, host_state, registered: None, links: Box::new([]), leader: None, reported: 0 }
    }

    /// Call before the first step of a visit.
    pub(crate) fn before_visit(&mut self, now: Instant, engine: &mut Engine<C>) {
        if let Some(at) = self.leader.as_ref().and_then(|leader| leader.changed(&mut self.reported)) {
            engine.step(now, Input::LeaderHostHeartbeat { at: at.min(now) });
        }
    }

    /// Call after taking the effects of a visit.
    pub(crate) fn after_visit(&mut self, now: Instant, engine: &Engine<C>) {
        let current = Some((engine.quiescence_epoch(), engine.membership_at().log_id));
        if self.registered != current {
            self.registered = current;
            self.register(now, engine);
        }
    }

    #[cold]
    fn register(&mut self, now: Instant, engine: &Engine<C>) {
        let leads = engine.leading_term().is_some();
        let hash = |peer| replica_hash(self.group, engine.term(), if leads { peer } else { self.id });
        let mut links: Vec<_> =
            engine.quiesced_peers().into_iter().map(|peer| (peer, Link::Quiesced(hash(peer)))).collect();
        links.extend(engine.absent_peers().into_iter().map(|peer| (peer, Link::Absent)));
        for &member in engine.membership().nodes().keys() {
            if links.iter().all(|(peer, _)| *peer != member) {
                links.push((member, Link::Member));
            }
        }
        links.retain(|(peer, _)| C::host(*peer) != C::host(self.id));

        // Adding a quiesced link counts as evidence that the peer is alive, so a leader does not re-add
        // unchanged ones.
        let is_unchanged = |entry: &(C::NodeId, Link), other: &[(C::NodeId, Link)]| {
            leads && matches!(entry.1, Link::Quiesced(_)) && other.contains(entry)
        };
        let mut monitor = lock(&self.host_state.monitor);
        for &(peer, link) in self.links.iter().filter(|entry| !is_unchanged(entry, &links)) {
            monitor.unlink(self.group, C::host(peer), link);
        }
        (self.leader, self.reported) = (None, 0);
        for &(peer, link) in links.iter().filter(|entry| !is_unchanged(entry, &self.links)) {
            let heard_at = monitor.link(now, self.group, C::host(peer), engine.address(peer), link);
            if !leads && heard_at.is_some() {
                self.leader = heard_at;
            }
        }
        self.links = links.into();
    }
}

impl<C: TypeConfig> Drop for Presence<C> {
    fn drop(&mut self) {
        let mut monitor = lock(&self.host_state.monitor);
        for &(peer, link) in &self.links {
            monitor.unlink(self.group, C::host(peer), link);
        }
    }
}
