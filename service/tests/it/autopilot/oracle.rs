//! Judges each membership change by the faults that the test has injected, not by the health that the leader
//! reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{Membership, RaftMetrics, RoleName};
use openconsensus_memstore::kv::Kv;
use tokio::time::Instant;

use super::placement::Layout;

pub(super) const STABLE_TIME: Duration = Duration::from_secs(2);
pub(super) const DEAD_TIME: Duration = Duration::from_secs(5);
/// A leader notices a link that is up for this long: three heartbeats.
const CONTACT: Duration = Duration::from_millis(300);
/// A leader notices a link that is down for this long: the maximum election timeout and three heartbeats.
const OUTAGE: Duration = Duration::from_millis(900);
/// How much the leader's timers and the oracle's may differ, because both sample.
const SLACK: Duration = Duration::from_millis(200);

/// The history of the connection between two nodes.
struct Link {
    is_up: bool,
    since: Instant,
    /// When it had last been up for `CONTACT`.
    contact_at: Option<Instant>,
    /// When it had last been down for `OUTAGE`.
    outage_at: Option<Instant>,
}

/// The changes that leaders have appended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Changes {
    pub(super) promotions: usize,
    pub(super) replacements: usize,
    pub(super) voter_removals: usize,
    pub(super) learner_removals: usize,
}

impl Changes {
    pub(super) fn total(self) -> usize {
        self.promotions + self.replacements + self.voter_removals + self.learner_removals
    }
}

pub(super) struct Oracle {
    target: usize,
    links: BTreeMap<(u64, u64), Link>,
    /// The previous metrics of each leader, and when its leadership was first seen.
    leaders: BTreeMap<u64, (Arc<RaftMetrics<Kv>>, Instant)>,
    is_next_change_foreign: bool,
    pub(super) changes: Changes,
}

impl Oracle {
    pub(super) fn new(target: usize) -> Self {
        Self {
            target,
            links: BTreeMap::new(),
            leaders: BTreeMap::new(),
            is_next_change_foreign: false,
            changes: Changes::default(),
        }
    }

    /// Announces that the next change is not autopilot's.
    pub(super) fn skip_change(&mut self) {
        self.is_next_change_foreign = true;
    }

    /// Records whether the nodes `low` and `high` can exchange messages in both directions.
    pub(super) fn observe_link(&mut self, now: Instant, low: u64, high: u64, is_up: bool) {
        let new = Link { is_up, since: now, contact_at: None, outage_at: None };
        let link = self.links.entry((low, high)).or_insert(new);
        if link.is_up != is_up {
            (link.is_up, link.since) = (is_up, now);
        } else if is_up && link.since + CONTACT <= now {
            link.contact_at = Some(now);
        } else if !is_up && link.since + OUTAGE <= now {
            link.outage_at = Some(now);
        }
    }

    /// Checks the change that this node has appended as leader since the previous call, if any.
    pub(super) fn observe_node(&mut self, now: Instant, metrics: Arc<RaftMetrics<Kv>>) -> Result<(), String> {
        let previous = self.leaders.remove(&metrics.id).filter(|(before, _)| before.term == metrics.term);
        if let Some((before, since)) = &previous
            && before.membership.log_id != metrics.membership.log_id
            && !std::mem::take(&mut self.is_next_change_foreign)
        {
            let (before, after) = (&before.membership.membership, &metrics.membership.membership);
            self.check(now, metrics.id, now.duration_since(*since), before, after).map_err(|violation| {
                format!("leader {} {violation}: from {before} to {after}", metrics.id)
            })?;
        }
        if metrics.role == RoleName::Leader {
            self.leaders.insert(metrics.id, (metrics, previous.map_or(now, |(_, since)| since)));
        }
        Ok(())
    }

    fn check(
        &mut self,
        now: Instant,
        leader: u64,
        tenure: Duration,
        before: &Membership<Kv>,
        after: &Membership<Kv>,
    ) -> Result<(), &'static str> {
        let require = |holds: bool, violation| holds.ok_or(violation);
        let (promoted, unseated) = (after.voters() - before.voters(), before.voters() - after.voters());
        let removed = &(&staying(before) - &staying(after)) | &unseated;
        require(!removed.contains(&leader), "removed itself")?;
        let link = |id: u64| &self.links[&(id.min(leader), id.max(leader))];

        // A change of health in the last moments cannot have reached the leader, so it counts in favour of
        // the change.
        let is_healthy = |id: u64| match id {
            _ if id == leader => true,
            _ if promoted.contains(&id) => link(id).outage_at != Some(now),
            _ => link(id).contact_at == Some(now),
        };
        let spare = |voters: &BTreeSet<u64>| {
            voters.iter().filter(|id| is_healthy(**id)).count() as isize - (voters.len() / 2 + 1) as isize
        };
        require(spare(before.voters()) <= spare(after.voters()), "lowered the actual tolerance")?;
        let (old, new) = (before.voters().len(), after.voters().len());
        require(old.min(self.target) <= new, "lowered the nominal tolerance")?;
        require(new <= old.max(self.target), "exceeded the target")?;
        if !promoted.is_empty() || !removed.is_empty() {
            Layout::of(before).check_change(&Layout::of(after), self.target)?;
        }

        let is_older = |at: Option<Instant>, time| at.is_none_or(|at| at + time <= now + SLACK);
        let is_stable = |id: &u64| is_older(link(*id).outage_at, STABLE_TIME);
        require(promoted.iter().all(is_stable), "promoted a flapping node")?;
        require(removed.iter().all(|id| is_older(link(*id).contact_at, DEAD_TIME)), "removed a live node")?;
        require(promoted.is_empty() || STABLE_TIME <= tenure + SLACK, "promoted too early in its term")?;
        require(removed.is_empty() || DEAD_TIME <= tenure + SLACK, "removed too early in its term")?;

        match (promoted.is_empty(), unseated.is_empty()) {
            (false, true) => self.changes.promotions += 1,
            (false, false) => self.changes.replacements += 1,
            (true, false) => self.changes.voter_removals += 1,
            (true, true) => self.changes.learner_removals += usize::from(!removed.is_empty()),
        }
        Ok(())
    }
}

pub(super) fn staying(membership: &Membership<Kv>) -> BTreeSet<u64> {
    membership.nodes().keys().copied().filter(|id| !membership.retiring().contains(id)).collect()
}
