//! Message delivery modes: once, twice, or with every response replayed in the next term.

use std::time::Duration;

use openconsensus::engine::Input;
use openconsensus::{Body, Term};
use openconsensus_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, What};

/// Delivers a cluster's in-flight messages according to a [`Mode`].
#[derive(Debug)]
pub(super) struct Network {
    mode: Mode,
    /// Responses to replay after the next term change.
    saved: Vec<Letter>,
    /// The highest term of any node at the last replay.
    term: Term,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Once,
    /// Each message is delivered twice.
    Twice,
    /// Each response is replayed once the term has advanced.
    Replay,
}

/// Runs `script` in every delivery mode. Its assertions must hold in all of them.
pub(super) fn in_all_delivery_modes(script: impl Fn(&mut Network)) {
    for mode in [Mode::Once, Mode::Twice, Mode::Replay] {
        script(&mut Network { mode, saved: Vec::new(), term: 0 });
    }
}

impl Network {
    /// Each message arrives once.
    pub(super) fn once() -> Self {
        Self { mode: Mode::Once, saved: Vec::new(), term: 0 }
    }

    /// Delivers messages until none is in flight. No time passes.
    pub(super) fn settle(&mut self, cluster: &mut Cluster) {
        self.settle_but(cluster, |_| false);
    }

    /// Like [`settle`](Self::settle), but drops the messages that match `is_lost`.
    pub(super) fn settle_but(&mut self, cluster: &mut Cluster, is_lost: impl Fn(&Letter) -> bool) {
        for _ in 0..10_000 {
            let letters = cluster.intercept(|_| true);
            if letters.is_empty() && !self.replay_responses(cluster) {
                return;
            }
            for msg in letters {
                if is_lost(&msg) {
                    cluster.lose(msg);
                } else {
                    self.deliver(cluster, msg);
                }
            }
        }
        panic!("the cluster does not settle:\n{}", cluster.describe());
    }

    fn deliver(&mut self, cluster: &mut Cluster, msg: Letter) {
        if self.mode == Mode::Replay && is_response(&msg) {
            self.saved.push(msg.clone());
        }
        if self.mode == Mode::Twice {
            cluster.deliver(msg.clone());
        }
        cluster.deliver(msg);
    }

    /// Replays the saved responses if the term has advanced. Returns whether any were delivered.
    fn replay_responses(&mut self, cluster: &mut Cluster) -> bool {
        let terms: Vec<Term> = cluster.alive().map(|id| cluster.term(id)).collect();
        let term = terms.into_iter().max().unwrap_or_default();
        if term <= self.term {
            return false;
        }
        self.term = term;
        let late = std::mem::take(&mut self.saved);
        let any = !late.is_empty();
        late.into_iter().for_each(|msg| cluster.deliver(msg));
        any
    }

    /// Advances time by `ms`, firing timers and delivering messages.
    pub(super) fn run(&mut self, cluster: &mut Cluster, ms: u64) {
        self.run_but(cluster, ms, |_| false);
    }

    /// Like [`run`](Self::run), but drops the messages that match `is_lost`.
    pub(super) fn run_but(&mut self, cluster: &mut Cluster, ms: u64, is_lost: impl Fn(&Letter) -> bool) {
        let end = cluster.now + Duration::from_millis(ms);
        self.settle_but(cluster, &is_lost);
        loop {
            let deadlines =
                cluster.alive().filter_map(|id| Some((cluster.node(id).engine().next_deadline()?, id)));
            let next = deadlines.min();
            let Some((deadline, id)) = next.filter(|(deadline, _)| *deadline <= end) else {
                cluster.now = end;
                return;
            };
            cluster.now = cluster.now.max(deadline);
            cluster.step(id, Input::Timeout);
            self.settle_but(cluster, &is_lost);
        }
    }

    /// Elects `id`. First skips an election timeout without heartbeats, as if the current leader were paused.
    pub(super) fn elect(&mut self, cluster: &mut Cluster, id: u64) {
        cluster.skip(ELECTION_TIMEOUT_MS);
        cluster.step(id, Input::ForceCampaign);
        self.settle(cluster);
        assert!(cluster.is_leader(id), "node {id} was not elected:\n{}", cluster.describe());
    }
}

fn is_response(msg: &Letter) -> bool {
    match &msg.what {
        What::Message(message) => matches!(
            message.body,
            Body::VoteResponse { .. }
                | Body::AppendResponse { .. }
                | Body::HeartbeatResponse { .. }
                | Body::ReadResponse { .. }
        ),
        What::Snapshot { .. } => false,
        What::SnapshotAnswer { .. } => true,
    }
}
