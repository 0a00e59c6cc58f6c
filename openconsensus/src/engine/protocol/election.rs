//! Leader election: the election timeout, pre-vote, voting and stepping down.

pub(in crate::engine) mod transfer;

use std::collections::BTreeSet;
use std::time::Instant;

use crate::engine::timer::Timer;
use crate::engine::{Engine, Reply, RequestId, Role, fingerprint, millis};
use crate::error::ForgetLeaderError;
use crate::message::{Body, VoteKind, VoterClock};
use crate::types::{LogId, Membership, Term, TypeConfig};

/// One round of pre-votes or votes. Responses are kept as sets of voters, so a duplicate counts once.
/// Responses with the id of neither this campaign nor a suspended one are ignored.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Campaign<C: TypeConfig> {
    id: u64,
    kind: VoteKind,
    pub(super) started_at: Instant,
    pub(super) granted: BTreeSet<C::NodeId>,
    rejected: BTreeSet<C::NodeId>,
    /// The leader whose `TimeoutNow` started this campaign, if any.
    pub(super) predecessor: Option<C::NodeId>,
    /// The voters that responded to the preceding pre-vote. Empty if there was none.
    pre_vote_responders: BTreeSet<C::NodeId>,
    /// The campaign cannot be won, and the election timer has already been shortened for that.
    is_unwinnable: bool,
    /// A late vote has been logged since this node last had a leader.
    has_logged_delay: bool,
    /// In a pre-vote: the campaign for the current term, which has timed out. A late vote resumes it.
    suspended: Option<Box<Self>>,
}

fingerprint! { Campaign<C> {
    value: id, kind, is_unwinnable;
    past: started_at;
    node: predecessor;
    node_set: granted, rejected, pre_vote_responders;
    parts: suspended;
    nothing: has_logged_delay
} }

impl<C: TypeConfig> Campaign<C> {
    fn new(id: u64, kind: VoteKind, started_at: Instant) -> Self {
        Self {
            id,
            kind,
            started_at,
            granted: BTreeSet::new(),
            rejected: BTreeSet::new(),
            pre_vote_responders: BTreeSet::new(),
            is_unwinnable: false,
            has_logged_delay: false,
            predecessor: None,
            suspended: None,
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    #[cold]
    pub(super) fn defer_campaign(&mut self, now: Instant) {
        self.restart_election_timer(now + self.head_start());
        self.timers.set(Timer::Call, now + millis(self.config.election_timeout_ms_max()));
    }

    /// Leaves the other voters time for a first election timeout, and for one split vote.
    fn head_start(&self) -> std::time::Duration {
        2 * millis(self.config.election_timeout_ms_max())
    }

    /// The timeout is randomized so that split votes are rare and resolve quickly (Raft paper, 5.2).
    pub(in crate::engine) fn restart_election_timer(&mut self, now: Instant) {
        let low = self.config.election_timeout_ms * 1000;
        let high = self.config.election_timeout_ms_max() * 1000;
        let timeout = std::time::Duration::from_micros(self.rng.between(low, high));
        self.timers.set(Timer::Election, now + (timeout + self.election_handicap()));
    }

    /// A node that has not heard from a leader for an election timeout campaigns (Raft paper, 5.2). The other
    /// branches only withhold that.
    pub(super) fn on_election_timeout(&mut self, now: Instant) {
        if self.is_resting() {
            self.wake(now, true);
        } else if !self.may_campaign_at_timeout(now) {
            self.skip_election(now);
        } else if self.would_spoil_election() {
            self.restart_election_timer(now);
        } else {
            self.campaign(now);
        }
    }

    /// Whether this node is electable, and neither the operator's pause, a lease promise nor the start wait
    /// holds it back.
    fn may_campaign_at_timeout(&self, now: Instant) -> bool {
        let is_paused = self.elections_paused && self.pause_yields_at.is_none_or(|at| now < at);
        let is_held = is_paused || self.sole_election_at().is_some();
        !is_held && !self.is_bound_against(self.id, now) && self.is_electable(now)
    }

    /// Whether an election still waits for this node's disk. The write in flight of a sole voter that has not
    /// voted belongs to none.
    fn would_spoil_election(&self) -> bool {
        let starts_alone = self.voted_for.is_none() && self.log.membership().is_quorum(|id| id == self.id);
        self.is_saving_vote() && !starts_alone
    }

    /// Whether the current term or vote is not durable yet. Such a node neither starts a pre-vote nor grants
    /// one, or on slow disks each election would end the previous one before its votes were sent.
    pub(in crate::engine) fn is_saving_vote(&self) -> bool {
        !self.writes.is_done(self.writes.of_hard_state())
    }

    /// Forgets the leader and abandons a campaign, without starting an election.
    ///
    /// A node that goes on waiting also wakes its peers, since the leader may have quiesced while this node
    /// was unreachable.
    fn skip_election(&mut self, now: Instant) {
        let awaits_votes = self.awaits_votes_despite_pause(now);
        if awaits_votes || matches!(self.role, Role::Follower(_)) {
            self.restart_election_timer(now);
            self.wake_others();
            self.ask_if_removed();
        }
        if !awaits_votes {
            self.step_down(now);
        }
    }

    /// A pause prevents new campaigns, but does not end that of a transfer. On slow disks the votes arrive
    /// after the timeout in every attempt, and a witness may have no other successor.
    fn awaits_votes_despite_pause(&self, now: Instant) -> bool {
        let is_successor = matches!(&self.role, Role::Candidate(campaign) if campaign.predecessor.is_some());
        is_successor && self.elections_paused && self.is_electable(now)
    }

    /// Pausing abandons a pre-vote, which has cost nothing. A real campaign continues at least until its
    /// timeout, since it has already raised the term.
    pub(super) fn on_pause_elections(&mut self, now: Instant, paused: bool) {
        self.elections_paused = paused;
        self.pause_yields_at.take_if(|_| !paused);
        if paused && matches!(self.role, Role::PreCandidate(_)) {
            self.skip_election(now);
        }
        // The operator may stop the leader before its next heartbeat.
        if let Role::Follower(Some(contact)) = self.role {
            self.report_health(now, contact.leader);
        }
    }

    /// Forgets the leader, which ends leader stickiness (thesis 4.2.3).
    pub(super) fn on_forget_leader(&mut self, request: RequestId) {
        let has_leases = self.config.lease_clock_drift_ppm_max.is_some();
        let reply = match &mut self.role {
            // The lease promise would still bind this node, so reporting success would mislead the caller.
            Role::Follower(_) if has_leases => Reply::ForgetLeaderFailed(ForgetLeaderError::Leases),
            Role::Follower(contact) => {
                *contact = None;
                Reply::LeaderForgotten
            }
            Role::PreCandidate(_) | Role::Candidate(_) => Reply::LeaderForgotten,
            Role::Leader(_) => Reply::ForgetLeaderFailed(ForgetLeaderError::Leading),
        };
        self.reply(request, reply);
    }

    /// Handles an explicit request to campaign, starting with votes of `kind`.
    pub(super) fn on_campaign(&mut self, now: Instant, kind: VoteKind) {
        match self.role {
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                // The operator overrides a removal notice, and wants this node to stay leader.
                self.removal.revoke();
                self.pause_yields_at = None;
                if !self.is_electable(now) {
                    return;
                }
                if self.is_bound_against(self.id, now) {
                    tracing::warn!(
                        name: "raft.campaign_refused", node = %self.id, term = self.term,
                        "not campaigning: bound by a lease promise to a leader"
                    );
                    self.counters.campaigns_refused += 1;
                    return;
                }
                match kind {
                    VoteKind::Pre => self.campaign(now),
                    VoteKind::Normal | VoteKind::Transfer => self.campaign_for_votes(now, kind),
                }
            }
            // A leader that campaigned would only depose itself.
            Role::Leader(_) => {}
        }
    }

    /// Starts the campaign of a leadership transfer. It skips the pre-vote, and overrides the voters' leader
    /// stickiness.
    pub(super) fn on_timeout_now(&mut self, now: Instant, from: C::NodeId) {
        let is_from_leader = match &self.role {
            Role::Follower(contact) => contact.is_none_or(|contact| contact.leader == from),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => false,
        };
        if !is_from_leader {
            return;
        }
        // A witness may have no other successor, and serves no client.
        let is_unfit = (self.has_diverged() || self.policy.host_fault.is_some())
            && !self.log.membership().is_witness(from);
        if self.is_electable(now) && !is_unfit {
            self.campaign_for_votes(now, VoteKind::Transfer);
            if let Role::Candidate(campaign) = &mut self.role {
                campaign.predecessor = Some(from);
            }
        } else {
            // Spares the leader the wait for its transfer timeout.
            self.send(from, Body::TimeoutNowDeclined);
        }
    }

    /// Whether this node may campaign: it is a voter that has no removal notice, is not installing a
    /// snapshot, and whose disk is not stalled. The result is always derived from the current state.
    ///
    /// A node that the effective membership removes may still be needed to commit that membership (thesis
    /// 4.2.2). For example, if one of two voters is removed, it may be the only one that has the entry. So a
    /// voter of the committed membership may campaign too, although its own vote does not count.
    pub(in crate::engine) fn is_electable(&self, now: Instant) -> bool {
        let votes_in = |membership: &Membership<C>| {
            membership.is_voter(self.id) && membership.names(self.id, self.store)
        };
        let is_voter =
            votes_in(self.log.membership()) || votes_in(&self.log.committed_membership().membership);
        let is_healthy = self.snapshots.installing.is_none() && !self.is_disk_stalled(now);
        is_voter && !self.removal.is_notified() && is_healthy && self.conflict.is_none()
    }

    /// Starts with a pre-vote if those are enabled, even on a candidate that has already raised its term. A
    /// partitioned node therefore stops raising its term (thesis 9.6).
    fn campaign(&mut self, now: Instant) {
        let has_logged_delay =
            matches!(&self.role, Role::PreCandidate(it) | Role::Candidate(it) if it.has_logged_delay);
        if self.config.tuning.pre_vote {
            self.campaign_for_pre_votes(now);
        } else {
            self.campaign_for_votes(now, VoteKind::Normal);
        }
        if let Role::PreCandidate(campaign) | Role::Candidate(campaign) = &mut self.role {
            campaign.has_logged_delay = has_logged_delay;
        }
    }

    fn campaign_for_pre_votes(&mut self, now: Instant) {
        let mut campaign = Campaign::new(self.next_id(), VoteKind::Pre, now);
        campaign.granted.insert(self.id);
        self.end_role();
        campaign.suspended = match std::mem::replace(&mut self.role, Role::Follower(None)) {
            Role::Candidate(previous) => Some(previous),
            Role::PreCandidate(previous) => previous.suspended,
            Role::Follower(_) | Role::Leader(_) => None,
        };
        self.role = Role::PreCandidate(Box::new(campaign));
        self.restart_election_timer(now);
        self.request_votes();
        self.tally_votes(now);
    }

    pub(super) fn campaign_for_votes(&mut self, now: Instant, kind: VoteKind) {
        self.end_role();
        self.timers.stop(Timer::Start);
        self.term += 1;
        self.voted_for = Some(self.id);
        self.writes.stage_hard_state();
        self.counters.elections_started += 1;
        self.clock.forget_peers();
        self.store_promise(now);
        // The candidate's own vote counts only once it is durable, like any other: see `count_own_vote`.
        self.role = Role::Candidate(Box::new(Campaign::new(self.next_id(), kind, now)));
        self.restart_election_timer(now);
        self.request_votes();
    }

    /// Starts the first term of a split-off group. Every member starts with a vote for the designated first
    /// leader, which it has yet to persist.
    pub(super) fn start_first_term(&mut self, now: Instant) {
        self.store_promise(now);
        self.writes.stage_hard_state();
        if self.voted_for == Some(self.id) {
            self.counters.elections_started += 1;
            let others = self.log.membership().all_voters().filter(|voter| *voter != self.id).collect();
            // It leads only once its own vote is durable. Otherwise it could crash and lead this term a
            // second time.
            let campaign = Campaign::new(self.next_id(), VoteKind::Normal, now);
            self.role = Role::Candidate(Box::new(Campaign { granted: others, ..campaign }));
        }
    }

    fn request_votes(&mut self) {
        let (Role::PreCandidate(campaign) | Role::Candidate(campaign)) = &self.role else { return };
        self.send_vote_requests(campaign.kind, campaign.id);
    }

    pub(super) fn send_vote_requests(&mut self, kind: VoteKind, id: u64) {
        let last = self.log.last();
        let voters: Vec<_> = self.log.membership().all_voters().filter(|voter| *voter != self.id).collect();
        for voter in voters {
            let body = Body::VoteRequest { kind, campaign: id, last };
            // The request waits until the candidate's own vote is durable. Otherwise it could crash and vote
            // twice in this term.
            self.send_after(self.writes.of_hard_state(), voter, body);
        }
    }

    /// Counts a candidate's vote for itself once it is durable.
    pub(super) fn count_own_vote(&mut self, now: Instant) {
        if self.is_saving_vote() {
            return;
        }
        let id = self.id;
        if let Role::Candidate(campaign) = &mut self.role
            && campaign.granted.insert(id)
        {
            self.tally_votes(now);
        }
    }

    /// `term` is the sender's current term. A pre-vote asks about `term + 1`.
    pub(super) fn on_vote_request(
        &mut self,
        now: Instant,
        from: C::NodeId,
        term: Term,
        kind: VoteKind,
        campaign: u64,
        last: LogId,
    ) {
        self.notify_if_removed(from, Some(campaign));
        self.yield_to_candidate(now, from, last);
        let rejection = Body::VoteResponse { kind, campaign, granted: false, clock: None };
        // An empty store never votes: it may replace a wiped one that had voted and acknowledged entries.
        // One without a membership may have the snapshot of an import, and already be a voter.
        if self.log.last() == LogId::ZERO && self.log.membership().is_empty() {
            return self.send(from, rejection);
        }
        let is_bound_to_leader = match kind {
            VoteKind::Pre | VoteKind::Normal => {
                self.has_leader_other_than(from, now) || self.is_bound_against(from, now)
            }
            // The leader has requested this election, and has revoked its lease.
            VoteKind::Transfer => false,
        };
        if term < self.term || is_bound_to_leader {
            return self.send(from, rejection);
        }
        // Saving the term of this very request is no reason to reject it.
        let can_save_vote = !self.is_disk_stalled(now) && !self.is_saving_vote();
        if self.term < term {
            self.become_follower(now, term);
        }
        // Election restriction (Raft paper, 5.4.1): the candidate's log must be at least as up to date as
        // this one. Log ids compare by term, then index.
        let is_up_to_date = self.log.last() <= last;
        if self.elections_paused && self.log.membership().is_voter(from) {
            // A voter wants a leader. If none appears, this node may be the only one with the log or the
            // links to win.
            self.pause_yields_at = self.pause_yields_at.or(Some(now + self.head_start()));
        }
        match kind {
            // Granting a pre-vote changes neither the vote nor the election timer.
            VoteKind::Pre => {
                let granted = is_up_to_date && can_save_vote;
                self.send(from, Body::VoteResponse { kind, campaign, granted, clock: None });
            }
            VoteKind::Normal | VoteKind::Transfer => {
                let is_allowed = self.voted_for.is_none_or(|candidate| candidate == from);
                if !is_allowed || !is_up_to_date {
                    return self.send(from, rejection);
                }
                if self.voted_for.is_none() {
                    self.voted_for = Some(from);
                    self.writes.stage_hard_state();
                }
                // Its own pre-vote could otherwise succeed, and end the term before this vote is sent.
                if let Role::PreCandidate(_) = self.role {
                    self.role = Role::Follower(None);
                }
                self.restart_election_timer(now);
                let clock = Some(Box::new(self.clock.for_vote(last.term)));
                let grant = Body::VoteResponse { kind, campaign, granted: true, clock };
                self.send_after(self.writes.of_hard_state(), from, grant);
            }
        }
    }

    /// Leader stickiness (thesis 4.2.3): a follower that has recently heard from its leader does not help to
    /// depose it, and neither does a leader in contact with a quorum. A request from that leader itself is
    /// exempt, because it shows that the leader has stepped down.
    fn has_leader_other_than(&self, from: C::NodeId, now: Instant) -> bool {
        match &self.role {
            Role::Follower(contact) => contact.is_some_and(|contact| {
                contact.leader != from && now < contact.at + millis(self.config.election_timeout_ms)
            }),
            Role::PreCandidate(_) | Role::Candidate(_) => false,
            // A leader that has lost its quorum must not block the election of another.
            Role::Leader(_) => self.has_quorum_contact(now),
        }
    }

    /// Whether `id` is the id of this node's current campaign.
    pub(super) fn is_campaigning(&self, id: u64) -> bool {
        match &self.role {
            Role::PreCandidate(campaign) | Role::Candidate(campaign) => campaign.id == id,
            Role::Follower(_) | Role::Leader(_) => false,
        }
    }

    pub(super) fn on_vote_response(
        &mut self,
        now: Instant,
        from: C::NodeId,
        kind: VoteKind,
        campaign_id: u64,
        granted: bool,
        clock: Option<&VoterClock>,
    ) {
        // A pre-vote changes neither term, vote nor log, so this is as safe as a longer election timeout.
        if let Role::PreCandidate(pre_vote) = &mut self.role
            && let Some(campaign) =
                pre_vote.suspended.take_if(|it| granted && (it.id, it.kind) == (campaign_id, kind))
        {
            self.role = Role::Candidate(campaign);
            self.count_own_vote(now);
        }
        let (Role::PreCandidate(campaign) | Role::Candidate(campaign)) = &mut self.role else { return };
        if campaign.id != campaign_id || campaign.kind != kind {
            // The last responses to a successful pre-vote arrive during the vote, and are not late.
            let has_timed_out = campaign_id != 0 && (kind != VoteKind::Pre || campaign.kind == VoteKind::Pre);
            if granted && has_timed_out && !std::mem::replace(&mut campaign.has_logged_delay, true) {
                tracing::warn!(
                    name: "raft.vote_late", node = %self.id, %from, election_timeout_ms = self.config.election_timeout_ms,
                    "a vote arrived after its election had timed out; if no leader is elected, set election_timeout_ms to ten round trips"
                );
            }
            return;
        }
        if let Some(clock) = clock {
            self.clock.on_peer_clock(from, *clock);
        }
        if granted {
            campaign.granted.insert(from);
        } else {
            campaign.rejected.insert(from);
        }
        self.tally_votes(now);
    }

    /// Counts the votes against the candidate's effective membership, which alone decides whose vote counts.
    fn tally_votes(&mut self, now: Instant) {
        match &self.role {
            Role::PreCandidate(campaign) => {
                if self.has_won(campaign) {
                    let pre_vote_responders = campaign.granted.union(&campaign.rejected).copied().collect();
                    self.campaign_for_votes(now, VoteKind::Normal);
                    if let Role::Candidate(campaign) = &mut self.role {
                        campaign.pre_vote_responders = pre_vote_responders;
                    }
                }
            }
            Role::Candidate(campaign) => {
                if self.has_won(campaign) {
                    self.become_leader(now);
                } else {
                    self.retry_if_unwinnable(now);
                }
            }
            Role::Follower(_) | Role::Leader(_) => {}
        }
    }

    /// A quorum elects. The first leader after an [import in place](crate::engine::import) also needs every
    /// other voter: one that does not accept the imported membership may belong to a cluster that has taken
    /// writes since. Only an import begins a log with a membership of several voters, and any leader appends
    /// an entry after it.
    fn has_won(&self, campaign: &Campaign<C>) -> bool {
        let (at, has_granted) = (self.log.membership_at(), |voter| campaign.granted.contains(&voter));
        let is_after_import = 1 < at.log_id.index
            && at.log_id == self.log.last()
            && self.log.committed_membership().membership.is_empty();
        at.membership.is_quorum(has_granted)
            && (!is_after_import || at.membership.all_voters().all(has_granted))
    }

    /// Retries early if the campaign cannot be won, instead of waiting for the full election timeout.
    ///
    /// Typically two candidates have split the vote and the third voter is down, so a voter that did not
    /// respond to the pre-vote counts as a rejection. Each candidate draws a new, shorter timeout (Raft
    /// paper, 5.2). The retry starts with a pre-vote, so it is harmless if a leader has been elected
    /// meanwhile.
    fn retry_if_unwinnable(&mut self, now: Instant) {
        let membership = self.log.membership();
        let Role::Candidate(campaign) = &mut self.role else { return };
        let is_lost = membership.is_lost(|voter| campaign.rejected.contains(&voter));
        let is_unwinnable = membership.is_lost(|voter| {
            campaign.rejected.contains(&voter)
                || voter != self.id && !campaign.pre_vote_responders.contains(&voter)
        });
        if is_unwinnable && !campaign.is_unwinnable && !campaign.pre_vote_responders.is_empty() {
            campaign.is_unwinnable = true;
            let low = self.config.heartbeat_interval_ms() * 1000;
            let high = self.config.election_timeout_ms * 1000;
            let pause = std::time::Duration::from_micros(self.rng.between(low, high));
            self.timers.set_earlier(Timer::Election, now + pause);
        }
        if is_lost {
            self.role = Role::Follower(None);
        }
    }

    /// Stops leading or campaigning, and stays in the current term.
    pub(super) fn step_down(&mut self, now: Instant) {
        self.become_follower(now, self.term);
    }

    /// Becomes a follower in `term`, with no known leader.
    pub(super) fn become_follower(&mut self, now: Instant, term: Term) {
        assert!(self.term <= term, "term {} cannot decrease to {term}", self.term);
        self.wake(now, false);
        let had_timer = matches!(self.role, Role::Follower(_));
        self.end_role();
        if self.term < term {
            self.store_promise(now);
            // The vote is cleared only when the term changes. A node must never forget its vote within a
            // term.
            self.term = term;
            self.voted_for = None;
            self.writes.stage_hard_state();
        }
        self.role = Role::Follower(None);
        if !had_timer {
            self.restart_election_timer(now);
        }
    }

    /// Cleans up the current role. Call it before changing the term, which the cleanup reports.
    fn end_role(&mut self) {
        if let Role::Leader(_) = self.role {
            self.end_leadership();
        }
        self.policy.on_role_ended();
        // Forwarded reads will be sent again, to the next leader.
        self.reads.iter_mut().for_each(|read| read.sent = None);
    }
}
