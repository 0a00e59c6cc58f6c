//! A node reports its own data loss, and the book's listing brings it back under its id.

#[path = "../../../listings/healing.rs"]
mod listing;

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use openconsensus::wire::{Body, Recipient};
use openconsensus::{
    HealthFault, LogId, MembershipAt, MembershipChange, Message, Raft, RaftLogStorage, Standing, StartError,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::sim_runtime::{
    KvApplication, Sim, SimApplication, SimCluster, SimOptions, for_seeds,
};
use openconsensus_tests::{LinkFaults, StateKind, put};

type Cluster = SimCluster<KvApplication>;

const REPEAT: &str = "cargo test -p openconsensus-internal-tests --test driver healing";
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Loss {
    LastEntry = 100,
    AllEntries = 200,
    Disk = 300,
}

const LOSSES: [Loss; 3] = [Loss::LastEntry, Loss::AllEntries, Loss::Disk];

/// Node 1 leads, and all have one key. The disk `id + loss` holds what that loss leaves of node `id`.
async fn cluster(sim: &Sim, voters: u64) -> Cluster {
    let cluster = Cluster::new(sim, SimOptions::default(), KvApplication::new(StateKind::Persistent));
    let copy = |loss| (1..=voters).for_each(|id| cluster.app().replace_disk(id + loss as u64, Some(id)));
    for id in 1..=voters {
        cluster.start(id).await;
    }
    copy(Loss::AllEntries);
    cluster
        .raft(1)
        .initialize((1..=voters).map(|id| (id, cluster.app().address(id))).collect())
        .await
        .unwrap();
    pass(&cluster, 100).await;
    copy(Loss::LastEntry);
    cluster.raft(1).write(put("k", "v")).await.unwrap();
    pass(&cluster, 100).await;
    cluster
}

async fn pass(cluster: &Cluster, ms: u64) {
    cluster.world().let_pass(Duration::from_millis(ms)).await;
}

async fn within<T>(cluster: &Cluster, ms: u64, call: impl Future<Output = T>) -> Option<T> {
    match select(pin!(call), pin!(pass(cluster, ms))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

fn reports_loss(cluster: &Cluster, id: u64) -> bool {
    cluster.raft(id).metrics().health().own().fault == Some(HealthFault::DataLost)
}

async fn until_reported(cluster: &Cluster, id: u64) {
    cluster.until(TIMEOUT, "the node to report its loss", || reports_loss(cluster, id).then_some(())).await;
}

async fn lose(cluster: &Cluster, id: u64, loss: Loss) {
    cluster.kill(id);
    cluster.app().replace_disk(id, Some(id + loss as u64));
    cluster.start(id).await;
    until_reported(cluster, id).await;
}

/// The application of one node.
struct Healer<'a> {
    cluster: &'a Cluster,
    id: u64,
    requests: RefCell<Vec<(MembershipChange<Kv>, LogId)>>,
    is_wiped: Cell<bool>,
}

impl<'a> Healer<'a> {
    fn new(cluster: &'a Cluster, id: u64) -> Self {
        Self { cluster, id, requests: RefCell::default(), is_wiped: Cell::new(false) }
    }

    fn raft(&self, id: u64) -> Option<Raft<Kv>> {
        self.cluster.running().contains(&id).then(|| self.cluster.raft(id))
    }

    fn others(&self) -> impl Iterator<Item = Raft<Kv>> {
        self.cluster.hosts().into_iter().filter(|id| *id != self.id).filter_map(|id| self.raft(id))
    }

    /// Takes a step. If that takes over `limit_ms`, the node crashes.
    async fn step(&self, limit_ms: u64) {
        let Self { cluster, id, .. } = *self;
        let raft = self.raft(id);
        let step = listing::heal(self, id, cluster.app().address(id), raft.as_ref());
        if within(cluster, limit_ms, step).await.is_none() {
            cluster.kill(id);
            cluster.start(id).await;
        }
        if self.is_wiped.get() && self.raft(id).is_none() {
            cluster.start(id).await;
        }
        pass(cluster, 50).await;
    }

    async fn finish(&self) {
        let Self { cluster, id, .. } = *self;
        let end = cluster.world().elapsed() + TIMEOUT;
        while self.raft(id).is_none()
            || reports_loss(cluster, id)
            || cluster.metrics(id).standing != Standing::Voter
        {
            assert!(cluster.world().elapsed() < end, "node {id} is not healed: {cluster:?}");
            self.step(20_000).await;
        }
    }

    fn has_acted(&self) -> bool {
        self.is_wiped.get() || !self.requests.borrow().is_empty()
    }
}

impl listing::Application<Kv> for Healer<'_> {
    async fn membership(&self) -> io::Result<MembershipAt<Kv>> {
        for raft in self.others() {
            if let Some(Some(at)) = within(self.cluster, 1000, listing::committed_membership(&raft)).await {
                return Ok(at);
            }
        }
        Err(io::Error::other("no node confirms a membership"))
    }

    async fn change(&self, change: MembershipChange<Kv>, expected: LogId) -> io::Result<()> {
        self.requests.borrow_mut().push((change.clone(), expected));
        for raft in self.others() {
            let call = raft.change_membership(change.clone(), Some(expected));
            if let Some(Ok(_)) = within(self.cluster, 1000, call).await {
                return Ok(());
            }
        }
        Err(io::Error::other("no node accepts the change"))
    }

    /// Leaves the start to `step`, because the simulator's start must not be cancelled.
    async fn restart_empty(&self) -> io::Result<()> {
        if self.raft(self.id).is_some() {
            self.cluster.kill(self.id);
        }
        self.cluster.app().replace_disk(self.id, None);
        self.is_wiped.set(true);
        Ok(())
    }
}

async fn assert_healed(cluster: &Cluster) {
    cluster.converge().await;
    for id in cluster.hosts() {
        let fault = cluster.raft(id).metrics().health().own().fault;
        assert_eq!(
            (cluster.metrics(id).standing, fault, cluster.state(id).len()),
            (Standing::Voter, None, 1)
        );
    }
}

#[test]
fn node_reports_its_loss_across_restarts_until_it_is_healed() {
    for loss in LOSSES {
        let sim = Sim::new(1);
        sim.run(async {
            let cluster = cluster(&sim, 3).await;
            lose(&cluster, 3, loss).await;
            cluster.network().isolate(3);
            pass(&cluster, 1000).await;
            assert!(reports_loss(&cluster, 3) && !reports_loss(&cluster, 1) && !reports_loss(&cluster, 2));
            cluster.kill(3);
            cluster.start(3).await;
            assert_eq!(reports_loss(&cluster, 3), loss == Loss::LastEntry, "{loss:?}");
            cluster.network().heal();
            until_reported(&cluster, 3).await;
            Healer::new(&cluster, 3).finish().await;
            assert_healed(&cluster).await;
        });
    }
}

#[test]
fn copy_from_before_a_healing_is_reported_and_healed() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        for _ in 0..2 {
            lose(&cluster, 3, Loss::LastEntry).await;
            Healer::new(&cluster, 3).finish().await;
        }
        assert_healed(&cluster).await;
    });
}

#[test]
fn delayed_messages_for_the_former_store_raise_no_alarm() {
    for loss in LOSSES {
        let sim = Sim::new(1);
        sim.run(async {
            let cluster = cluster(&sim, 3).await;
            let before = cluster.metrics(3);
            let body = Body::Heartbeat { round: 1, commit: before.last, matched: before.last, epoch: 0 };
            let mut delayed = Message::new(before.term, body);
            delayed.recipient =
                Recipient { cluster: before.membership.membership.cluster(), store: before.store, group: 0 };
            lose(&cluster, 3, loss).await;
            Healer::new(&cluster, 3).finish().await;
            // The second one finds the node without a leader.
            for _ in 0..2 {
                let rejected = cluster.metrics(3).counters.messages_refused;
                cluster.raft(3).receive(1, vec![delayed.clone()]).await.unwrap();
                cluster.network().isolate(3);
                pass(&cluster, 1000).await;
                assert!(rejected < cluster.metrics(3).counters.messages_refused);
                assert!(!reports_loss(&cluster, 3), "{loss:?}");
            }
        });
    }
}

#[test]
fn node_whose_state_is_ahead_of_its_log_is_healed() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        cluster.kill(3);
        let mut log = cluster.app().log(3);
        let last = log.load().await.unwrap().last;
        log.truncate(last.index).await.unwrap();
        let Err(StartError::Damaged(text)) = cluster.try_start(3).await else { panic!("no corruption") };
        assert!(text.contains("remove it and add it again"), "{text}");
        Healer::new(&cluster, 3).finish().await;
        assert!(cluster.read(3).await.unwrap().get("k").is_some());
    });
}

#[test]
fn healing_waits_for_a_quorum() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        lose(&cluster, 3, Loss::LastEntry).await;
        // Node 1 still takes itself for the leader at first.
        cluster.kill(2);
        let healer = Healer::new(&cluster, 3);
        for _ in 0..5 {
            healer.step(20_000).await;
        }
        assert!(!healer.has_acted() && reports_loss(&cluster, 3));
        cluster.start(2).await;
        healer.finish().await;
        assert_healed(&cluster).await;
    });
}

#[test]
fn majority_that_has_lost_data_keeps_its_stores() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        join_all([2, 3].map(|id| lose(&cluster, id, Loss::LastEntry))).await;
        let healers = [1, 2, 3].map(|id| Healer::new(&cluster, id));
        for _ in 0..5 {
            join_all(healers.iter().map(|healer| healer.step(20_000))).await;
        }
        assert!(!healers.iter().any(Healer::has_acted));
    });
}

#[test]
fn node_that_an_operator_has_removed_stays_out() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = cluster(&sim, 3).await;
        cluster.raft(1).change_membership(MembershipChange::Remove([3].into()), None).await.unwrap();
        pass(&cluster, 1000).await;
        let healer = Healer::new(&cluster, 3);
        healer.step(20_000).await;
        assert!(!healer.has_acted() && !reports_loss(&cluster, 3));
    });
}

#[test]
fn two_nodes_heal_at_once_despite_crashes_and_late_requests() {
    for_seeds(REPEAT, 2, |sim| {
        sim.run(async {
            let cluster = cluster(sim, 5).await;
            let draw = |end: u64| sim.world().random() % end;
            join_all([4, 5].map(|id| lose(&cluster, id, LOSSES[draw(3) as usize]))).await;
            cluster.network().set_faults(LinkFaults::rough());
            let healers = [1, 2, 3, 4, 5].map(|id| Healer::new(&cluster, id));
            for _ in 0..20 {
                join_all(healers.iter().map(|healer| healer.step(1 + draw(60)))).await;
                if let Some(leader) = cluster.some_leader().filter(|_| draw(10) == 0) {
                    cluster.kill(leader);
                    cluster.start(leader).await;
                }
            }
            cluster.repair().await;
            // A new leader may still discard a promotion.
            pass(&cluster, 2000).await;
            join_all(healers.iter().map(Healer::finish)).await;
            assert!(!healers[..3].iter().any(Healer::has_acted));
            pass(&cluster, 200).await;
            let healed = cluster.metrics(1).membership.clone();
            for (change, expected) in healers.iter().flat_map(|healer| healer.requests.take()) {
                let result = cluster.raft(1).change_membership(change, Some(expected)).await;
                assert_eq!(cluster.metrics(1).membership, healed, "{result:?}");
            }
            assert_healed(&cluster).await;
        });
    });
}
