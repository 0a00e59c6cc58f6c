//! Tables of situations and their decisions.

use super::*;

const LATE: Trouble = Trouble::CommitLate { is_stalled: true };
const APPLY: Trouble =
    Trouble::ApplyLate { fault: HealthFault::ApplyStalled, delay: Duration::from_secs(5), applied: 90 };

/// Node 1 leads, and `voters` describes the nodes from 2 on. A voter may also be the `claimant` or the
/// `predecessor`, and have led `earlier` or `lately`.
fn decide(troubles: &[Trouble], voters: &str, attempt: Attempt, returns: usize) -> String {
    let words = || (2_u64..).zip(voters.split(','));
    let marked = |mark| words().find_map(|(id, words)| words.contains(mark).then_some(id));
    let condition = |words: &str| {
        PeerStatus::of(
            &words
                .replace("claimant", "")
                .replace("predecessor", "")
                .replace("earlier", "")
                .replace("lately", "")
                .replace("faster", "")
                .replace("declined", ""),
        )
    };
    let voters: Vec<_> = words().map(|(id, words)| (id, condition(words))).collect();
    let (predecessor, claimant) = (marked("predecessor"), marked("claimant"));
    let former_leaders = &Vec::from_iter(["earlier", "lately"].into_iter().filter_map(marked));
    let faster = &Vec::from_iter(marked("faster"));
    match (Situation {
        troubles,
        voters: &voters,
        faster,
        declined: &Vec::from_iter(marked("declined")),
        predecessor,
        former_leaders,
        claimant,
        attempt,
        returns,
    })
    .decide()
    {
        Decision::Stay => "stay".into(),
        Decision::Invite(voters) => format!("invite {voters:?}"),
        Decision::Transfer(_, voters) => format!("transfer to {voters:?}"),
        Decision::StepDown(Trouble::WitnessStuck, _) => "stuck".into(),
        Decision::StepDown(_, Some(successor)) => format!("step down for {successor}"),
        Decision::StepDown(_, None) => "step down".into(),
    }
}

fn check(troubles: &[Trouble], rows: &[(&str, &str)]) {
    for (voters, expected) in rows {
        assert_eq!(decide(troubles, voters, Attempt::None, 0), *expected, "{troubles:?} with {voters}");
    }
}

#[test]
fn outpaced_leader_transfers_only_to_a_faster_voter_that_can_win() {
    check(
        &[Trouble::Outpaced(HealthFault::DiskSlow)],
        &[
            ("preferred, faster", "transfer to [3]"),
            ("ok, ok", "stay"),
            ("ok, faster witness", "stay"),
            ("ok, faster full", "stay"),
            ("ok, faster far", "stay"),
            ("ok, faster committed overdue", "step down for 3"),
            ("ok, faster trailing overdue", "stay"),
        ],
    );
}

#[test]
fn leader_that_cannot_serve_at_all_steps_down() {
    check(&[], &[("ok, claimant preferred", "stay")]);
    check(&[Trouble::NoQuorum, APPLY], &[("ok, silent", "step down")]);
    check(&[Trouble::DiskStalled], &[("ok, stalled", "step down for 2"), ("silent, witness", "step down")]);
}

#[test]
fn leader_that_cannot_commit_steps_down_only_for_a_voter_that_may_win() {
    check(
        &[LATE],
        &[
            ("ok, committed preferred", "step down for 2"),
            ("stalled, witness", "step down for 2"),
            ("trailing, witness", "step down for 3"),
            ("trailing, far", "stay"),
            ("hung, witness", "stay"),
            ("silent, witness", "invite [(3, ShowQuorum)]"),
            ("silent, witness claimant", "step down for 3"),
            ("silent, far", "invite [(3, ShowQuorum)]"),
            ("snapshot, witness silent", "invite [(2, ShowQuorum)]"),
            ("silent, far claimant", "step down"),
        ],
    );
    let successors = [0, 1, 2].map(|returns| decide(&[LATE], "ok, committed", Attempt::None, returns));
    assert_eq!(successors, ["step down for 2", "step down for 3", "step down for 2"]);
}

#[test]
fn leader_that_applies_late_transfers_to_a_faster_voter_or_a_witness() {
    check(
        &[APPLY],
        &[
            ("ok, preferred, stalled, overdue", "transfer to [3, 2]"),
            ("full, witness", "transfer to [2]"),
            ("trailing overdue, committed overdue", "step down for 3"),
            ("sluggish, stalled, mute, silent", "stay"),
            ("sluggish, witness", "stay"),
            ("wiped, witness", "stay"),
            ("snapshot, witness", "invite [(3, ShowQuorum)]"),
            ("snapshot, witness silent", "invite [(2, ShowQuorum)]"),
            ("snapshot claimant, witness silent", "step down"),
            ("snapshot, witness silent purged", "stay"),
            ("snapshot, sluggish, sluggish, witness silent", "stay"),
            ("snapshot stalled, witness silent", "stay"),
            ("silent stalled, witness", "invite [(3, ShowQuorum)]"),
            ("silent, witness claimant", "transfer to [3]"),
            ("stalled, witness claimant", "stay"),
        ],
    );
}

#[test]
fn moved_leader_turns_to_a_witness_only_while_a_full_voter_is_silent() {
    check(
        &[Trouble::Moved],
        &[
            ("silent, witness", "invite [(3, ShowQuorum)]"),
            ("silent, witness claimant", "transfer to [3]"),
            ("ok, witness", "stay"),
            ("ok, silent", "stay"),
        ],
    );
}

#[test]
fn leader_with_a_full_disk_transfers_only_to_a_voter_with_space() {
    check(
        &[Trouble::DiskFull],
        &[
            ("full, ok", "transfer to [3]"),
            ("full, full", "stay"),
            ("full, witness", "stay"),
            ("snapshot, silent", "stay"),
            ("trailing overdue, silent", "invite [(2, ShowQuorum)]"),
            ("silent, witness", "invite [(3, ShowQuorum)]"),
        ],
    );
}

#[test]
fn diverged_leader_stays_only_if_no_other_voter_can_serve() {
    check(
        &[Trouble::Diverged],
        &[
            ("diverged preferred, full", "transfer to [3]"),
            ("diverged, stalled", "stay"),
            ("declined, silent", "step down"),
            ("diverged, witness", "stay"),
            ("snapshot, silent", "stay"),
            ("silent, witness", "invite [(3, ShowQuorum)]"),
        ],
    );
    for trouble in [APPLY, Trouble::DiskFull, Trouble::CannotBuild, Trouble::Paused] {
        check(&[trouble], &[("ok, diverged preferred", "transfer to [2]")]);
    }
}

#[test]
fn leader_that_cannot_build_transfers_only_to_a_voter_that_may() {
    check(
        &[Trouble::CannotBuild],
        &[
            ("snapshot, unbuilt, full, ok", "transfer to [5]"),
            ("snapshot, unbuilt", "stay"),
            ("snapshot, witness", "invite [(3, ShowQuorum)]"),
            ("snapshot, witness purged", "stay"),
        ],
    );
}

#[test]
fn leader_without_zones_waits_for_a_voter_to_show_its_reach() {
    check(
        &[Trouble::ZonesCutOff],
        &[
            ("ok, stalled, far, witness, silent", "invite [(2, Lead), (4, ShowQuorum), (5, ShowQuorum)]"),
            ("claimant, silent", "transfer to [2]"),
            ("claimant committed overdue, silent", "step down for 2"),
        ],
    );
    check(&[APPLY, Trouble::ZonesCutOff], &[("ok, silent", "transfer to [2]")]);
}

#[test]
fn witness_waits_for_a_healthy_voter_as_long_as_one_catches_up() {
    check(
        &[Trouble::Witness],
        &[
            ("ok, committed", "transfer to [2]"),
            ("deposed, far", "stay"),
            ("mute, new", "transfer to [2]"),
            ("lately mute, new", "stay"),
            ("predecessor, new", "stay"),
            ("predecessor, ok", "transfer to [3]"),
            ("lately, committed", "stay"),
            ("lately, silent", "transfer to [2]"),
            ("lately, earlier", "transfer to [3]"),
            ("ok, earlier, lately", "transfer to [2]"),
            ("stalled, snapshot", "transfer to [2]"),
            ("full, silent", "transfer to [2]"),
        ],
    );
    check(
        &[LATE, Trouble::Witness],
        &[
            ("deposed, far", "transfer to [2]"),
            ("far, witness", "step down for 3"),
            ("snapshot, silent", "stuck"),
        ],
    );
}

#[test]
fn leader_transfers_to_a_priority_only_if_that_voter_is_fit() {
    let rows = [
        ("claimant, ok", "transfer to [2]"),
        ("claimant outpaced, ok", "transfer to [2]"),
        ("claimant overdue, ok", "stay"),
        ("claimant full, ok", "stay"),
    ];
    check(&[Trouble::Outranked], &rows);
}

#[test]
fn transfer_in_progress_is_awaited_and_a_failed_one_is_not_repeated_at_once() {
    for (trouble, running, failed) in [
        (Trouble::DiskStalled, "step down", "step down for 2"),
        (LATE, "stay", "step down for 2"),
        (Trouble::Witness, "stay", "stay"),
        (APPLY, "stay", "invite [(3, ShowQuorum)]"),
    ] {
        let decisions =
            [Attempt::Running, Attempt::Failed].map(|it| decide(&[trouble], "ok, witness", it, 0));
        assert_eq!(decisions, [running, failed], "{trouble:?}");
    }
}

#[test]
fn paused_voter_succeeds_only_if_no_other_can() {
    for trouble in [APPLY, Trouble::DiskFull, Trouble::CannotBuild] {
        check(&[trouble], &[("ok, paused preferred", "transfer to [2, 3]")]);
    }
    for trouble in [LATE, Trouble::DiskStalled] {
        check(&[trouble], &[("ok, paused", "step down for 2"), ("committed, paused", "step down for 3")]);
    }
    check(
        &[Trouble::Witness],
        &[
            ("ok, paused", "transfer to [2]"),
            ("committed, paused", "stay"),
            ("committed overdue, paused", "transfer to [3]"),
        ],
    );
}

#[test]
fn voter_that_has_declined_gets_no_transfer() {
    for trouble in [APPLY, Trouble::DiskFull, Trouble::CannotBuild] {
        check(&[trouble], &[("ok, declined", "transfer to [2]"), ("stalled, declined", "stay")]);
    }
}
