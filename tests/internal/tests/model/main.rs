//! Model checking of the real engine: every interleaving of events, within bounds.
//!
//! A state is a cluster of unmodified engines with their disks, state machines and messages in flight. An
//! action is one event, such as a delivery, a completed write, a timeout, a client request or a restart. The
//! rules in `check.rs` are checked after each action, each as a property. Further properties require that
//! every event the bound allows occurs at least once, so a vacuous exploration fails.
//!
//! [`progress`] adds that every quorum of each state serves again. A debug build checks that in the first
//! states of the models of [`steering`], and for one in 100 sets of survivors in the others.
//!
//! # Running
//!
//! ```sh
//! cargo test -p openconsensus-internal-tests --test model
//! cargo test --release -p openconsensus-internal-tests --test model
//! MODEL_BOUND=medium cargo test --release -p openconsensus-internal-tests --test model -- --include-ignored --nocapture
//! MODEL_BOUND=large MODEL_SECONDS=600 cargo test --release -p openconsensus-internal-tests --test model snapshots -- --include-ignored --nocapture
//! ```
//!
//! The small bound is explored completely in a release build, or with an explicit `MODEL_BOUND=small`, as in
//! `.ci/run model`. Otherwise the exploration stops after a fixed number of steps, which limits its time and
//! memory. The search is breadth-first, so a truncated one is complete for all depths below the one that it
//! prints.
//!
//! `MODEL_STEPS` and `MODEL_SECONDS` set other limits. `MODEL_THREADS` parallelizes one large exploration;
//! the default of one thread finds the shortest counterexample.
//!
//! # Abstractions, and why they are sound
//!
//! **Time.** Each node has its own clock, which advances in only three actions. It jumps by more than every
//! timeout when the node's timers expire, and when the node receives a vote request "after a long silence".
//! It advances by the heartbeat interval when a leader sends heartbeats, and that interval is 100,000 times
//! shorter than the next timeout. So every time is either recent or older than all timeouts, and states
//! record only which. Randomness only sets election deadlines; since all timers expire together, it is
//! omitted. See `openconsensus::unstable::Fingerprint`.
//!
//! **Network.** The messages in flight are a set, so equal messages count as one. They are delivered in any
//! order. A lost message is one that is never delivered, so loss is an action only for snapshots, whose
//! sender is notified. A delivery that leaves the message in flight is a duplicate, and the budget limits
//! those. Responses, commits, read requests and transfer messages from a term before the receiver's durable
//! term are dropped: the engine ignores them and always will, because that term never decreases.
//!
//! **Disks.** Writes complete in order, each at any later time. A crash keeps the completed writes and, with
//! `torn_writes`, a prefix of the next one. A node is never marked as down, because that is equivalent to
//! taking no steps. State machines apply at once, but installing a snapshot may take any time.
//!
//! **Symmetry.** States that differ only by a permutation of interchangeable nodes are one state, whose
//! fingerprint is the minimum over those permutations. An engine compares node ids only for equality, except
//! to break a tie when a leader chooses its successor. Models in which that matters, or in which nodes have
//! distinct roles, use no permutations.
//!
//! **Collisions.** Fingerprints have 64 bits. Among ten million states, the probability of a collision is
//! about 1 in 300,000.
//!
//! # Limits
//!
//! The checker misses bugs that need more terms, entries or crashes than the budget allows. It also misses
//! bugs in the real driver, because the model has its own.
//!
//! Pre-vote and check-quorum multiply the states, so they are on only in `defaults.rs`, in `pre_votes` and in
//! the models of quiescence. The check of progress turns them on in every model. No model forwards writes.

mod check;
mod defaults;
mod driver;
mod envelope;
mod future;
mod join;
mod node;
mod placement;
mod priority;
mod progress;
mod quiesce;
mod returning;
mod run;
mod state;
mod steering;
mod system;
mod systems;

use std::sync::Arc;

use openconsensus::{Entry, LogId};
use openconsensus_internal_tests::engines::{Disk, Test};
use stateright::Model;

use check::Before;
use node::Node;
use run::{check_all, find};
use state::{Budget, Rule, State};
use system::{Action, Fault, System};
use systems::Bound;

macro_rules! explore {
    ($($(#[$attribute:meta])* $test:ident: $system:ident;)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $test() {
            check_all(systems::$system(Bound::from_environment()));
        }
    )*};
}

explore! {
    first_elections_are_safe: first_elections;
    leader_change_is_safe_on_slow_disks: slow_disks;
    crashes_and_torn_writes_are_safe: crashes;
    wiped_voter_with_its_old_id_is_safe: lost_disk;
    duplicate_messages_are_safe: duplicates;
    resending_lost_appends_is_safe: lost_appends;
    pre_votes_and_leases_are_safe: pre_votes;
    reads_are_never_stale: reads;
    lease_reads_are_never_stale: lease_reads;
    sole_voter_keeps_its_promise: lease_of_a_sole_voter;
    sole_voter_that_has_lost_an_election_keeps_its_promise: lease_of_a_defeated_voter;
    leases_are_granted_only_in_durable_terms: leases_on_slow_disks;
    quiesced_group_responds_in_time: quiesce;
    a_quiesced_leader_completes_its_work_after_any_loss: quiesced_work;
    split_off_group_is_safe: split_off;
    figure_8_of_the_paper_is_safe: figure_8;
    adding_a_learner_is_safe: add_learner;
    repeating_a_truncated_addition_is_safe: repeated_addition;
    newcomer_of_another_cluster_is_rejected: newcomer_of_another_cluster;
    member_of_a_copied_cluster_is_rejected: member_of_a_copied_cluster;
    returning_id_is_not_credited_with_old_responses: return_after_delays;
    returned_id_is_elected_by_a_member_that_missed_the_removal: return_unseen;
    returned_id_is_elected_by_a_member_that_has_seen_only_the_removal: return_half_seen;
    promoting_a_learner_is_safe: promote;
    demoting_a_voter_is_safe: demote;
    removing_the_leader_is_safe: remove_leader;
    replacing_a_voter_is_safe: replace_voter;
    removing_two_voters_at_once_is_safe: remove_two;
    rival_requests_by_priority_are_safe: rival_priorities;
    #[ignore = "needs a long run"]
    a_transfer_by_priority_is_safe_during_an_election: priority_and_election;
    #[ignore = "needs a long run"]
    a_transfer_by_priority_is_safe_during_a_crash: priority_and_crash;
    #[ignore = "needs a long run"]
    a_transfer_by_priority_is_safe_with_a_lease: priority_and_lease;
    a_transfer_by_priority_is_safe_during_a_membership_change: priority_and_change;
    a_transfer_by_priority_is_safe_while_its_target_is_removed: priority_and_removal;
    #[ignore = "needs a long run"]
    leader_without_priority_support_is_safe: priority_and_older_leader;
    snapshots_are_safe: snapshots;
    snapshots_of_volatile_state_machines_are_safe: volatile_snapshots;
    a_witness_that_leads_is_safe: witness_ahead;
    a_witness_sends_no_snapshot_to_a_full_voter: witness_snapshot;
    a_witness_is_safe_beside_a_wiped_voter: witness_and_lost_disk;
    a_witness_is_safe_with_a_lease: witness_and_lease;
    a_witness_is_safe_during_joint_consensus: witness_and_joint_consensus;
    a_quiesced_group_with_a_witness_responds_in_time: witness_and_quiescence;
    commits_are_durable_in_two_zones: zones;
    relaxing_the_zones_is_safe: relaxed_zones;
    reads_of_a_leader_without_zones_are_never_stale: reads_without_zones;
    replacing_a_voter_is_safe_with_the_defaults: membership_with_defaults;
    #[ignore = "needs a long run"]
    snapshots_are_safe_with_the_defaults: snapshots_with_defaults;
    #[ignore = "needs a long run"]
    reads_are_never_stale_with_the_defaults: reads_with_defaults;
    #[ignore = "needs a long run"]
    a_transfer_is_safe_with_the_defaults: transfer_with_defaults;
    a_quorum_progresses_despite_orders: steered_voters;
    a_quorum_progresses_despite_orders_and_priorities: steered_priorities;
    a_quorum_progresses_despite_orders_and_a_witness: steered_witness;
    a_quorum_progresses_despite_orders_and_zones: steered_zones;
    a_quorum_progresses_despite_orders_and_joint_consensus: steered_joint_consensus;
    a_quorum_progresses_while_a_fourth_voter_is_promoted: fourth_voter;
}

// ---- the checker finds injected faults

/// Injects a fault, and disables some rules so that the checker can reach its later consequences.
fn with_fault(fault: Fault, ignored_rules: &'static [Rule], system: System) -> System {
    System { fault, ignored_rules, ..system }
}

fn a_write_and_a_crash() -> System {
    let budget = Budget { timeouts: 1, writes: 1, crashes: 1, ..Budget::default() };
    System { budget, ..systems::crashes(Bound::Small) }
}

#[test]
fn finds_lost_completed_write() {
    let system = with_fault(Fault::DiskLosesCompletedWrite, &[], a_write_and_a_crash());
    find("committed is durable", system);
}

#[test]
#[ignore = "needs a long run"]
fn lost_completed_write_loses_a_committed_entry() {
    let ignored_rules = &[Rule::CommittedIsDurable, Rule::DurableBeforeSent];
    let system = with_fault(Fault::DiskLosesCompletedWrite, ignored_rules, a_write_and_a_crash());
    find("Leader Completeness", system);
}

#[test]
fn finds_ack_before_fsync() {
    let system = with_fault(Fault::DriverAcknowledgesEarly, &[], systems::slow_disks(Bound::Small));
    find("durable before sent", system);
}

#[test]
#[ignore = "needs a long run"]
fn ack_before_fsync_loses_a_committed_entry() {
    let ignored_rules = &[Rule::CommittedIsDurable, Rule::DurableBeforeSent];
    let system = with_fault(Fault::DriverAcknowledgesEarly, ignored_rules, a_write_and_a_crash());
    find("Leader Completeness", system);
}

#[test]
fn restored_old_vote_elects_two_leaders() {
    let ignored_rules = &[Rule::DurableBeforeSent];
    let budget = Budget { timeouts: 2, writes: 0, ..systems::crashes(Bound::Small).budget };
    let system = System { slow_disks: false, budget, ..systems::crashes(Bound::Small) };
    let system = with_fault(Fault::DiskRestoresOldVote, ignored_rules, system);
    find("Election Safety", system);
}

#[test]
fn finds_promise_forgotten_on_restart() {
    find(
        "reads are fresh",
        with_fault(Fault::RestartForgetsPromise, &[], systems::lease_reads(Bound::Small)),
    );
}

#[test]
fn finds_promise_forgotten_by_a_sole_voter() {
    for system in [systems::lease_of_a_sole_voter, systems::lease_of_a_defeated_voter] {
        find("reads are fresh", with_fault(Fault::RestartForgetsPromise, &[], system(Bound::Small)));
    }
}

#[test]
fn finds_unconfirmed_read() {
    find("reads are fresh", with_fault(Fault::DriverSkipsReadIndex, &[], systems::reads(Bound::Small)));
}

#[test]
#[ignore = "needs a long run"]
fn finds_snapshot_missing_a_command() {
    let system = System { torn_writes: false, ..systems::snapshots(Bound::Small) };
    let system = with_fault(Fault::SnapshotLacksLastCommand, &[], system);
    find("State Machine Safety", system);
}

#[test]
fn finds_commands_corrupted_in_transit() {
    find("Log Matching", with_fault(Fault::NetworkGarblesCommands, &[], systems::slow_disks(Bound::Small)));
}

#[test]
fn finds_priority_transfer_during_membership_change() {
    let system = System { ignored_rules: &[], ..systems::priority_and_older_leader(Bound::Small) };
    find("yields to priority", system);
}

#[test]
fn finds_divergence_if_the_cluster_id_suffices_to_join() {
    let system = systems::member_of_a_copied_cluster(Bound::Small);
    find("Log Matching", with_fault(Fault::LeaderTrustsClusterId, &[], system));
}

#[test]
fn finds_divergence_if_an_unfinished_addition_suffices_to_join() {
    let system = systems::newcomer_of_another_cluster(Bound::Small);
    find("Log Matching", with_fault(Fault::NewcomerTrustsEveryLeader, &[], system));
}

// ---- rules that only a faulty engine could violate are checked on corrupted states

/// The rule that node 1 violates after `corrupt` has changed the initial state of three nodes.
fn rule_broken_by(corrupt: impl Fn(&System, &mut State)) -> Option<Rule> {
    let system = System::new("corrupted");
    let mut state = system.init_states().remove(0);
    let before = Before::of(state.node(1));
    corrupt(&system, &mut state);
    system.check(&mut state, 1, &before);
    state.violation.map(|violation| violation.rule)
}

fn corrupt_log(node: &mut Node, change: impl Fn(&mut Vec<Entry<Test>>)) {
    let mut entries = node.view.entries().to_vec();
    change(&mut entries);
    node.view = Arc::new(Disk::new(node.disk.hard_state, entries));
}

#[test]
fn rules_hold_in_the_initial_state() {
    assert_eq!(rule_broken_by(|_, _| {}), None);
}

#[test]
fn finds_leader_dropping_an_entry() {
    let violated = rule_broken_by(|_, state| {
        corrupt_log(state.node_mut(1), |entries| {
            entries.pop();
        });
    });
    assert_eq!(violated, Some(Rule::LeaderAppendOnly));
}

#[test]
fn finds_two_uncommitted_changes() {
    let violated = rule_broken_by(|_, state| {
        corrupt_log(state.node_mut(1), |entries| {
            let membership = entries[0].payload.clone();
            let next = |index| Entry::new(LogId::new(2, index), membership.clone());
            entries.extend([next(3), next(4)]);
        });
    });
    assert_eq!(violated, Some(Rule::OneChangeAtATime));
}

#[test]
fn finds_diverged_state_machine() {
    let violated = rule_broken_by(|_, state| {
        Arc::make_mut(&mut state.node_mut(1).machine).commands.push((LogId::new(2, 2), 5));
    });
    assert_eq!(violated, Some(Rule::StateMachineSafety));
}

/// States are equal under a permutation of interchangeable nodes, and differ otherwise.
#[test]
fn fingerprints_ignore_only_node_permutations() {
    let system =
        System { budget: Budget { timeouts: 1, ..Budget::default() }, ..systems::slow_disks(Bound::Small) };
    let first = system.init_states().remove(0);
    let after = |id| system.next_state(&first, Action::Timeout(id)).expect("the timeout changes the state");
    assert!(after(2) == after(3), "nodes 2 and 3 are interchangeable");
    let restarted =
        System { budget: Budget { crashes: 1, ..Budget::default() }, ..systems::crashes(Bound::Small) };
    let first = restarted.init_states().remove(0);
    let leader = restarted
        .next_state(&first, Action::Restart { node: 1, parts: 0 })
        .expect("the restart changes the state");
    let follower = restarted
        .next_state(&first, Action::Restart { node: 2, parts: 0 })
        .expect("the restart changes the state");
    assert!(leader != follower, "node 1 led");
}
