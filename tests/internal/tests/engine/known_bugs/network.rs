//! Message delivery modes: duplicates, responses from an earlier term, and writes that complete after a
//! truncation.

use std::time::Duration;

use openconsensus::Term;
use openconsensus::engine::Input;
use openconsensus::wire::Body;
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, What};

/// Delivers a cluster's in-flight messages according to a [`Mode`].
#[derive(Debug)]
pub(super) struct Network {
    pub(super) mode: Mode,
    /// The number of responses so far.
    pub(super) responses: usize,
    /// Responses to deliver in a later term.
    saved: Vec<Letter>,
    /// The highest term of any node at the last replay.
    term: Term,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Once,
    /// Each message is delivered twice.
    Twice,
    /// Each response is replayed once the term has advanced.
    Replay,
    /// The response with this zero-based number is delayed until its receiver is in a later term.
    DelayResponse(usize),
    /// This node's writes stall until a truncation is queued after them.
    StallDiskUntilTruncation(u64),
}

/// Runs `script` in every mode that withholds nothing. Its assertions must hold in all of them.
pub(super) fn in_all_delivery_modes(script: impl Fn(&mut Network)) {
    for mode in [Mode::Once, Mode::Twice, Mode::Replay] {
        script(&mut Network::new(mode));
    }
}

impl Network {
    pub(super) fn new(mode: Mode) -> Self {
        Self { mode, responses: 0, saved: Vec::new(), term: 0 }
    }

    /// Each message arrives once.
    pub(super) fn once() -> Self {
        Self::new(Mode::Once)
    }

    /// Delivers messages until none is in flight. No time passes.
    pub(super) fn settle(&mut self, cluster: &mut Cluster) {
        self.settle_but(cluster, |_| false);
    }

    /// Like [`settle`](Self::settle), but drops the messages that match `is_lost`.
    pub(super) fn settle_but(&mut self, cluster: &mut Cluster, is_lost: impl Fn(&Letter) -> bool) {
        self.settle_as(cluster, is_lost, |msg| msg);
    }

    /// Like [`settle_but`](Self::settle_but), but passes each delivered message through `change` first.
    pub(super) fn settle_as(
        &mut self,
        cluster: &mut Cluster,
        is_lost: impl Fn(&Letter) -> bool,
        change: impl Fn(Letter) -> Letter,
    ) {
        for _ in 0..10_000 {
            let letters = cluster.intercept(|_| true);
            if letters.is_empty() && !self.replay_responses(cluster) {
                return;
            }
            for msg in letters {
                if is_lost(&msg) {
                    cluster.lose(msg);
                } else {
                    self.deliver(cluster, change(msg));
                }
            }
        }
        panic!("the cluster does not settle:\n{}", cluster.describe());
    }

    pub(super) fn deliver(&mut self, cluster: &mut Cluster, msg: Letter) {
        let response = is_response(&msg).then_some(self.responses);
        self.responses += usize::from(response.is_some());
        match self.mode {
            Mode::Twice => cluster.deliver(msg.clone()),
            Mode::Replay if response.is_some() => self.saved.push(msg.clone()),
            Mode::DelayResponse(number) if response == Some(number) => return self.saved.push(msg),
            _ => {}
        }
        cluster.deliver(msg);
        match self.mode {
            Mode::DelayResponse(_) => {
                let is_stale =
                    |msg: &Letter| cluster.node(msg.to).is_alive() && msg.term() < Some(cluster.term(msg.to));
                if self.saved.iter().all(is_stale) {
                    self.deliver_saved(cluster);
                }
            }
            Mode::StallDiskUntilTruncation(id)
                if cluster.node(id).writes.iter().any(|write| write.truncate.is_some()) =>
            {
                while cluster.has_writes(id) {
                    cluster.complete_write(id);
                }
            }
            _ => {}
        }
    }

    pub(super) fn deliver_saved(&mut self, cluster: &mut Cluster) {
        self.saved.drain(..).for_each(|msg| cluster.deliver(msg));
    }

    /// Replays the saved responses if the term has advanced. Returns whether any were delivered.
    fn replay_responses(&mut self, cluster: &mut Cluster) -> bool {
        let terms: Vec<Term> = cluster.alive().map(|id| cluster.term(id)).collect();
        let term = terms.into_iter().max().unwrap_or_default();
        if self.mode != Mode::Replay || term <= self.term {
            return false;
        }
        self.term = term;
        let any = !self.saved.is_empty();
        self.deliver_saved(cluster);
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
