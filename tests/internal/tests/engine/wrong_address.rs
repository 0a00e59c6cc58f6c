//! Two clusters with the same node ids try to add one spare node, because an operator has given one of them a
//! wrong address.

use std::assert_matches;
use std::collections::BTreeMap;

use fastrand::Rng;
use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::wire::Body;
use openconsensus::{ClusterId, JoinError, LogId, MembershipChange, Standing, Tuning};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS, Letter, Test, What, nodes, sized_command,
};

use crate::identity::{initialize, join_error, place_store};
use crate::known_bugs::common::purging;

const SPARE: u64 = 4;
const X: usize = 0;
const Y: usize = 1;
const IDS: [ClusterId; 2] = [ClusterId::new(100), ClusterId::new(200)];

/// For how long a cluster's claim to an empty node outlasts its last message.
const CLAIM_MS: u64 = 10 * ELECTION_TIMEOUT_MS;

struct Neighbours {
    clusters: [Cluster; 2],
    /// The cluster whose harness runs the spare, and whose oracle checks it. The spare moves only while it
    /// has no data.
    home: usize,
    /// Whether each cluster is partitioned from the spare.
    is_cut: [bool; 2],
    /// The cluster from which each node id has last called the spare.
    return_routes: BTreeMap<u64, usize>,
    /// How many messages of one cluster have reached the spare while it had data of the other.
    contested: u64,
}

impl Neighbours {
    /// Each cluster has three voters and some commands, which are even in X and odd in Y. Each fills an
    /// append.
    fn new() -> Self {
        let mut clusters = IDS.map(|id| {
            let mut config = purging();
            config.tuning = Tuning { append_bytes_max: 1024, ..config.tuning };
            let mut cluster = Cluster::empty(config);
            (1..=3).for_each(|node| place_store(&mut cluster, node, id.bits() as u64 + 10 * node));
            initialize(&mut cluster, 1, id.bits(), 1..=3);
            cluster
        });
        clusters[X].now = clusters[Y].now;
        for command in 0..8 {
            let cluster = &mut clusters[command as usize % 2];
            cluster.write(1, sized_command(command, 1000));
            cluster.settle();
        }
        place_store(&mut clusters[X], SPARE, 900);
        Self { clusters, home: X, is_cut: [false; 2], return_routes: BTreeMap::new(), contested: 0 }
    }

    /// The harness of the spare.
    fn spare(&mut self) -> &mut Cluster {
        &mut self.clusters[self.home]
    }

    fn has_data(&self) -> bool {
        let node = self.clusters[self.home].node(SPARE);
        node.view.last() != LogId::ZERO || !node.arrivals.is_empty()
    }

    fn restart_spare(&mut self) {
        self.spare().crash(SPARE);
        self.spare().restart(SPARE);
    }

    fn compact(&mut self, side: usize) {
        (1..=3).for_each(|id| _ = self.clusters[side].build_snapshot(id));
    }

    fn change(&mut self, side: usize, change: MembershipChange<Test>) -> RequestId {
        let cluster = &mut self.clusters[side];
        let request = cluster.request();
        cluster
            .step(cluster.leader().unwrap_or(1), Input::ChangeMembership { request, change, expected: None });
        request
    }

    fn add(&mut self, side: usize) -> RequestId {
        self.change(side, MembershipChange::AddLearners(nodes([SPARE])))
    }

    /// Completes the handshake of `side`, and then partitions it from the spare.
    fn add_unseen(&mut self, side: usize) {
        self.add(side);
        self.settle_until(|all| all.clusters[side].membership(1).is_member(SPARE));
        self.is_cut[side] = true;
        self.run(0);
    }

    /// Lets X reach the spare, and stops before the acknowledgement of its first entries is delivered.
    fn receive_first_entries(&mut self) {
        self.is_cut[X] = false;
        while !self.has_data() {
            self.clusters.iter_mut().for_each(|cluster| cluster.run_timers(30));
            self.settle_until(Self::has_data);
        }
    }

    fn run(&mut self, ms: u64) {
        self.settle_until(|_| false);
        for _ in 0..ms / 30 {
            self.clusters.iter_mut().for_each(|cluster| cluster.run_timers(30));
            self.settle_until(|_| false);
        }
    }

    fn settle_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self)
            && let Some((side, letter)) =
                [X, Y].into_iter().find_map(|side| Some((side, self.clusters[side].take_oldest()?)))
        {
            self.carry(side, letter);
            let other = &self.clusters[1 - self.home];
            let counted = other.leader().and_then(|id| other.node(id).engine().matched(SPARE));
            assert_eq!(counted.unwrap_or(0), 0, "a leader counts the entries of another cluster");
        }
    }

    /// Delivers a letter from the harness of `side`.
    fn carry(&mut self, side: usize, letter: Letter) {
        let side = if letter.from == SPARE { self.destination(side, &letter) } else { side };
        if self.is_cut[side] && [letter.from, letter.to].contains(&SPARE) {
            return self.clusters[side].lose(letter);
        }
        if letter.to == SPARE {
            self.return_routes.insert(letter.from, side);
            if side != self.home && self.has_data() {
                return self.deliver_foreign(side, letter);
            }
            let node = self.spare().nodes.remove(&SPARE).expect("the spare is at home");
            self.home = side;
            self.spare().nodes.insert(SPARE, node);
        }
        self.clusters[side].deliver(letter);
    }

    /// As in the real driver, a message goes to the membership's address, or else to the latest caller with
    /// that node id.
    fn destination(&self, side: usize, letter: &Letter) -> usize {
        let What::Message(message) = &letter.what else { return side };
        let is_identity = matches!(message.body, Body::IdentityResponse { .. });
        let route =
            self.return_routes.get(&letter.to).filter(|_| is_identity || message.recipient.store.is_none());
        route.copied().unwrap_or(side)
    }

    /// The spare has data of the other cluster, so it may only identify itself.
    fn deliver_foreign(&mut self, side: usize, letter: Letter) {
        self.contested += 1;
        let home = self.spare();
        let queued = home.intercept(|_| true);
        home.deliver(letter);
        let responses = home.intercept(|_| true);
        queued.into_iter().for_each(|letter| home.put_back(letter));
        for response in responses {
            let is_rejection = match &response.what {
                What::Message(message) => matches!(message.body, Body::IdentityResponse { .. }),
                What::SnapshotAnswer { response, .. } => response.is_none_or(|it| it.installed.is_none()),
                What::Snapshot { .. } => false,
            };
            assert!(is_rejection, "the spare follows a second cluster: {response:?}");
            self.clusters[side].deliver(response);
        }
    }

    #[track_caller]
    fn assert_rejected(&mut self, side: usize, request: RequestId) {
        self.run(2 * ELECTION_TIMEOUT_MS);
        let expected = JoinError::NotEmpty { id: SPARE, cluster: IDS[1 - side], ours: IDS[side] };
        assert_eq!(join_error(&self.clusters[side], request), expected);
    }

    #[track_caller]
    fn assert_joined(&mut self, side: usize) {
        self.is_cut = [false; 2];
        self.spare().speed_up(SPARE);
        self.run(20 * ELECTION_TIMEOUT_MS);
        let cluster = &self.clusters[side];
        assert_eq!(self.home, side);
        assert_eq!(cluster.commands(SPARE), cluster.commands(1), "{}", cluster.describe());
    }
}

/// The spare has begun to install the snapshot of X.
fn installing() -> Neighbours {
    let mut all = Neighbours::new();
    all.compact(X);
    all.spare().node_mut(SPARE).is_installing_slow = true;
    all.add(X);
    all.run(ELECTION_TIMEOUT_MS);
    assert!(all.spare().node(SPARE).installing.is_some());
    all
}

/// Both clusters have added the spare, which has restarted between their handshakes. The later one is that of
/// X.
fn added_twice() -> Neighbours {
    let mut all = Neighbours::new();
    all.add_unseen(Y);
    all.restart_spare();
    all.add_unseen(X);
    all
}

#[test]
fn node_that_installs_a_snapshot_joins_no_other_cluster() {
    for silence_ms in [0, 2 * CLAIM_MS] {
        let mut all = installing();
        all.is_cut[X] = true;
        all.run(silence_ms);
        let request = all.add(Y);
        all.assert_rejected(Y, request);
        all.assert_joined(X);
    }
}

#[test]
fn node_that_installs_a_snapshot_does_not_bootstrap() {
    let mut all = installing();
    all.is_cut[X] = true;
    all.run(2 * CLAIM_MS);
    let request = initialize(all.spare(), SPARE, 300, [SPARE]);
    let expected = JoinError::NotEmpty { id: SPARE, cluster: IDS[X], ours: ClusterId::NONE };
    assert_eq!(join_error(all.spare(), request), expected);
}

#[test]
fn node_that_restarts_during_an_install_waits_for_its_leader() {
    let mut all = installing();
    all.restart_spare();
    let request = all.add(Y);
    all.is_cut[X] = true;
    all.run(ELECTION_TIMEOUT_MS / 2);
    all.is_cut[X] = false;
    all.assert_rejected(Y, request);
    all.assert_joined(X);
}

#[test]
fn first_of_two_handshakes_wins() {
    let mut all = Neighbours::new();
    all.add_unseen(X);
    let request = all.add(Y);
    all.assert_rejected(Y, request);
    all.assert_joined(X);
}

#[test]
fn node_whose_join_was_abandoned_without_data_joins_another_cluster() {
    for restarts in [false, true] {
        let mut all = installing();
        all.is_cut[X] = true;
        if restarts {
            all.restart_spare();
        } else {
            all.spare().fail_installing(SPARE);
            all.run(CLAIM_MS);
        }
        all.add(Y);
        all.run(2 * ELECTION_TIMEOUT_MS);
        all.assert_joined(Y);
    }
}

#[test]
fn handshake_is_repeated_at_once_by_the_same_cluster() {
    let mut all = Neighbours::new();
    let request = all.change(X, MembershipChange::AddLearners(nodes([SPARE, 5])));
    all.run(3 * ELECTION_TIMEOUT_MS);
    assert_matches!(join_error(&all.clusters[X], request), JoinError::Silent { .. });
    let request = all.add(X);
    all.run(0);
    assert_matches!(all.clusters[X].reply(request), Some(Reply::MembershipChanged { .. }));
}

/// The log of the spare has only the first memberships of X. If those are of an earlier term, they might
/// precede a recovery.
#[test]
fn node_that_two_clusters_have_added_follows_one_and_is_reported_to_the_other() {
    for (has_new_term, restarts) in [(true, false), (true, true), (false, true)] {
        let mut all = added_twice();
        if has_new_term {
            for (side, id) in [(X, 2), (X, 1), (Y, 2), (Y, 1)] {
                all.clusters[side].transfer(3 - id, Some(id));
                all.run(0);
            }
        }
        all.receive_first_entries();
        let spare = all.spare().metrics(SPARE);
        assert_eq!(spare.last.term < spare.term, has_new_term);
        all.is_cut = [true, false];
        if restarts {
            all.restart_spare();
        }
        all.run(2 * CLAIM_MS);
        assert_eq!(all.spare().metrics(SPARE).standing, Standing::Outsider);
        assert_eq!(all.clusters[Y].metrics(1).peers[&SPARE].other_cluster, Some(IDS[X]));
        all.assert_joined(X);
    }
}

/// Both leaders have the same node id and term, so a call of one takes the return route of the other.
#[test]
fn acknowledgement_does_not_count_in_the_other_cluster() {
    let mut all = added_twice();
    all.receive_first_entries();
    all.return_routes.insert(1, Y);
    all.is_cut[Y] = false;
    all.run(0);
    assert_eq!(all.clusters[Y].node(1).engine().matched(SPARE), Some(0));
    assert!(0 < all.clusters[Y].metrics(1).counters.messages_refused);
}

#[test]
fn node_that_one_cluster_removes_does_not_follow_the_other() {
    let mut all = added_twice();
    all.assert_joined(X);
    all.change(X, MembershipChange::Remove([SPARE].into()));
    all.run(2 * CLAIM_MS);
    assert_eq!(all.spare().metrics(SPARE).standing, Standing::Removed);
    assert_eq!(all.clusters[Y].metrics(1).peers[&SPARE].other_cluster, Some(IDS[X]));
}

/// One random action of the operator or the environment of one cluster.
fn disturb(all: &mut Neighbours, rng: &mut Rng, round: u64) {
    let side = rng.usize(0..2);
    match rng.u64(0..16) {
        0..3 => _ = all.add(side),
        3 => _ = all.change(side, MembershipChange::Promote([SPARE].into())),
        4 => _ = all.change(side, MembershipChange::Remove([SPARE].into())),
        5 => all.compact(side),
        6 => all.clusters[side].step(rng.u64(1..=3), Input::ForceCampaign),
        7..9 => all.is_cut[side] ^= true,
        9 => all.spare().node_mut(SPARE).is_installing_slow = true,
        10 => all.spare().speed_up(SPARE),
        11 if all.spare().node(SPARE).installing.is_some() => all.spare().fail_installing(SPARE),
        12 => all.restart_spare(),
        13 => {
            // The spare's own cluster stays away for longer than any claim without data.
            all.restart_spare();
            if all.has_data() && rng.u64(0..4) == 0 {
                all.is_cut = [X, Y].map(|side| side == all.home);
                all.run(CLAIM_MS + ELECTION_TIMEOUT_MS);
            }
        }
        _ => {
            let cluster = &mut all.clusters[side];
            cluster.write(cluster.leader().unwrap_or(1), 2 * (100 + round) + side as u64);
        }
    }
}

/// Both clusters' oracles check every step. Most actions interrupt the exchange of messages that the previous
/// one began.
#[test]
fn random_additions_through_a_wrong_address_do_not_mix_clusters() {
    let seeds = std::env::var("SEEDS").map_or(20, |count| count.parse().expect("a number of seeds"));
    let mut contested = 0;
    for seed in 0..seeds {
        println!("seed {seed}");
        // Random actions alone seldom get the spare into both clusters.
        let mut all = if seed % 2 == 0 { Neighbours::new() } else { added_twice() };
        let mut rng = Rng::with_seed(seed);
        all.is_cut = [false; 2];
        for round in 0..40 {
            disturb(&mut all, &mut rng, round);
            if rng.u64(0..4) == 0 {
                all.run(rng.u64(0..ELECTION_TIMEOUT_MS));
            }
            let left = std::cell::Cell::new(rng.u64(0..8));
            all.settle_until(|_| left.replace(left.get().saturating_sub(1)) == 0);
        }
        all.spare().speed_up(SPARE);
        all.run(ELECTION_TIMEOUT_MS);
        let commands = all.spare().commands(SPARE);
        assert!(commands.iter().all(|command| *command as usize % 2 == all.home), "{commands:?}");
        contested += u64::from(0 < all.contested);
    }
    assert!(seeds <= 4 * contested, "only {contested} of {seeds} runs have contested the spare");
}
