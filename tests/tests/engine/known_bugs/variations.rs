//! Reruns a script under conditions that expose stale state: duplicated messages, responses delayed into a later term,
//! and writes delayed past the next truncation.

use std::ops::{Deref, DerefMut};

use openconsensus::engine::Input;
use openconsensus::{AppendResult, Body};
use openconsensus_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, What};

/// The fault injected in addition to the script's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variation {
    /// No additional fault.
    Baseline,
    /// Every message arrives twice.
    DuplicateMessages,
    /// Every response is delivered, then replayed once its receiver is in a later term.
    ReplayResponses,
    /// The response with this zero-based number is delayed until its receiver is in a later term.
    DelayResponse(usize),
    /// This node's writes stall until a truncation is queued after them.
    StallDiskUntilTruncation(u64),
}

/// A cluster that runs a script under one variation.
///
/// Outside the baseline, a response that the script relies on may not arrive. Those runs check only safety and eventual
/// convergence.
#[derive(Debug)]
pub(super) struct Simulation {
    cluster: Cluster,
    variation: Variation,
    late: Vec<Letter>,
    responses: usize,
}

/// Runs `script` under every variation, each on a new cluster, and checks that the cluster converges.
pub(super) fn in_all_variations(begin: impl Fn() -> Cluster, script: impl Fn(&mut Simulation)) {
    let play = |variation| {
        let mut sim = Simulation { cluster: begin(), variation, late: Vec::new(), responses: 0 };
        if let Variation::StallDiskUntilTruncation(id) = variation {
            sim.cluster.slow_disk(id);
        }
        script(&mut sim);
        sim.finish();
        sim.responses
    };
    let responses = play(Variation::Baseline);
    play(Variation::DuplicateMessages);
    play(Variation::ReplayResponses);
    for number in 0..responses {
        play(Variation::DelayResponse(number));
    }
    let nodes: Vec<u64> = begin().nodes.keys().copied().collect();
    for id in nodes {
        play(Variation::StallDiskUntilTruncation(id));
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
        self.variation == Variation::Baseline
    }

    /// Runs `check` in the baseline run only.
    pub(super) fn check_baseline(&self, check: impl FnOnce(&Cluster)) {
        if self.is_baseline() {
            check(&self.cluster);
        }
    }

    /// Skips an election timeout without heartbeats, makes node `id` campaign, and delivers all but the `is_lost`
    /// messages.
    pub(super) fn campaign_but(&mut self, id: u64, is_lost: impl Fn(&Letter) -> bool) {
        self.cluster.skip(ELECTION_TIMEOUT_MS);
        self.cluster.step(id, Input::ForceCampaign);
        self.settle_but(is_lost);
    }

    /// Like [`campaign_but`](Self::campaign_but), but drops nothing.
    pub(super) fn campaign(&mut self, id: u64) {
        self.campaign_but(id, |_| false);
    }

    /// Delivers messages, subject to the variation, until none is in flight.
    pub(super) fn settle(&mut self) {
        self.settle_but(|_| false);
    }

    /// Like [`settle`](Self::settle), but drops the messages that match `is_lost`.
    pub(super) fn settle_but(&mut self, is_lost: impl Fn(&Letter) -> bool) {
        self.settle_as(is_lost, |msg| msg);
    }

    /// Like [`settle_but`](Self::settle_but), but passes each delivered message through `change` first.
    pub(super) fn settle_as(&mut self, is_lost: impl Fn(&Letter) -> bool, change: impl Fn(Letter) -> Letter) {
        for _ in 0..10_000 {
            let letters = self.cluster.intercept(|_| true);
            if letters.is_empty() {
                return;
            }
            for msg in letters {
                if is_lost(&msg) {
                    self.cluster.lose(msg);
                } else {
                    self.deliver_varied(change(msg));
                }
            }
        }
        panic!("the cluster does not settle:\n{}", self.cluster.describe());
    }

    /// Delivers one message, subject to the variation.
    pub(super) fn deliver_varied(&mut self, msg: Letter) {
        match self.variation {
            Variation::Baseline => {
                self.responses += usize::from(is_response(&msg));
                self.cluster.deliver(msg);
            }
            Variation::DuplicateMessages => {
                if matches!(msg.what, What::Message(_)) {
                    self.cluster.deliver(msg.clone());
                }
                self.cluster.deliver(msg);
            }
            Variation::ReplayResponses => {
                if is_response(&msg) {
                    self.late.push(msg.clone());
                }
                self.cluster.deliver(msg);
                self.deliver_late();
            }
            Variation::DelayResponse(late) => {
                let is_late = is_response(&msg) && self.responses == late;
                self.responses += usize::from(is_response(&msg));
                if is_late {
                    self.late.push(msg);
                } else {
                    self.cluster.deliver(msg);
                }
                self.deliver_late();
            }
            Variation::StallDiskUntilTruncation(id) => {
                self.cluster.deliver(msg);
                let truncates =
                    |cluster: &Cluster| cluster.node(id).writes.iter().any(|write| write.truncate.is_some());
                if truncates(&self.cluster) {
                    while self.cluster.has_writes(id) {
                        self.cluster.complete_write(id);
                    }
                }
            }
        }
    }

    /// Delivers the delayed responses whose receivers have moved to a later term.
    fn deliver_late(&mut self) {
        let (now, later): (Vec<Letter>, Vec<Letter>) =
            std::mem::take(&mut self.late).into_iter().partition(|msg| {
                let is_alive = self.cluster.node(msg.to).is_alive();
                is_alive && msg.term() < Some(self.cluster.term(msg.to))
            });
        self.late = later;
        now.into_iter().for_each(|msg| self.cluster.deliver(msg));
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
        for late in std::mem::take(&mut self.late) {
            self.cluster.deliver(late);
        }
        for _ in 0..60 {
            self.cluster.run(ELECTION_TIMEOUT_MS);
            if has_converged(&self.cluster) {
                return;
            }
        }
        panic!("{:?} does not converge:\n{}", self.variation, self.cluster.describe());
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

fn is_response(msg: &Letter) -> bool {
    match msg.body() {
        Some(Body::AppendResponse { result }) => match result {
            AppendResult::Matched { .. } | AppendResult::Conflict { .. } | AppendResult::StaleTerm => true,
        },
        _ => msg.is_vote_response() || msg.is_heartbeat_response(),
    }
}
