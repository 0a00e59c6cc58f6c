//! Heartbeats between hosts, which replace those of [quiesced](crate::engine::Engine::is_resting) groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::types::{GroupId, TypeConfig};

#[cfg(doc)]
use crate::engine::Input;

/// The failure detector between hosts, on which quiesced nodes rely. A Multi-Raft driver keeps one per host:
///
/// * When a node quiesces, call [`rests`](Self::rests) for each peer in
///   [`Engine::relies_on`](crate::engine::Engine::relies_on). Before each step of that node, step with
///   [`Input::LeaderHostHeartbeat`] and the time from [`heard`](Self::heard). When it wakes, call
///   [`wakes`](Self::wakes).
/// * At each heartbeat interval, call [`tick`](Self::tick). Send the returned hosts a heartbeat with a random
///   id of this run, and wake the returned nodes.
/// * When a host heartbeat arrives, call [`receive`](Self::receive) and wake the returned nodes.
///
/// A host then sends one message per interval to each other host, however many groups they share.
#[derive(Clone, Debug)]
pub struct HostHeartbeats<C: TypeConfig> {
    /// A host is considered down after this long without a heartbeat.
    timeout: Duration,
    ticked_at: Instant,
    /// The monitored hosts, by id.
    hosts: BTreeMap<C::NodeId, Watched<C>>,
}

/// A host on which quiesced nodes rely.
#[derive(Clone, Debug)]
struct Watched<C: TypeConfig> {
    node: C::Node,
    heard_at: Instant,
    /// The process id in its heartbeats. `None` before the first one.
    process: Option<u64>,
    /// The groups whose nodes rely on it.
    groups: BTreeSet<GroupId>,
}

/// The work that results from a [`tick`](HostHeartbeats::tick).
#[derive(Clone, Debug)]
pub struct Tick<C: TypeConfig> {
    /// The hosts to send a heartbeat to, with their addresses.
    pub beats: Vec<(C::NodeId, C::Node)>,
    /// Nodes to wake.
    pub silent: Vec<Silent<C>>,
}

/// A host on which a quiesced node relies is unreachable or has restarted. Step the node with
/// [`Input::HostSilent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias = "HostUnreachable")]
pub struct Silent<C: TypeConfig> {
    /// The group of the node.
    pub group: GroupId,
    /// The host.
    pub host: C::NodeId,
    /// When the host's last heartbeat arrived.
    pub heard_at: Instant,
}

impl<C: TypeConfig> HostHeartbeats<C> {
    /// A detector that considers a host dead after `timeout` without a heartbeat. Use the minimum election
    /// timeout.
    pub fn new(timeout: Duration, now: Instant) -> Self {
        Self { timeout, ticked_at: now, hosts: BTreeMap::new() }
    }

    /// The node of `group` has quiesced and relies on `host`, whose address is `node`.
    #[doc(alias = "quiesced")]
    pub fn rests(&mut self, now: Instant, group: GroupId, host: C::NodeId, node: &C::Node) {
        let begin = || Watched { node: node.clone(), heard_at: now, process: None, groups: BTreeSet::new() };
        let watched = self.hosts.entry(host).or_insert_with(begin);
        watched.node.clone_from(node);
        watched.groups.insert(group);
    }

    /// The node of `group` has woken.
    pub fn wakes(&mut self, group: GroupId) {
        self.hosts.retain(|_, watched| {
            watched.groups.remove(&group);
            !watched.groups.is_empty()
        });
    }

    /// The time of the last contact with `host`, if it is monitored.
    pub fn heard(&self, host: C::NodeId) -> Option<Instant> {
        Some(self.hosts.get(&host)?.heard_at)
    }

    /// Records a heartbeat of `host`. If `process` shows that it has restarted, returns the nodes to wake.
    pub fn receive(&mut self, now: Instant, host: C::NodeId, process: u64) -> Vec<Silent<C>> {
        let Some(watched) = self.hosts.get_mut(&host) else { return Vec::new() };
        if *watched.process.get_or_insert(process) != process {
            return self.remove_hosts(|id, _| *id == host);
        }
        watched.heard_at = now;
        Vec::new()
    }

    /// Detects unresponsive hosts, and lists the heartbeats to send. Call it at least three times per
    /// timeout.
    pub fn tick(&mut self, now: Instant) -> Tick<C> {
        // If this host itself was paused, its peers may have elected other leaders meanwhile. The heartbeats
        // that queued up in its sockets would hide that.
        let timeout = self.timeout;
        let has_expired = |since: Instant| timeout <= now.saturating_duration_since(since);
        let was_paused = has_expired(self.ticked_at);
        self.ticked_at = now;
        let silent = self.remove_hosts(|_, watched| was_paused || has_expired(watched.heard_at));
        let beats = self.hosts.iter().map(|(id, watched)| (*id, watched.node.clone())).collect();
        Tick { beats, silent }
    }

    /// Stops monitoring the hosts that match, and returns the nodes that relied on them.
    fn remove_hosts(&mut self, is_silent: impl Fn(&C::NodeId, &Watched<C>) -> bool) -> Vec<Silent<C>> {
        let silent = self.hosts.extract_if(.., |id, watched| is_silent(id, watched));
        let nodes = silent.flat_map(|(host, Watched { heard_at, groups, .. })| {
            groups.into_iter().map(move |group| Silent { group, host, heard_at })
        });
        nodes.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;
    use crate::testing::{U64, start};

    const TIMEOUT: Duration = Duration::from_millis(100);

    fn at(ms: u64) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(start);
        *START + Duration::from_millis(ms)
    }

    /// Nodes of groups 7 and 8 rely on host 2, that of group 8 also on host 3.
    fn beats() -> HostHeartbeats<U64> {
        let mut beats = HostHeartbeats::new(TIMEOUT, at(0));
        for (group, host) in [(7, 2), (8, 2), (8, 3)] {
            beats.rests(at(0), group, host, &());
        }
        beats
    }

    fn groups(silent: &[Silent<U64>]) -> Vec<GroupId> {
        silent.iter().map(|silent| silent.group).collect()
    }

    #[test]
    fn silent_host_wakes_its_dependents_once() {
        let mut beats = beats();
        assert!(beats.receive(at(50), 3, 1).is_empty());
        assert!(beats.tick(at(99)).silent.is_empty());
        let tick = beats.tick(at(100));
        assert_eq!(tick.silent, [7, 8].map(|group| Silent { group, host: 2, heard_at: at(0) }));
        assert_eq!(tick.beats, [(3, ())]);
        assert!(beats.tick(at(149)).silent.is_empty());
        assert_eq!(groups(&beats.tick(at(150)).silent), [8]);
    }

    #[test]
    fn longest_timeout_never_expires() {
        let mut beats = HostHeartbeats::<U64>::new(Duration::MAX, at(0));
        beats.rests(at(0), 7, 2, &());
        assert!(beats.tick(at(1 << 40)).silent.is_empty());
    }

    #[test]
    fn unmonitored_host_gets_no_heartbeat() {
        let mut beats = beats();
        beats.wakes(8);
        assert_eq!(beats.tick(at(10)).beats, [(2, ())]);
        assert_eq!((beats.heard(2), beats.heard(3)), (Some(at(0)), None));
        beats.wakes(7);
        assert!(beats.tick(at(20)).beats.is_empty());
    }

    #[test]
    fn restarted_host_wakes_its_dependents() {
        let mut beats = beats();
        assert!(beats.receive(at(10), 2, 5).is_empty());
        assert!(beats.receive(at(20), 2, 5).is_empty());
        assert_eq!(groups(&beats.receive(at(30), 2, 6)), [7, 8]);
    }

    /// While a process is paused for a second, its peers elect other leaders and their heartbeats queue up in
    /// its sockets. If it took those for fresh, its nodes would stay quiesced as stale leaders.
    #[test]
    fn paused_host_wakes_all_its_nodes() {
        let mut beats = beats();
        beats.tick(at(30));
        beats.receive(at(1000), 2, 5);
        beats.receive(at(1000), 3, 5);
        assert_eq!(groups(&beats.tick(at(1000)).silent), [7, 8, 8]);
    }
}
