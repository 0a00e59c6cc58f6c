//! Scenarios that the simulator has found.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::{ChangeMembershipError, Config, MembershipChange, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter};

/// If the witness won an election before the removal commits, no member could catch node 2 up.
#[test]
fn last_current_voter_stays_while_the_other_lags_beyond_what_a_witness_retains() {
    for (log_keep_bytes, is_rejected) in [(0, true), (1 << 20, false)] {
        let config = Config { tuning: Tuning { log_keep_bytes, ..Tuning::default() }, ..Config::default() };
        let mut cluster = Cluster::with_layout("abC", 0, config);
        cluster.elect(1);
        cluster.write(1, 7);
        cluster.settle_but(|it: &Letter| it.to == 2 && it.is_append());
        let removal = cluster.change(1, MembershipChange::Remove([1].into()));
        let reply = cluster.reply(removal);
        let has_failed =
            matches!(reply, Some(Reply::ChangeMembershipFailed(ChangeMembershipError::Placement { .. })));
        assert_eq!(has_failed, is_rejected, "{log_keep_bytes} bytes: {reply:?}");
        assert_eq!(cluster.membership(1).is_voter(1), is_rejected);
    }
}

#[test]
fn new_leader_serves_reads_in_a_zone_outage_while_a_change_of_zones_is_pending() {
    let mut cluster = Cluster::with_layout("aab", 2, Config::default());
    cluster.elect(1);
    cluster.crash(3);
    cluster.change(1, MembershipChange::SetZones([(3, "c".to_owned())].into()));
    cluster.settle();
    assert_eq!(cluster.membership(2).zone(3), Some("c"));
    cluster.elect(2);
    let read = cluster.read(2);
    cluster.run(ELECTION_TIMEOUT_MS);
    let committed = cluster.committed(2);
    assert_matches!(cluster.reply(read), Some(Reply::ReadReady { index }) if *index == committed);
}

/// Node 2 alone will remain, and needs a snapshot that the witness cannot send.
#[test]
fn witness_hands_over_to_an_outgoing_voter_if_no_other_can_catch_up() {
    let config = Config { tuning: Tuning { log_keep_bytes: 0, ..Tuning::default() }, ..Config::default() };
    let mut cluster = Cluster::with_layout("abC", 0, config);
    let is_lost = |it: &Letter| it.to == 2 && it.is_append();
    cluster.elect(1);
    cluster.write_many(1, &[7, 8]);
    cluster.run_but(ELECTION_TIMEOUT_MS, is_lost);
    cluster.build_snapshot(3);
    cluster.change(1, MembershipChange::Remove([1, 3].into()));
    cluster.settle_but(is_lost);
    assert!(
        cluster.membership(3).is_joint() && cluster.metrics(2).last.index < cluster.metrics(3).purged.index
    );
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::ForceCampaign);
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.leader(), cluster.commands(2)), (Some(2), vec![7, 8]), "{}", cluster.describe());
}
