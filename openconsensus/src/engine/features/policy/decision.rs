//! Who should lead: a pure function from a leader's troubles and the conditions of its voters to one
//! decision.
//!
//! A leader gives up leadership only to a voter that may do better. If it sees none, it may itself be
//! partitioned: for example, only its own link to a required zone is down. It then invites the voters that it
//! does reach to a [trial election](super::trial_election), which shows whether they reach more members.

use std::cmp::Reverse;
use std::time::Duration;

use crate::engine::millis;
use crate::monitoring::health::condition::{Holds, Lag, Reach};
use crate::monitoring::health::{HealthFault, PeerStatus};
use crate::types::Index;

use super::trial_election::Purpose;

/// A reason to give up leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    NoQuorum,
    DiskStalled,
    /// The commit index does not advance or, on a witness, no full voter catches up in time. `is_stalled`
    /// means that no further entry reaches a quorum.
    CommitLate {
        is_stalled: bool,
    },
    /// What `CommitLate` means on a witness from which no full voter can catch up.
    WitnessStuck,
    Witness,
    /// A majority has another state, so this leader serves no client.
    Diverged,
    /// Committed entries after `applied` have waited for `delay`.
    ApplyLate {
        fault: HealthFault,
        delay: Duration,
        applied: Index,
    },
    /// A store is slow, and another voter would serve writes much faster.
    Outpaced(HealthFault),
    DiskFull,
    /// A peer needs a snapshot, and builds keep failing.
    CannotBuild,
    /// Clients cannot reach this leader at its address in the membership.
    Moved,
    /// Too few zones accept entries, but enough might with the members that this leader cannot reach.
    ZonesCutOff,
    /// Its elections are paused, and it has campaigned only because no other voter won.
    Paused,
    /// The claimant has a higher priority, and may take over now.
    Outranked,
}

/// The state of the leader's own transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    None,
    /// One is in progress, or the leader is too new to begin one.
    Running,
    /// One has just failed, and the writes that it held proceed first.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision<I> {
    Stay,
    /// Stay, and ask these voters to show that they could do better.
    Invite(Vec<(I, Purpose)>),
    /// Transfer leadership to the first of these voters, and fall back on the others.
    Transfer(Trouble, Vec<I>),
    /// Stop leading at once, and tell this voter to campaign.
    StepDown(Trouble, Option<I>),
}

pub(super) struct Situation<'a, I> {
    /// The most serious first.
    pub(super) troubles: &'a [Trouble],
    pub(super) voters: &'a [(I, PeerStatus)],
    /// Those that would serve writes much faster.
    pub(super) faster: &'a [I],
    /// Those that have recently declined a transfer.
    pub(super) declined: &'a [I],
    /// The leader that transferred leadership to this one.
    pub(super) predecessor: Option<I>,
    /// The voters that a witness has followed, the latest last.
    pub(super) former_leaders: &'a [I],
    /// The voter that has just passed a trial election.
    pub(super) claimant: Option<I>,
    pub(super) attempt: Attempt,
    /// How often in a row leadership has returned to this node soon after it resigned.
    pub(super) returns: usize,
}

/// The ids of the `voters` that `admits` selects, from best to worst.
pub(in crate::engine) fn ranked<I: Copy + Ord>(
    voters: &[(I, PeerStatus)],
    admits: impl Fn(I, &PeerStatus) -> bool,
) -> Vec<I> {
    best_first(voters.iter().filter(|(id, peer)| admits(*id, peer)).collect())
}

/// Separate from [`ranked`], so that the sort is not compiled for each predicate.
fn best_first<I: Copy + Ord>(mut voters: Vec<&(I, PeerStatus)>) -> Vec<I> {
    voters.sort_by_key(|(id, peer)| Reverse((peer.rank(), *id)));
    voters.into_iter().map(|(id, _)| *id).collect()
}

/// The voter to tell to campaign at once: the best that may win. Each of the `returns` of leadership to this
/// node moves the choice one rank down, or two sick voters could keep choosing each other. A witness
/// qualifies only while another full voter is alive, since it could otherwise only return leadership.
pub(in crate::engine) fn immediate_successor<I: Copy + Ord>(
    voters: &[(I, PeerStatus)],
    returns: usize,
) -> Option<I> {
    voters.iter().find(|(_, peer)| !peer.is_witness && peer.is_active() && peer.reach != Reach::Presumed)?;
    // The leader cannot wait for a voter to catch up, so the longest log counts for more than a priority.
    // A paused voter with the longest log would neither elect another nor campaign by itself.
    let has_choice = voters.iter().any(|(_, peer)| is_willing(peer) && peer.holds == Holds::All);
    let mut voters = voters.to_vec();
    for (_, peer) in &mut voters {
        peer.priority = 0;
        peer.has_paused_elections &= has_choice;
    }
    ranked(&voters, |_, peer| peer.may_win()).into_iter().cycle().nth(returns)
}

/// Whether `voter` could lead in place of one whose elections are paused.
fn is_willing(voter: &PeerStatus) -> bool {
    voter.is_fit() && voter.is_healthy() && !voter.has_paused_elections
}

/// The full voters that a witness can catch up: the healthy ones, if there are any. Its predecessor has given
/// up leadership for a reason, even if no report says so yet.
pub(super) fn after_witness<I: Copy + Ord>(voters: &[(I, PeerStatus)], predecessor: Option<I>) -> Vec<I> {
    let can_catch_up = |peer: &PeerStatus| !peer.is_witness && peer.can_acknowledge();
    let healthy = ranked(voters, |id, peer| {
        can_catch_up(peer) && peer.is_reachable() && peer.is_healthy() && Some(id) != predecessor
    });
    if healthy.is_empty() { ranked(voters, |_, peer| can_catch_up(peer)) } else { healthy }
}

impl<I: Copy + Ord> Situation<'_, I> {
    /// The remedy for the most serious trouble that has one. An invitation is the last resort.
    pub(super) fn decide(&self) -> Decision<I> {
        let mut fallback = Decision::Stay;
        for trouble in self.troubles {
            match self.remedy(*trouble) {
                Decision::Stay => {}
                Decision::Invite(voters) if voters.is_empty() || fallback != Decision::Stay => {}
                invitation @ Decision::Invite(_) => fallback = invitation,
                decision @ (Decision::Transfer(..) | Decision::StepDown(..)) => return decision,
            }
        }
        fallback
    }

    fn remedy(&self, trouble: Trouble) -> Decision<I> {
        let full = |admits: &dyn Fn(&PeerStatus) -> bool| {
            ranked(self.voters, |_, peer| !peer.is_witness && admits(peer))
        };
        match trouble {
            Trouble::NoQuorum | Trouble::WitnessStuck => Decision::StepDown(trouble, None),
            Trouble::DiskStalled => {
                let successor = immediate_successor(self.voters, self.returns)
                    .filter(|_| self.attempt != Attempt::Running);
                Decision::StepDown(trouble, successor)
            }
            _ if self.attempt == Attempt::Running => Decision::Stay,
            Trouble::CommitLate { .. } => self.replace_stuck_leader(trouble),
            Trouble::Witness => self.replace_witness(),
            Trouble::ApplyLate { delay, applied, fault } => {
                let is_faster =
                    |peer: &PeerStatus| peer.is_prompt() && millis(2 * peer.health().apply_delay_ms) <= delay;
                // A voter whose report has not arrived may be working on the same long command.
                let is_better = |peer: &PeerStatus| is_faster(peer) && Some(applied) < peer.health().applied;
                // A diverged voter declines a transfer, but serves once it is elected.
                let may_serve =
                    |peer: &PeerStatus| peer.has_diverged() && peer.can_take_over() && is_better(peer);
                let yields =
                    fault == HealthFault::ApplyStalled && self.voters.iter().any(|(_, it)| may_serve(it));
                self.transfer_or_step_down(trouble, &|_, peer| is_better(peer))
                    .or(yields.then_some(Decision::StepDown(trouble, None)))
                    .unwrap_or_else(|| self.make_way(trouble, is_faster))
            }
            Trouble::Diverged => self.replace_diverged_leader(),
            Trouble::Outpaced(_) => self
                .transfer_or_step_down(trouble, &|id, peer| self.faster.contains(&id) && peer.is_healthy())
                .unwrap_or(Decision::Stay),
            Trouble::DiskFull | Trouble::CannotBuild => {
                let is_better = |peer: &PeerStatus| {
                    peer.is_healthy() && (trouble == Trouble::DiskFull || self.may_build(peer))
                };
                self.transfer(
                    trouble,
                    full(&|peer| peer.is_fit() && is_better(peer) && peer.report.is_some()),
                )
                .unwrap_or_else(|| self.make_way(trouble, is_better))
            }
            // Only the application knows which of the voters that respond have moved too, so it transfers to
            // them itself.
            Trouble::Moved => self.make_way(trouble, |_| false),
            Trouble::ZonesCutOff => self.accept_claim(trouble).unwrap_or_else(|| {
                let could_lead = |peer: &PeerStatus| !peer.is_witness && peer.is_log_current();
                self.invite(|peer| Some(if could_lead(peer) { Purpose::Lead } else { Purpose::ShowQuorum }))
            }),
            Trouble::Paused => self
                .transfer(trouble, full(&|peer| is_willing(peer) && peer.report.is_some()))
                .unwrap_or(Decision::Stay),
            Trouble::Outranked => {
                let is_better = |peer: PeerStatus| peer.is_fit() && peer.is_healthy();
                let claimant = self.claimant.filter(|id| self.condition(*id).is_some_and(is_better));
                claimant.map_or(Decision::Stay, |id| Decision::Transfer(trouble, vec![id]))
            }
        }
    }

    fn replace_witness(&self) -> Decision<I> {
        let mut voters = after_witness(self.voters, self.predecessor);
        // Prefer the voter that has not led for the longest time. The leader that has just failed is
        // the first to have the whole log, and may not know that its links are too slow.
        let recency = |id: &I| self.former_leaders.iter().position(|leader| leader == id);
        let least_recent = voters.iter().map(recency).min().flatten();
        voters.retain(|id| recency(id) == least_recent);
        let has_choice = voters.iter().filter_map(|id| self.condition(*id)).any(|peer| is_willing(&peer));
        let is_ready =
            |peer: PeerStatus| peer.holds == Holds::All && !(has_choice && peer.has_paused_elections);
        voters.retain(|id| self.condition(*id).is_some_and(is_ready));
        self.transfer(Trouble::Witness, voters).unwrap_or(Decision::Stay)
    }

    /// Any full voter that serves clients does better, even one whose disk is full. One that has declined a
    /// transfer may still campaign once there is no leader.
    fn replace_diverged_leader(&self) -> Decision<I> {
        let is_better = |peer: &PeerStatus| peer.is_prompt() && !peer.has_diverged();
        let voters = ranked(self.voters, |_, peer| {
            !peer.is_witness && peer.can_take_over() && peer.report.is_some() && is_better(peer)
        });
        if !voters.is_empty() && voters.iter().all(|id| self.declined.contains(id)) {
            return Decision::StepDown(Trouble::Diverged, None);
        }
        self.transfer(Trouble::Diverged, voters)
            .unwrap_or_else(|| self.make_way(Trouble::Diverged, is_better))
    }

    /// Whether `voter` reports no failed or stalled build, and has the entries to lead or can get them from a
    /// witness.
    fn may_build(&self, voter: &PeerStatus) -> bool {
        !matches!(voter.reported_fault(), Some(HealthFault::SnapshotFailing | HealthFault::SnapshotStalled))
            && (!voter.needs_snapshot() || self.voters.iter().any(|(_, peer)| peer.has_entries_for(voter)))
    }

    /// Transfers leadership to a full voter that `is_better`. If all such voters acknowledge entries late, a
    /// transfer would wait for them, so the leader steps down instead.
    fn transfer_or_step_down(
        &self,
        trouble: Trouble,
        is_better: &dyn Fn(I, &PeerStatus) -> bool,
    ) -> Option<Decision<I>> {
        let overdue = ranked(self.voters, |id, peer| {
            !peer.is_witness && is_better(id, peer) && peer.lag == Lag::Overdue && peer.may_win()
        });
        self.transfer(trouble, ranked(self.voters, |id, peer| peer.is_fit() && is_better(id, peer)))
            .or_else(|| Some(Decision::StepDown(trouble, Some(*overdue.first()?))))
    }

    /// Replaces a leader that cannot commit. A transfer would need the links that carry no entries, so the
    /// leader steps down. If it sees a successor that can win, it asks for no trial election: links may carry
    /// pre-votes and heartbeats but no entries, and only a leader sends entries.
    fn replace_stuck_leader(&self, trouble: Trouble) -> Decision<I> {
        if self.troubles.contains(&Trouble::Witness) {
            let ready = ranked(self.voters, |_, peer| {
                !peer.is_witness && peer.is_active() && peer.holds == Holds::All
            });
            if let Some(decision) = self.transfer(trouble, ready) {
                return decision;
            }
            if after_witness(self.voters, self.predecessor).is_empty() {
                return Decision::StepDown(Trouble::WitnessStuck, None);
            }
        }
        match (immediate_successor(self.voters, self.returns), self.claimant) {
            (Some(successor), _) => Decision::StepDown(trouble, Some(successor)),
            (None, Some(claimant)) => self.step_down_for(trouble, claimant),
            (None, None) if self.voters.iter().any(|(_, peer)| peer.reach == Reach::Silent) => {
                self.invite(|_| Some(Purpose::ShowQuorum))
            }
            (None, None) => Decision::Stay,
        }
    }

    /// Gives up leadership if a full voter may be `better` than the leader, and a witness or a lagging voter
    /// shows that the others could elect it.
    fn make_way(&self, trouble: Trouble, better: impl Fn(&PeerStatus) -> bool) -> Decision<I> {
        // A silent voter might respond to another leader.
        let may_be_better =
            |peer: &PeerStatus| peer.reach == Reach::Silent || peer.is_active() && better(peer);
        if !self.voters.iter().any(|(_, peer)| !peer.is_witness && may_be_better(peer)) {
            return Decision::Stay;
        }
        // With a full disk the leader appends nothing, so no late commit shows that its links carry no
        // entries.
        let may_get_no_entries = |peer: &PeerStatus| {
            trouble == Trouble::DiskFull && !matches!(peer.lag, Lag::None | Lag::Snapshot)
        };
        let is_invited = |peer: &PeerStatus| {
            peer.is_witness || better(peer) && (may_get_no_entries(peer) || self.needs_silent_witness(peer))
        };
        self.accept_claim(trouble)
            .unwrap_or_else(|| self.invite(|peer| is_invited(peer).then_some(Purpose::ShowQuorum)))
    }

    /// Whether a silent witness has the entries that `voter` lacks, and no full voter is up to date. The
    /// witness may miss its invitation, but `voter` can show the same quorum. In other cases, a step-down
    /// would abort its snapshot in vain.
    fn needs_silent_witness(&self, voter: &PeerStatus) -> bool {
        let mut peers = self.voters.iter().map(|(_, peer)| peer);
        peers.clone().all(|peer| peer.is_witness || !peer.can_acknowledge())
            && peers.any(|peer| peer.is_witness && peer.reach == Reach::Silent && peer.has_entries_for(voter))
    }

    fn invite(&self, purpose: impl Fn(&PeerStatus) -> Option<Purpose>) -> Decision<I> {
        let able = self.voters.iter().filter(|(_, peer)| peer.is_reachable() && peer.is_prompt());
        Decision::Invite(able.filter_map(|(id, peer)| Some((*id, purpose(peer)?))).collect())
    }

    /// Transfers leadership to the claimant, if there is one. If its log lags, a transfer would wait for it,
    /// so the leader steps down instead.
    fn accept_claim(&self, trouble: Trouble) -> Option<Decision<I>> {
        let claimant = self.claimant?;
        Some(match self.condition(claimant)?.lag {
            Lag::None => Decision::Transfer(trouble, vec![claimant]),
            Lag::Overdue | Lag::Far | Lag::Snapshot | Lag::SnapshotFailing => {
                self.step_down_for(trouble, claimant)
            }
        })
    }

    fn step_down_for(&self, trouble: Trouble, claimant: I) -> Decision<I> {
        let may_win = self.condition(claimant).is_some_and(|peer| peer.may_win());
        Decision::StepDown(trouble, may_win.then_some(claimant))
    }

    fn transfer(&self, trouble: Trouble, mut voters: Vec<I>) -> Option<Decision<I>> {
        voters.retain(|id| !self.declined.contains(id));
        (self.attempt == Attempt::None && !voters.is_empty()).then_some(Decision::Transfer(trouble, voters))
    }

    fn condition(&self, id: I) -> Option<PeerStatus> {
        self.voters.iter().find_map(|(voter, peer)| (*voter == id).then_some(*peer))
    }
}

#[cfg(test)]
mod tests;
