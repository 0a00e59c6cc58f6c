//! The models and their budgets.

use std::collections::BTreeSet;

use openconsensus::{Config, MembershipChange, Tuning};
use openconsensus_internal_tests::engines::{Test, nodes};

pub(crate) use crate::defaults::{
    membership_with_defaults, reads_with_defaults, snapshots_with_defaults, transfer_with_defaults,
};
use crate::join::Newcomer;
pub(crate) use crate::placement::{
    reads_without_zones, relaxed_zones, witness_ahead, witness_and_joint_consensus, witness_and_lease,
    witness_and_lost_disk, witness_and_quiescence, witness_snapshot, zones,
};
pub(crate) use crate::returning::{return_after_delays, return_half_seen, return_unseen};
use crate::state::{Budget, Rule};
pub(crate) use crate::steering::{
    fourth_voter, steered_joint_consensus, steered_priorities, steered_voters, steered_witness, steered_zones,
};
use crate::system::{Fault, System, config, permute_all, permute_followers, permute_none};

/// How far to explore, as selected by `MODEL_BOUND`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bound {
    /// Seconds in a release build. A debug build explores only the first steps, unless `MODEL_BOUND` is set.
    Small,
    /// A minute for all models together in a release build. Run it before merging a change.
    Medium,
    /// Minutes per model. `MODEL_STEPS` extends it, at about a megabyte per thousand steps.
    Large,
}

impl Bound {
    pub(crate) fn from_environment() -> Self {
        match std::env::var("MODEL_BOUND").as_deref() {
            Err(_) | Ok("small") => Self::Small,
            Ok("medium") => Self::Medium,
            Ok("large") => Self::Large,
            Ok(other) => panic!("MODEL_BOUND is {other}; allowed: small, medium, large"),
        }
    }

    /// Whether only the first steps are explored. An explicit `MODEL_BOUND=small` explores all, even in a
    /// debug build.
    pub(crate) fn is_quick() -> bool {
        cfg!(debug_assertions) && std::env::var_os("MODEL_BOUND").is_none()
    }

    /// The step limit of each exploration. A truncated one is complete for all depths below the last.
    /// Progress is checked for `one_in` sets of survivors.
    pub(crate) fn steps_max(self, one_in: u64) -> u64 {
        match self {
            Self::Small if Self::is_quick() && one_in == 1 => 1_500,
            Self::Small if Self::is_quick() => 10_000,
            Self::Small => u64::MAX,
            Self::Medium => 1_200_000,
            Self::Large => 5_000_000,
        }
    }

    pub(crate) fn pick(self, budgets: [Budget; 3]) -> Budget {
        budgets[self as usize]
    }
}

/// The empty budget.
const NONE: Budget = Budget {
    timeouts: 0,
    writes: 0,
    crashes: 0,
    duplicates: 0,
    heartbeats: 0,
    reads: 0,
    changes: 0,
    snapshots: 0,
    orders: 0,
};

pub(crate) const fn of(timeouts: u8, writes: u8) -> Budget {
    Budget { timeouts, writes, ..NONE }
}

// ---- three voters

/// Starts from the first entry, without a leader.
pub(crate) fn first_elections(bound: Bound) -> System {
    System {
        led_by: None,
        permutations: permute_all(),
        first_heartbeats: bound == Bound::Small,
        slow_disks: bound != Bound::Medium,
        budget: bound.pick([of(1, 0), of(2, 0), of(3, 1)]),
        ..System::new("first elections")
    }
}

/// A leader, a write and a competing election, on slow disks.
pub(crate) fn slow_disks(bound: Bound) -> System {
    System { budget: bound.pick([of(1, 1), of(1, 2), of(2, 1)]), ..System::new("slow disks") }
}

/// Adds a crash, which may tear a write.
pub(crate) fn crashes(bound: Bound) -> System {
    let budgets = [of(1, 0), of(1, 1), of(2, 1)].map(|budget| Budget { crashes: 1, ..budget });
    let slow_disks = bound != Bound::Medium;
    System { slow_disks, torn_writes: true, budget: bound.pick(budgets), ..System::new("crashes") }
}

/// A voter restarts with an empty disk under its old id. Its earlier acknowledgements have counted, so the
/// rule that committed entries are durable on a quorum is disabled.
pub(crate) fn lost_disk(bound: Bound) -> System {
    let budgets = [of(1, 0), of(2, 0), of(2, 1)].map(|budget| Budget { crashes: 1, ..budget });
    System {
        loses_disk: true,
        slow_disks: false,
        permutations: permute_none(),
        ignored_rules: &[Rule::CommittedIsDurable],
        budget: bound.pick(budgets),
        ..System::new("wiped voter")
    }
}

/// Duplicated messages.
pub(crate) fn duplicates(bound: Bound) -> System {
    let budgets = [of(1, 0), of(1, 1), of(2, 1)].map(|budget| Budget { duplicates: 1, ..budget });
    System { slow_disks: bound == Bound::Large, budget: bound.pick(budgets), ..System::new("duplicates") }
}

/// Heartbeats detect lost appends. The cache of entries is empty, so resending needs log reads.
pub(crate) fn lost_appends(bound: Bound) -> System {
    let config = Config { tuning: Tuning { tail_bytes_max: 0, ..config().tuning }, ..config() };
    let budgets = [of(0, 1), of(1, 1), of(1, 2)].map(|budget| Budget { heartbeats: 1, ..budget });
    System {
        config: config.validate().expect("the configuration of a model is valid"),
        slow_disks: false,
        budget: bound.pick(budgets),
        ..System::new("lost appends")
    }
}

/// Pre-vote and check-quorum, with and without leader stickiness.
pub(crate) fn pre_votes(bound: Bound) -> System {
    let config =
        Config { tuning: Tuning { pre_vote: true, check_quorum: true, ..config().tuning }, ..config() };
    System {
        config: config.validate().expect("the configuration of a model is valid"),
        leases: true,
        slow_disks: false,
        budget: bound.pick([of(1, 1), of(2, 0), of(2, 1)]),
        ..System::new("pre-votes and leases")
    }
}

/// Reads on leaders, deposed or not, and on followers.
pub(crate) fn reads(bound: Bound) -> System {
    // If a new leader's first heartbeat is lost, the second confirms the read.
    let heartbeats = u8::from(bound != Bound::Small);
    let budgets = [of(1, 0), of(1, 0), of(2, 1)].map(|budget| Budget { reads: 1, heartbeats, ..budget });
    System { slow_disks: false, budget: bound.pick(budgets), ..System::new("reads") }
}

/// Lease reads, while a voter that has promised crashes or is told to campaign, or while time passes.
pub(crate) fn lease_reads(bound: Bound) -> System {
    let config = Config { lease_clock_drift_ppm_max: Some(1), ..config() };
    let small = Budget { reads: 1, crashes: 1, ..of(1, 0) };
    let budgets = [small, Budget { reads: 2, ..small }, Budget { reads: 1, crashes: 1, ..of(2, 0) }];
    System {
        config: config.validate().expect("the configuration of a model is valid"),
        leases: true,
        shared_clock: true,
        slow_disks: false,
        permutations: permute_none(),
        budget: bound.pick(budgets),
        ..System::new("lease reads")
    }
}

/// The leader removes itself, and serves lease reads until it learns that this is committed. Meanwhile node
/// 2, the only voter, restarts.
pub(crate) fn lease_of_a_sole_voter(bound: Bound) -> System {
    let small = Budget { reads: 1, crashes: 1, changes: 1, ..of(1, 0) };
    let medium = Budget { crashes: 2, timeouts: 2, ..small };
    System {
        name: "lease of a sole voter",
        voters: BTreeSet::from([1, 2]),
        size: 2,
        change: Some(MembershipChange::Remove(BTreeSet::from([1]))),
        slow_disks: bound == Bound::Large,
        budget: bound.pick([small, medium, Budget { heartbeats: 1, ..medium }]),
        ..lease_reads(bound)
    }
}

/// The same by joint consensus, after node 2 has voted for itself in the leader's term. So its vote does not
/// show that it has led.
pub(crate) fn lease_of_a_defeated_voter(bound: Bound) -> System {
    System {
        name: "lease of a sole voter that has lost an election",
        logs: vec![(&[1], 1, None), (&[1], 2, Some(2)), (&[1], 1, None)],
        voters: BTreeSet::from([1, 2, 3]),
        size: 3,
        change: Some(MembershipChange::SetVoters(BTreeSet::from([2]))),
        cut: &[(1, 3), (2, 3)],
        ..lease_of_a_sole_voter(bound)
    }
}

/// A new leader's heartbeat reaches a voter whose term is not durable yet.
pub(crate) fn leases_on_slow_disks(bound: Bound) -> System {
    let config = Config { lease_clock_drift_ppm_max: Some(1), ..config() };
    let crash = |budget| Budget { crashes: 1, ..budget };
    System {
        config: config.validate().expect("the configuration of a model is valid"),
        led_by: None,
        permutations: permute_all(),
        first_heartbeats: true,
        budget: bound.pick([of(1, 0), crash(of(1, 0)), crash(of(2, 0))]),
        ..System::new("leases on slow disks")
    }
}

/// All nodes start quiesced. Clients, an unresponsive host or an election wake some of them. After each step,
/// liveness is checked against the loss of all messages in flight and of one node, with or without its host.
pub(crate) fn quiesce(bound: Bound) -> System {
    // Host heartbeats use this interval too, and recovery from a loss is simulated for two election timeouts.
    let heartbeat_interval_ms = Some(config().election_timeout_ms / 10);
    let tuning = Tuning { pre_vote: true, check_quorum: true, heartbeat_interval_ms, ..config().tuning };
    let config = Config { tuning, ..config() };
    let crash = |budget| Budget { crashes: 1, ..budget };
    let budgets = [of(1, 0), crash(of(1, 0)), crash(of(2, 1))];
    System {
        config: config.validate().expect("the configuration of a model is valid"),
        may_quiesce: true,
        leases: true,
        slow_disks: false,
        budget: bound.pick(budgets),
        ..System::new("quiescence")
    }
}

/// A quiesced group serves a read, and in the largest bound a write. Quiesce requests and their responses are
/// delayed, reordered or lost.
pub(crate) fn quiesced_work(bound: Bound) -> System {
    let work = |writes, heartbeats| Budget { reads: 1, writes, heartbeats, ..Budget::default() };
    System {
        name: "quiesced work",
        budget: bound.pick([work(0, 0), work(0, 1), work(1, 1)]),
        ..quiesce(bound)
    }
}

/// A newly split-off group starts with a leader, which crashes or is too slow.
pub(crate) fn split_off(bound: Bound) -> System {
    let size = if bound == Bound::Small { 2 } else { 3 };
    let crash = |budget| Budget { crashes: 1, ..budget };
    System {
        is_split_off: true,
        voters: (1..=size).collect(),
        size,
        led_by: None,
        torn_writes: true,
        permutations: if bound == Bound::Small { permute_none() } else { permute_followers() },
        budget: bound.pick([crash(of(0, 2)), crash(of(1, 0)), crash(of(1, 2))]),
        ..System::new("a group that was split off")
    }
}

/// Figure 8 of the Raft paper, as far as three nodes can show it: node 1 led in term 2, node 3 in term 3 with
/// the vote of node 2, and neither has replicated anything.
pub(crate) fn figure_8(bound: Bound) -> System {
    System {
        logs: vec![(&[1, 2], 3, None), (&[1], 3, Some(3)), (&[1, 3], 3, Some(3))],
        leaders: &[(2, 1), (3, 3)],
        led_by: None,
        slow_disks: false,
        permutations: permute_none(),
        budget: bound.pick([of(1, 0), of(2, 0), of(3, 0)]),
        ..System::new("figure 8")
    }
}

// ---- membership changes

fn change(
    name: &'static str,
    voters: &[u64],
    learners: &[u64],
    change: MembershipChange<Test>,
    budget: Budget,
) -> System {
    System {
        voters: voters.iter().copied().collect(),
        learners: learners.iter().copied().collect(),
        change: Some(change),
        slow_disks: false,
        // Nodes have distinct roles in the change.
        permutations: permute_none(),
        budget: Budget { changes: 1, ..budget },
        ..System::new(name)
    }
}

pub(crate) fn add_learner(bound: Bound) -> System {
    let to = MembershipChange::AddLearners(nodes([3]));
    change("add a learner", &[1, 2], &[], to, bound.pick([of(1, 0), of(1, 1), of(2, 2)]))
}

/// Adds the node after the last voter, which already has entries.
fn add_newcomer(name: &'static str, voters: &[u64], newcomer: Newcomer, budget: Budget) -> System {
    let size = voters.len() as u64 + 1;
    let to = MembershipChange::AddLearners(nodes([size]));
    System { size, newcomer: Some(newcomer), ..change(name, voters, &[], to, budget) }
}

/// Only the new node has received its addition. A leader is elected, and repeats it. With three voters the
/// old leader is still running.
pub(crate) fn repeated_addition(bound: Bound) -> System {
    let voters: &[u64] = if bound == Bound::Small { &[1, 2] } else { &[1, 2, 3] };
    let budget = bound.pick([of(1, 0), of(1, 0), Budget { crashes: 1, ..of(2, 1) }]);
    add_newcomer("repeat a truncated addition", voters, Newcomer::Truncated, budget)
}

pub(crate) fn newcomer_of_another_cluster(bound: Bound) -> System {
    let budget = bound.pick([of(0, 0), of(1, 0), of(1, 1)]);
    add_newcomer("add a newcomer of another cluster", &[1, 2], Newcomer::JoiningAnotherCluster, budget)
}

pub(crate) fn member_of_a_copied_cluster(bound: Bound) -> System {
    let budget = bound.pick([of(0, 0), of(1, 0), of(1, 1)]);
    add_newcomer("add a member of a copied cluster", &[1, 2], Newcomer::MemberOfCopy, budget)
}

pub(crate) fn promote(bound: Bound) -> System {
    let to = MembershipChange::Promote(BTreeSet::from([3]));
    let crash = |budget| Budget { crashes: 1, ..budget };
    System {
        slow_disks: bound == Bound::Large,
        torn_writes: true,
        ..change(
            "promote a learner",
            &[1, 2],
            &[3],
            to,
            bound.pick([of(1, 0), crash(of(1, 0)), crash(of(2, 0))]),
        )
    }
}

pub(crate) fn demote(bound: Bound) -> System {
    let to = MembershipChange::Demote(BTreeSet::from([3]));
    change("demote a voter", &[1, 2, 3], &[], to, bound.pick([of(1, 0), of(1, 1), of(2, 1)]))
}

/// The leader removes itself.
pub(crate) fn remove_leader(bound: Bound) -> System {
    let to = MembershipChange::Remove(BTreeSet::from([1]));
    change("remove the leader", &[1, 2, 3], &[], to, bound.pick([of(1, 0), of(1, 1), of(2, 1)]))
}

/// A learner replaces a voter, by joint consensus.
pub(crate) fn replace_voter(bound: Bound) -> System {
    let to = MembershipChange::SetVoters(BTreeSet::from([1, 3]));
    let large = Budget { crashes: 1, ..of(2, 1) };
    change("replace a voter", &[1, 2], &[3], to, bound.pick([of(1, 0), of(2, 0), large]))
}

/// Two of three voters are removed at once, by joint consensus.
pub(crate) fn remove_two(bound: Bound) -> System {
    let to = MembershipChange::SetVoters(BTreeSet::from([1]));
    let name = "remove two voters at once";
    change(name, &[1, 2, 3], &[], to, bound.pick([of(0, 0), of(1, 0), of(1, 1)]))
}

// ---- election priority

/// Node 2 outranks the leader, and has requested leadership.
fn with_priority(name: &'static str, budget: Budget, system: System) -> System {
    System {
        name,
        budget,
        priorities: &[0, 0, 1, 0],
        slow_disks: false,
        permutations: permute_none(),
        ..system
    }
}

/// Both followers have requested leadership, while a client writes.
pub(crate) fn rival_priorities(bound: Bound) -> System {
    let budget = bound.pick([of(0, 1), Budget { duplicates: 1, ..of(0, 1) }, of(1, 1)]);
    System { priorities: &[0, 0, 2, 1], ..with_priority("rival priorities", budget, System::new("")) }
}

/// An ordinary election races with the transfer.
pub(crate) fn priority_and_election(bound: Bound) -> System {
    let budgets = [of(1, 0), of(1, 1), Budget { crashes: 1, ..of(1, 1) }];
    with_priority("priority and an election", bound.pick(budgets), System::new(""))
}

/// Any node crashes during the transfer, on slow disks.
pub(crate) fn priority_and_crash(bound: Bound) -> System {
    let budgets = [of(0, 0), of(0, 1), of(1, 1)].map(|budget| Budget { crashes: 1, ..budget });
    System { slow_disks: true, ..with_priority("priority and a crash", bound.pick(budgets), crashes(bound)) }
}

/// The leader holds a lease when the request arrives.
pub(crate) fn priority_and_lease(bound: Bound) -> System {
    let budgets = [of(0, 0), of(0, 1), of(1, 0)].map(|budget| Budget { reads: 1, ..budget });
    with_priority("priority and a lease", bound.pick(budgets), lease_reads(bound))
}

/// The requesting voter is replaced, by joint consensus.
pub(crate) fn priority_and_removal(bound: Bound) -> System {
    let budgets = [of(0, 0), of(0, 1), of(1, 1)].map(|budget| Budget { changes: 1, ..budget });
    with_priority("priority and a removal", bound.pick(budgets), replace_voter(bound))
}

/// The leader that receives the request is replaced, by joint consensus.
pub(crate) fn priority_and_change(bound: Bound) -> System {
    let change = Some(MembershipChange::SetVoters(BTreeSet::from([2, 3])));
    System { name: "priority and a membership change", change, ..priority_and_removal(bound) }
}

/// A leader of an older version grants every request.
pub(crate) fn priority_and_older_leader(bound: Bound) -> System {
    System {
        name: "priority and an older leader",
        fault: Fault::LeaderIgnoresPriorities,
        ignored_rules: &[Rule::YieldsToPriority],
        ..priority_and_change(bound)
    }
}

// ---- snapshots

/// Any node builds a snapshot and purges its log. A leader sends it to a peer that needs purged entries.
pub(crate) fn snapshots(bound: Bound) -> System {
    let one = Budget { snapshots: 1, ..of(1, 1) };
    System {
        slow_disks: bound == Bound::Large,
        torn_writes: true,
        budget: bound.pick([
            one,
            Budget { duplicates: 1, ..one },
            Budget { crashes: 1, snapshots: 2, ..one },
        ]),
        ..System::new("snapshots")
    }
}

/// State machines that restart from their snapshot.
pub(crate) fn volatile_snapshots(bound: Bound) -> System {
    let one = Budget { snapshots: 1, crashes: 1, ..of(1, 0) };
    System {
        slow_disks: bound == Bound::Large,
        torn_writes: true,
        volatile_machine: true,
        // Without a write, no peer ever needs a snapshot.
        installs: bound != Bound::Small,
        budget: bound.pick([one, Budget { writes: 1, ..one }, Budget { writes: 1, crashes: 2, ..one }]),
        ..System::new("snapshots of volatile state machines")
    }
}
