//! The pure policy, on every combination of roles and health of up to seven members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus_service::Autopilot;
use openconsensus_service::autopilot::{Decision, Status, View};

const STABLE: Status = Status::Healthy(Duration::from_secs(10));
const UNSTABLE: Status = Status::Healthy(Duration::from_millis(9_999));
const DOWN: Status = Status::Down(Duration::from_millis(299_999));
const DEAD: Status = Status::Down(Duration::from_mins(5));
const STATUSES: [Status; 5] = [DOWN, STABLE, DEAD, Status::Sick, UNSTABLE];

/// Members with the ids 1, 2, and so on.
fn view(voters: &[Status], learners: &[Status]) -> View {
    let mut view = View::default();
    view.voters = (1..).zip(voters.iter().copied()).collect();
    view.learners = (voters.len() as u64 + 1..).zip(learners.iter().copied()).collect();
    view
}

/// Every view of up to `members_max` members, up to the order of their ids.
fn views(members_max: usize) -> Vec<View> {
    let mut multisets = vec![Vec::new()];
    for status in STATUSES {
        let extend = |set: &Vec<Status>| {
            (0..=members_max - set.len())
                .map(|count| [set.clone(), vec![status; count]].concat())
                .collect::<Vec<_>>()
        };
        multisets = multisets.iter().flat_map(extend).collect();
    }
    multisets.sort_by_key(Vec::len);
    let with_learners = |voters: &Vec<Status>| {
        let fitting = multisets.iter().take_while(|learners| voters.len() + learners.len() <= members_max);
        fitting.map(|learners| view(voters, learners)).collect::<Vec<_>>()
    };
    multisets[1..].iter().flat_map(with_learners).collect()
}

/// The promoted and the removed members.
fn effect(decision: &Decision) -> (BTreeSet<u64>, BTreeSet<u64>) {
    match decision.clone() {
        Decision::Promote(ids) => (ids, BTreeSet::new()),
        Decision::Replace { voter, learner } => ([learner].into(), [voter].into()),
        Decision::RemoveVoters(ids) | Decision::RemoveLearners(ids) | Decision::CancelGoal(ids) => {
            (BTreeSet::new(), ids)
        }
        other => panic!("unknown decision: {other}"),
    }
}

/// How many of the `working` voters must fail until the rest are no majority.
fn failures_to_lose_quorum(voters: &BTreeMap<u64, Status>, working: fn(Status) -> bool) -> usize {
    let working = voters.values().filter(|status| working(**status)).count();
    (0..working).take_while(|failed| voters.len() < 2 * (working - failed)).count()
}

fn is_healthy(status: Status) -> bool {
    matches!(status, Status::Healthy(_))
}

fn is_live(status: Status) -> bool {
    !matches!(status, Status::Down(_))
}

fn count(members: &BTreeMap<u64, Status>, status: Status) -> usize {
    members.values().filter(|member| **member == status).count()
}

fn check_change(target: usize, view: &View, decision: &Decision) -> Result<(), &'static str> {
    let require = |holds: bool, violation| holds.ok_or(violation);
    let (promoted, removed) = effect(decision);
    let status = |id: &u64| view.voters.get(id).or(view.learners.get(id));
    // No member is added or demoted, so this bounds the number of changes.
    require(!promoted.is_empty() || !removed.is_empty(), "changes nothing")?;
    require(promoted.iter().all(|id| view.learners.get(id) == Some(&STABLE)), "promotes an unstable node")?;
    require(removed.iter().all(|id| status(id) == Some(&DEAD)), "removes a node that is not dead")?;

    let (before, mut after) = (&view.voters, view.voters.clone());
    after.retain(|id, _| !removed.contains(id));
    after.extend(promoted.iter().map(|id| (*id, STABLE)));
    require(decision.voters(view).iter().eq(after.keys()), "reports other voters")?;
    require(0 < failures_to_lose_quorum(before, is_live), "acts without a quorum")?;
    for working in [is_healthy, is_live] {
        let (before, after) =
            (failures_to_lose_quorum(before, working), failures_to_lose_quorum(&after, working));
        require(before <= after, "lowers the actual tolerance")?;
    }
    require(before.len().min(target) <= after.len(), "shrinks below the target")?;
    require(after.len() <= before.len().max(target), "grows beyond the target")?;
    require(after.len() <= before.len() || after.len() % 2 == 1, "grows to an even number")
}

fn check_idle(target: usize, view: &View) -> Result<(), &'static str> {
    let (voters, stable) = (view.voters.len(), count(&view.learners, STABLE));
    if failures_to_lose_quorum(&view.voters, is_live) == 0 {
        Ok(())
    } else if 0 < count(&view.voters, DEAD) && (target < voters || 0 < stable) {
        Err("keeps a dead voter")
    } else if voters < target && (2 <= stable || stable == 1 && voters % 2 == 0) {
        Err("does not promote")
    } else if 0 < count(&view.learners, DEAD) {
        Err("keeps a dead learner")
    } else {
        Ok(())
    }
}

#[test]
fn every_decision_is_safe_and_no_repair_is_omitted() {
    let views = views(7);
    assert_eq!(views.len(), 18_656);
    for target in [3, 5] {
        let autopilot = Autopilot::new(target).unwrap();
        for view in &views {
            let decision = autopilot.decide(view);
            let verdict = match &decision {
                Some(decision) => check_change(target, view, decision),
                None => check_idle(target, view),
            };
            assert_eq!(verdict, Ok(()), "target {target}: {decision:?} in {view:?}");
        }
    }
}

#[test]
fn pending_change_is_left_alone_unless_its_new_voter_is_dead() {
    let autopilot = Autopilot::new(3).unwrap();
    for mut view in views(5) {
        for (id, status) in view.learners.clone() {
            view.goal = view.voters.keys().copied().skip(1).chain([id]).collect();
            let is_stuck = status == DEAD && 0 < failures_to_lose_quorum(&view.voters, is_live);
            assert_eq!(
                autopilot.decide(&view),
                is_stuck.then(|| Decision::CancelGoal([id].into())),
                "{view:?}"
            );
        }
        view.goal.clear();
        view.is_changing = true;
        assert_eq!(autopilot.decide(&view), None, "{view:?}");
    }
}

#[test]
fn tolerance_check_rejects_harmful_voters() {
    let keeps = |target, view: &View, voters: &[u64]| {
        Autopilot::new(target).unwrap().keeps_tolerance(view, &voters.iter().copied().collect())
    };
    let three = view(&[STABLE; 3], &[Status::Sick, STABLE]);
    assert!(keeps(3, &three, &[1, 2, 5]));
    assert!(!keeps(3, &three, &[1, 2, 4]), "swaps a healthy voter for a sick one");
    assert!(!keeps(5, &three, &[1, 2, 3, 4]), "enlarges the quorum with a sick voter");
    let five = view(&[STABLE, STABLE, STABLE, DEAD, DEAD], &[]);
    assert!(keeps(3, &five, &[1, 2, 3]));
    assert!(!keeps(5, &five, &[1, 2, 3]), "lowers the nominal tolerance below the target");
    assert!(!keeps(3, &view(&[STABLE; 5], &[]), &[1, 2, 3]), "removes healthy voters");
}

#[test]
fn longest_dead_voter_is_replaced_by_the_longest_stable_learner() {
    let hour = Duration::from_hours(1);
    let view = view(&[STABLE, STABLE, STABLE, DEAD, Status::Down(hour)], &[STABLE, Status::Healthy(hour)]);
    assert_eq!(Autopilot::new(5).unwrap().decide(&view), Some(Decision::Replace { voter: 5, learner: 7 }));
}
