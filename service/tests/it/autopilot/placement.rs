//! The pure policy with witnesses and zones, judged by trying every set of failures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use openconsensus::Membership;
use openconsensus_memstore::kv::Kv;
use openconsensus_service::Autopilot;
use openconsensus_service::autopilot::{Decision, Status, View};

use super::oracle::staying;

const STABLE: Status = Status::Healthy(Duration::from_secs(10));
const DEAD: Status = Status::Down(Duration::from_mins(5));

#[derive(Clone, Debug)]
pub(super) struct Layout {
    members: BTreeSet<u64>,
    voters: BTreeSet<u64>,
    witnesses: BTreeSet<u64>,
    zones: BTreeMap<u64, String>,
    commit_zones: usize,
}

impl Layout {
    /// The members once the change in progress is complete.
    pub(super) fn of(membership: &Membership<Kv>) -> Self {
        let members = staying(membership);
        Self {
            voters: membership.voters().clone(),
            witnesses: members.iter().copied().filter(|id| membership.is_witness(*id)).collect(),
            zones: members.iter().filter_map(|id| Some((*id, membership.zone(*id)?.to_owned()))).collect(),
            commit_zones: membership.commit_zones() as usize,
            members,
        }
    }

    fn of_view(view: &View) -> Self {
        Self {
            members: view.voters.keys().chain(view.learners.keys()).copied().collect(),
            voters: view.voters.keys().copied().collect(),
            witnesses: view.witnesses.clone(),
            zones: view.zones.clone(),
            commit_zones: view.commit_zones as usize,
        }
    }

    fn commits_without(&self, is_lost: impl Fn(&u64) -> bool) -> bool {
        let voters = || self.voters.iter().filter(|id| !is_lost(id));
        let is_full = |id: &&u64| !self.witnesses.contains(id);
        let left = self.members.iter().filter(|id| !is_lost(id)).filter(is_full);
        let zones = || left.filter_map(|id| self.zones.get(id)).collect::<BTreeSet<_>>().len();
        self.voters.len() < 2 * voters().count()
            && voters().any(|id| is_full(&id))
            && (self.commit_zones <= 1 || self.commit_zones <= zones())
    }

    /// Whether it survives the loss of any one node, of any two, and of any one zone.
    fn survives(&self) -> [bool; 3] {
        let all = || self.members.iter();
        [
            all().all(|one| self.commits_without(|id| id == one)),
            all().all(|one| all().all(|other| self.commits_without(|id| id == one || id == other))),
            all().all(|one| {
                let zone = self.zones.get(one);
                self.commits_without(|id| id == one || zone.is_some() && self.zones.get(id) == zone)
            }),
        ]
    }

    pub(super) fn check_change(&self, after: &Self, target: usize) -> Result<(), &'static str> {
        // A standby is used up by its promotion.
        let before = Self { members: &self.members - &(&after.voters - &self.voters), ..self.clone() };
        let ([one, two, zone], [still_one, still_two, still_zone]) = (before.survives(), after.survives());
        let full = |layout: &Self| (&layout.voters - &layout.witnesses).len();
        let promotes_witness = !(&after.voters - &self.voters).is_disjoint(&after.witnesses);
        let grows = self.voters.len() < after.voters.len();
        if one && !still_one || two && !still_two && 5 <= target {
            Err("survives fewer failures")
        } else if zone && !still_zone {
            Err("no longer survives the loss of a zone")
        } else if promotes_witness && full(after) < full(self) {
            Err("puts a witness in place of a full voter")
        } else if promotes_witness && grows && 2 * full(after) < after.voters.len() {
            Err("gives witnesses a quorum")
        } else {
            Ok(())
        }
    }
}

/// Members with the ids 1, 2, and so on. A letter is a zone, and a capital a witness; `-` has no zone. `!`
/// marks the previous one as dead.
fn view(voters: &str, learners: &str, commit_zones: u32) -> View {
    let (mut view, mut id) = (View::default(), 0);
    view.commit_zones = commit_zones;
    for (places, members) in [(voters, &mut view.voters), (learners, &mut view.learners)] {
        for place in places.chars() {
            id += u64::from(place != '!');
            members.insert(id, if place == '!' { DEAD } else { STABLE });
            view.zones.extend(place.is_alphabetic().then(|| (id, place.to_lowercase().collect())));
            view.witnesses.extend(place.is_uppercase().then_some(id));
        }
    }
    view
}

#[test]
fn witnesses_and_zones_decide_between_candidates() {
    let promote = |ids: &[u64]| Some(Decision::Promote(ids.iter().copied().collect()));
    let replace = |voter, learner| Some(Decision::Replace { voter, learner });
    for (target, voters, learners, commit_zones, expected) in [
        (3, "a", "Cb", 1, promote(&[2, 3])),
        (3, "a", "BC", 1, None),
        (3, "a", "Cbc", 1, promote(&[3, 4])),
        (3, "a", "-abC", 1, promote(&[4, 5])),
        (3, "a", "aa", 1, promote(&[2, 3])),
        (5, "abc", "aa", 1, None),
        (5, "abc", "aaB", 1, promote(&[4, 6])),
        (3, "abc!", "a-c", 1, replace(3, 6)),
        (3, "abc!", "aC", 1, None),
        (3, "aab!", "ab", 1, replace(3, 5)),
        (3, "abC!", "cC", 1, replace(3, 5)),
        (3, "abC!", "Ac", 1, replace(3, 5)),
        (3, "abc!", "-", 2, None),
        (3, "aab!", "b", 2, replace(3, 4)),
        // Nothing commits, so the change would take effect at some later time.
        (3, "ab!C", "a", 2, None),
        (3, "a!a!bca", "", 1, Some(Decision::RemoveVoters([1, 2].into()))),
        (3, "ab!c!DE", "", 1, Some(Decision::RemoveVoters([2].into()))),
        (3, "abC", "d!", 2, None),
        (3, "abC", "d!e!", 2, Some(Decision::RemoveLearners([4].into()))),
    ] {
        let decision = Autopilot::new(target).unwrap().decide(&view(voters, learners, commit_zones));
        assert_eq!(decision, expected, "{target}: {voters} and {learners} with {commit_zones}");
    }
}

#[test]
fn no_change_reduces_what_the_cluster_survives_and_an_equal_standby_is_always_used() {
    let mut rng = Rng::with_seed(1);
    let mut changes = 0;
    for _ in 0..1000 {
        let mut places = |count| -> String {
            let mut place = || {
                [
                    rng.choice(["a", "a", "b", "b", "c", "c", "A", "C", "D", "-"]),
                    rng.choice(["", "", "", "!"]),
                ]
            };
            (0..count).flat_map(|_| place()).flatten().collect()
        };
        let (voters, learners) = (places(1 + changes % 5), places(3));
        let (view, target) = (view(&voters, &learners, rng.u32(1..=2)), 3 + 2 * rng.usize(0..2));
        let (before, case) = (Layout::of_view(&view), format!("{target}: {voters} and {learners}: {view:?}"));
        let Some(decision) = Autopilot::new(target).unwrap().decide(&view) else {
            let place = |id| (view.zones.get(id), view.witnesses.contains(id));
            let has_equal =
                |dead| view.learners.iter().any(|(id, status)| *status == STABLE && place(id) == place(dead));
            let is_due = view.voters.iter().any(|(id, status)| *status == DEAD && has_equal(id));
            let is_dead = |id: &u64| view.voters.get(id).or(view.learners.get(id)) == Some(&DEAD);
            assert!(!is_due || !before.commits_without(is_dead), "{case}");
            continue;
        };
        let mut after = Layout { voters: decision.voters(&view), ..before.clone() };
        after.members = &before.members - &(&before.voters - &after.voters);
        if let Decision::RemoveLearners(ids) = &decision {
            after.members = &after.members - ids;
        }
        assert_eq!(before.check_change(&after, target), Ok(()), "{decision} for {case}");
        changes += 1;
    }
    assert!(300 < changes, "{changes}");
}
