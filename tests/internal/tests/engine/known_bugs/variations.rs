//! Reruns a script in every delivery mode, also in those that withhold a message or a write on which it
//! relies.

use std::ops::{Deref, DerefMut};

use openconsensus::engine::Input;
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter};

use super::network::{Mode, Network};

/// A cluster that runs a script in one mode. Outside the baseline, the run checks only safety and eventual
/// convergence.
#[derive(Debug)]
pub(super) struct Simulation {
    cluster: Cluster,
    network: Network,
}

/// Runs `script` in every mode, each on a new cluster, and checks that the cluster converges.
pub(super) fn in_all_variations(begin: impl Fn() -> Cluster, script: impl Fn(&mut Simulation)) {
    let play = |mode| {
        let mut sim = Simulation { cluster: begin(), network: Network::new(mode) };
        if let Mode::StallDiskUntilTruncation(id) = mode {
            sim.cluster.slow_disk(id);
        }
        script(&mut sim);
        sim.finish();
        sim.network.responses
    };
    let responses = play(Mode::Once);
    let delays = (0..responses).map(Mode::DelayResponse);
    let stalls = begin().nodes.into_keys().map(Mode::StallDiskUntilTruncation);
    for mode in [Mode::Twice, Mode::Replay].into_iter().chain(delays).chain(stalls) {
        play(mode);
    }
}

impl Deref for Simulation {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Simulation {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Simulation {
    /// Whether this run injects no additional fault.
    pub(super) fn is_baseline(&self) -> bool {
        self.network.mode == Mode::Once
    }

    /// Runs `check` in the baseline run only.
    pub(super) fn check_baseline(&self, check: impl FnOnce(&Cluster)) {
        if self.is_baseline() {
            check(&self.cluster);
        }
    }

    /// Skips an election timeout without heartbeats, makes node `id` campaign, and delivers all but the
    /// `is_lost` messages.
    pub(super) fn campaign_but(&mut self, id: u64, is_lost: impl Fn(&Letter) -> bool) {
        self.cluster.skip(ELECTION_TIMEOUT_MS);
        self.cluster.step(id, Input::ForceCampaign);
        self.settle_but(is_lost);
    }

    /// Like [`campaign_but`](Self::campaign_but), but drops nothing.
    pub(super) fn campaign(&mut self, id: u64) {
        self.campaign_but(id, |_| false);
    }

    /// Delivers messages, subject to the mode, until none is in flight.
    pub(super) fn settle(&mut self) {
        self.settle_but(|_| false);
    }

    /// Like [`settle`](Self::settle), but drops the messages that match `is_lost`.
    pub(super) fn settle_but(&mut self, is_lost: impl Fn(&Letter) -> bool) {
        self.settle_as(is_lost, |msg| msg);
    }

    /// Like [`settle_but`](Self::settle_but), but passes each delivered message through `change` first.
    pub(super) fn settle_as(&mut self, is_lost: impl Fn(&Letter) -> bool, change: impl Fn(Letter) -> Letter) {
        self.network.settle_as(&mut self.cluster, is_lost, change);
    }

    /// Delivers one message, subject to the mode.
    pub(super) fn deliver_varied(&mut self, msg: Letter) {
        self.network.deliver(&mut self.cluster, msg);
    }

    /// Ends all faults, delivers the delayed responses, and checks that the cluster converges.
    fn finish(&mut self) {
        self.cluster.heal();
        let ids: Vec<u64> = self.cluster.nodes.keys().copied().collect();
        for id in ids {
            if !self.cluster.node(id).is_alive() {
                self.cluster.restart(id);
            }
            self.cluster.speed_up(id);
        }
        self.network.deliver_saved(&mut self.cluster);
        for _ in 0..60 {
            self.cluster.run(ELECTION_TIMEOUT_MS);
            if has_converged(&self.cluster) {
                return;
            }
        }
        panic!("{:?} does not converge:\n{}", self.network.mode, self.cluster.describe());
    }
}

/// Whether there is a leader and every member has applied its whole log.
fn has_converged(cluster: &Cluster) -> bool {
    let Some(leader) = cluster.leader() else { return false };
    let last = cluster.metrics(leader).last;
    cluster.membership(leader).nodes().keys().all(|id| {
        let metrics = cluster.metrics(*id);
        metrics.last == last && metrics.applied == last && metrics.leader == Some(leader)
    })
}
