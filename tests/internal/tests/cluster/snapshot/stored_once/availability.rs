//! A lagging peer catches up although builds fail, take long or block `apply`.

use openconsensus::{GroupId, Groups, Host, MembershipChange, SnapshotPolicy, ZoneLoss};

use super::*;

impl Nodes {
    fn leader(&self) -> u64 {
        self.raft(1).metrics().latest().leader.unwrap()
    }

    fn term(&self) -> u64 {
        self.raft(1).metrics().latest().term
    }

    /// Writes once a second, and expects only the last write to succeed.
    async fn offer_writes(&self, seconds: u64) {
        let mut last = None;
        for _ in 0..seconds {
            let leader = self.raft(self.leader()).clone();
            last = Some(tokio::spawn(async move { leader.write(100).await }));
            run_for_ms(1000).await;
        }
        last.unwrap().await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_cannot_build_hands_over_to_a_voter_that_can() {
    for is_corrupt in [false, true] {
        let mut nodes = Nodes::with_lagging_node(Config::default()).await;
        nodes.disk(1).fails_builds = !is_corrupt;
        nodes.disk(1).corrupts_builds = is_corrupt;
        nodes.restart(3).await;
        run_for_ms(8000).await;
        assert_eq!((nodes.leader(), nodes.has_caught_up(3)), (2, true), "{is_corrupt}");
    }
}

#[tokio::test(start_paused = true)]
async fn preferred_voter_waits_until_a_peer_has_its_snapshot() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    let preferred = nodes.start(4, MemLog::new(), State::default()).await;
    preferred.raft.pause_elections(true).unwrap();
    nodes.nodes.push(preferred);
    nodes.raft(1).add_learner(4, (), None).await.unwrap();
    run_for_ms(2 * EXPIRY_MS).await;
    nodes.raft(1).change_membership(MembershipChange::Promote([4].into()), None).await.unwrap();
    nodes.disk(1).build_ms = 15_000;
    nodes.restart(3).await;
    nodes.raft(4).pause_elections(false).unwrap();
    run_for_ms(14_000).await;
    assert_eq!(nodes.leader(), 1);
    run_for_ms(10_000).await;
    assert_eq!((nodes.leader(), nodes.has_caught_up(3)), (4, true));
}

#[tokio::test(start_paused = true)]
async fn leader_whose_build_is_overdue_stays_and_reports_it() {
    let mut config = Config::default();
    config.tuning.snapshot_install_timeout_ms = 10_000;
    let mut nodes = Nodes::with_lagging_node(config).await;
    let term = nodes.term();
    (1..=2).for_each(|id| nodes.disk(id).build_ms = 25_000);
    nodes.restart(3).await;
    run_for_ms(15_000).await;
    assert_eq!(nodes.fault(1), Some(HealthFault::SnapshotStalled));
    run_for_ms(12_000).await;
    assert_eq!((nodes.has_caught_up(3), nodes.term(), nodes.disk(2).builds), (true, term, 0));
}

#[tokio::test(start_paused = true)]
async fn leader_stays_after_failed_backups_and_after_one_failed_build() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    let term = nodes.term();
    nodes.disk(1).fails_builds = true;
    nodes.restart(3).await;
    run_for_ms(700).await;
    nodes.disk(1).fails_builds = false;
    run_for_ms(2 * EXPIRY_MS).await;
    assert_eq!((nodes.has_caught_up(3), nodes.disk(1).builds), (true, 2));

    nodes.disk(1).fails_builds = true;
    for _ in 0..3 {
        nodes.raft(1).open_snapshot(0).await.unwrap_err();
        run_for_ms(1000).await;
    }
    assert_eq!(nodes.term(), term);
}

#[tokio::test(start_paused = true)]
async fn peer_is_stranded_until_any_voter_can_build() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    let term = nodes.term();
    (1..=2).for_each(|id| nodes.disk(id).fails_builds = true);
    nodes.restart(3).await;
    run_for_ms(30_000).await;
    let health = nodes.raft(nodes.leader()).metrics().health();
    assert_eq!([1, 2].map(|id| health.loss(|lost| lost == id)), [Some(ZoneLoss::AwaitsMember); 2]);
    assert_eq!(nodes.term(), term + 1);
    nodes.disk(1).fails_builds = false;
    run_for_ms(45_000).await;
    assert!(nodes.has_caught_up(3));
}

#[tokio::test(start_paused = true)]
async fn leader_stays_while_its_build_for_a_peer_blocks_apply() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    let term = nodes.term();
    for mut disk in [1, 2].map(|id| nodes.disk(id)) {
        (disk.blocks, disk.build_ms) = (true, 20_000);
    }
    nodes.restart(3).await;
    nodes.offer_writes(25).await;
    assert_eq!((nodes.term(), nodes.disk(2).builds, nodes.has_caught_up(3)), (term, 0, true));
}

#[tokio::test(start_paused = true)]
async fn leader_whose_state_machine_hangs_in_a_build_leaves() {
    let mut nodes = Nodes::with_lagging_node(Config::default()).await;
    nodes.disk(1).blocks = true;
    nodes.disk(1).build_ms = 1_000_000;
    nodes.restart(3).await;
    nodes.offer_writes(35).await;
    assert_eq!(nodes.leader(), 2);
    assert_eq!(nodes.disk(3).applied, nodes.disk(2).applied);
}

#[tokio::test(start_paused = true)]
async fn snapshot_waits_for_a_flapping_peer_while_the_log_continues_it() {
    for returns in [true, false] {
        let mut nodes = Nodes::with_lagging_node(Config::default()).await;
        nodes.disk(1).build_ms = 5000;
        for _ in 0..if returns { 2 } else { 1 } {
            nodes.restart(3).await;
            run_for_ms(2000).await;
            nodes.stop(3).await;
            run_for_ms(3 * EXPIRY_MS).await;
        }
        assert_eq!(
            (nodes.has_caught_up(3), nodes.has_snapshot(1), nodes.disk(1).builds),
            (returns, !returns, 1)
        );
        nodes.write(600, MB).await;
        assert!(!nodes.has_snapshot(1));
    }
}

#[derive(Clone, Default)]
struct States(Arc<Mutex<Vec<State>>>);

impl States {
    fn count(&self, test: impl Fn(&Disk) -> bool) -> usize {
        self.0.lock().unwrap().iter().filter(|state| test(&state.lock())).count()
    }
}

impl Groups<Sizes> for States {
    type Log = FaultyLog<MemLog<Sizes>>;
    type StateMachine = State;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(Vec::new())
    }

    async fn open(&self, _: GroupId, _: u64) -> io::Result<(Self::Log, State)> {
        let state = State::default();
        state.lock().build_ms = 15_000;
        self.0.lock().unwrap().push(state.clone());
        Ok((FaultyLog::new(MemLog::new(), StoreFaults::new()), state))
    }

    async fn remove(&self, _: GroupId) -> io::Result<()> {
        Ok(())
    }

    fn invited(&self, _: GroupId, _: u64) -> bool {
        true
    }
}

#[tokio::test(start_paused = true)]
async fn host_sends_each_snapshot_before_it_builds_more() {
    let (network, mut hosts) = (MemNetwork::new(1), Vec::new());
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(10),
        log_keep_entries: 0,
        ..Config::default()
    };
    let limit = config.tuning.snapshots_per_peer_max as usize;
    for id in 1..=2 {
        let states = States::default();
        let host =
            Host::start(id, config.clone(), TokioRuntime, network.node(id), states.clone()).await.unwrap();
        network.connect_receiver(id, Arc::new(host.clone()));
        hosts.push((host, states));
    }
    let [(host, senders), (_, receivers)] = &hosts[..] else { unreachable!() };
    for group in 1..=3 * limit as u64 {
        let raft = host.open(group, 1).await.unwrap();
        raft.initialize([(1, ())].into()).await.unwrap();
    }
    run_for_ms(1000).await;
    for (_, raft) in host.nodes() {
        for _ in 0..20 {
            raft.write(100).await.unwrap();
        }
        raft.add_learner(2, (), None).await.unwrap();
    }
    for round in 0..3 {
        run_for_ms(if round == 0 { 13_000 } else { 15_000 }).await;
        let caught_up = receivers.count(|disk| 20 < disk.applied.last_applied.index);
        assert_eq!((caught_up, senders.count(|disk| 0 < disk.building)), (round * limit, limit));
    }
}
