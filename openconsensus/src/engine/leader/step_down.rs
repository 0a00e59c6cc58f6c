//! When a leader steps down of its own accord: check-quorum and stall detection.
//!
//! A leader that cannot commit blocks the cluster, because its heartbeats keep the followers from electing another
//! (thesis 6.2). So each tick checks that the leader is in contact with a quorum, that its own disk makes progress, and
//! that replication to a quorum does. It steps down if any of these has failed for too long.

use std::time::Instant;

use crate::engine::progress::{Progress, ProgressState};
use crate::engine::{Engine, Role, fingerprint, millis};
use crate::health::HealthFault;
use crate::types::{Index, TypeConfig};

use super::{Context, Leader};

/// The slowest assumed transfer rate, about 1 MiB/s. It extends the stall timeout for large entries.
pub(super) const SLOWEST_BYTES_PER_MS: u64 = 1 << 10;

/// The stall timeout doubles at most this many times: by default from 5 to 320 seconds.
const DOUBLINGS_MAX: u32 = 6;

/// Measures how long the quorum's match index has not advanced while entries were uncommitted.
#[derive(Clone, Debug)]
pub(in crate::engine) struct CommitStall {
    /// The highest index that was durable on a quorum at `since`.
    matched: Index,
    /// `None` while the whole log is committed.
    since: Option<Instant>,
}

fingerprint!(CommitStall { value: matched; past: since });

impl CommitStall {
    pub(in crate::engine) fn new(now: Instant) -> Self {
        Self { matched: 0, since: Some(now) }
    }

    /// Starts the clock when there is something to commit, and stops it when there is not.
    #[inline]
    pub(in crate::engine) fn track(&mut self, now: Instant, is_pending: bool) {
        self.since = is_pending.then(|| self.since.unwrap_or(now));
    }
}

/// The back-off of the stall timeout. If a new leader cannot commit either, frequent elections would only add to the
/// outage.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(in crate::engine) struct StallBackoff {
    step_downs: u32,
    /// The commit index minus the term, at the first of these step-downs. It is negative if many terms have had no
    /// leader.
    commit_minus_term: i64,
}

impl<C: TypeConfig> Engine<C> {
    /// Steps down if another leader would probably do better. Returns whether it did.
    pub(super) fn maybe_step_down(&mut self, now: Instant) -> bool {
        let (node, term) = (self.id, self.term);
        if self.config.tuning.check_quorum && !self.has_quorum_contact(now) {
            tracing::warn!(name: "raft.quorum_lost", %node, term, "lost contact with a quorum; stepping down");
        } else if self.is_disk_stalled(now) {
            tracing::warn!(name: "raft.disk_stalled", %node, term, "log storage is stalled; stepping down");
            self.hand_off_to_successor(now);
        } else if self.is_stuck_witness(now) {
            tracing::error!(
                name: "raft.witness.stuck", %node, term,
                "no full voter can catch up from the log of this witness; the cluster needs the full voter that is most up to date"
            );
        } else if self.check_commit_stall(now) && self.hand_off_to_successor(now) {
            tracing::warn!(name: "raft.commit_stalled", %node, term, "replication to a quorum is stalled; stepping down");
            let StallBackoff { step_downs, commit_minus_term } = self.stall_backoff();
            self.stall_backoff = StallBackoff { step_downs: step_downs + 1, commit_minus_term };
            self.note_slow_leadership(now, HealthFault::CommitSlow);
        } else if self.check_slow_commit(now) && self.hand_off_to_successor(now) {
            tracing::warn!(name: "raft.commit_slow", %node, term, "replication to a quorum is too slow; stepping down");
            self.note_slow_leadership(now, HealthFault::CommitSlow);
        } else {
            return false;
        }
        self.step_down(now);
        if self.has_committed_slowly(now) || self.is_witness() {
            // It has the longest log, and would win again if its successor lost.
            self.defer_campaign(now);
        }
        true
    }

    /// Handles a heartbeat response after this node has stepped down. Its messages are still arriving, as over congested links, and
    /// restart the followers' election timers. It lets those expire first, or it would win every election and fail again.
    pub(in crate::engine) fn on_late_heartbeat_response(&mut self, now: Instant, from: C::NodeId) {
        let Role::Follower(None) = self.role else { return };
        self.late_responders.insert(from);
        // Otherwise this node may be the only one that can win.
        if self.log.membership().is_quorum(|id| self.late_responders.contains(&id)) {
            self.defer_campaign(now);
        }
    }

    /// Leaves the other voters time for a first election timeout, and for one split vote.
    pub(in crate::engine) fn defer_campaign(&mut self, now: Instant) {
        self.restart_election_timer(now + 2 * millis(self.config.election_timeout_ms_max()));
    }

    /// The latest time at which a quorum, counting this leader, is known to have heard from it. Its election counts as
    /// contact.
    pub(in crate::engine) fn quorum_contact(&self, now: Instant) -> Option<Instant> {
        let leader = self.as_leader()?;
        let contact = |id| match leader.peers.get(&id) {
            _ if id == self.id => now,
            Some(progress) => progress.alive_at(now).unwrap_or(leader.since).max(leader.since),
            None => leader.since,
        };
        self.log.membership().quorum_value(|id| Some(contact(id)))
    }

    /// Whether this node leads, and has had contact with a quorum within the maximum election timeout.
    pub(in crate::engine) fn has_quorum_contact(&self, now: Instant) -> bool {
        let timeout = millis(self.config.election_timeout_ms_max());
        self.quorum_contact(now).is_some_and(|contact| now < contact + timeout)
    }

    /// Whether entries have been uncommitted for too long while the quorum's match index has not advanced. That happens
    /// if heartbeats arrive but appends are lost, or if no follower can accept the next entry.
    ///
    /// Another leader may do no better. So the timeout, 5 seconds by default, doubles with each step-down until a
    /// command is committed again.
    pub(in crate::engine) fn check_commit_stall(&mut self, now: Instant) -> bool {
        let timeout = self.config.stall_timeout() * (1 << self.stall_backoff().step_downs.min(DOUBLINGS_MAX));
        let Some((leader, cx)) = self.leading() else { return false };
        if leader.commit_stall.since.is_none() {
            leader.commit_stall.matched = cx.log.committed();
            return false;
        }
        let matched = leader.quorum_matched(&cx, Progress::matched);
        let expected = leader.expected_matched(&cx, now);
        if matched != leader.commit_stall.matched
            || matched < expected
            || leader.zone_shortage(&cx, now).is_some()
        {
            leader.commit_stall = CommitStall { matched, since: Some(now) };
        }
        // A transfer may still succeed. It does not restart the clock, or repeated requests could hide a stall.
        if leader.transfer.is_some() {
            return false;
        }
        // A large entry is acknowledged only once all of it has arrived.
        let next = cx.log.recent(matched + 1, cx.config.tuning.append_bytes_max);
        let bytes = next.map_or(cx.config.tuning.append_bytes_max, |entries| entries.size_bytes());
        leader
            .commit_stall
            .since
            .is_some_and(|since| since + timeout + millis(bytes / SLOWEST_BYTES_PER_MS) <= now)
    }

    /// The current back-off, which resets once any leader has committed a command.
    ///
    /// Each term starts with a no-op entry. If the commit index has grown by only 3 in 3 terms, no command was
    /// committed. So progress means that the commit index minus the term has grown.
    fn stall_backoff(&self) -> StallBackoff {
        let commit_minus_term = self.log.committed().cast_signed() - self.term.cast_signed();
        let is_first =
            self.stall_backoff.step_downs == 0 || self.stall_backoff.commit_minus_term < commit_minus_term;
        if is_first { StallBackoff { step_downs: 0, commit_minus_term } } else { self.stall_backoff }
    }

    /// Sends `TimeoutNow` to the best successor, which spares the cluster an election timeout. Returns `false` if no
    /// voter could win.
    fn hand_off_to_successor(&mut self, now: Instant) -> bool {
        let step_downs = self.stall_backoff().step_downs as usize;
        let Some((leader, mut cx)) = self.leading() else { return false };
        let successor = leader.successor(&cx, now, step_downs);
        successor.into_iter().for_each(|successor| leader.send_timeout_now(&mut cx, successor));
        successor.is_some()
    }
}

impl<C: TypeConfig> Leader<C> {
    /// The quorum's match index once all snapshots have arrived. A voter that is receiving one may complete the quorum, which counts as
    /// progress unless another leader would not have to wait for it.
    pub(super) fn expected_matched(&self, cx: &Context<'_, C>, now: Instant) -> Index {
        let is_awaited = |peer: &Progress| peer.awaits_snapshot() && !self.has_quorum_elsewhere(cx, now);
        self.quorum_matched(cx, |peer| if is_awaited(peer) { Index::MAX } else { peer.matched() })
    }

    /// The fittest voter that could take over at once, or the next best after each of `step_downs` failed attempts.
    /// Skips unresponsive voters, and those that lack committed entries and so could not win.
    pub(in crate::engine) fn successor(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        step_downs: usize,
    ) -> Option<C::NodeId> {
        if self.has_sent_timeout_now() {
            return None;
        }
        let timeout_ms = cx.config.election_timeout_ms_max();
        let may_win = |progress: &Progress| match progress.state() {
            // It has acknowledged nothing in this term, so its log is unknown.
            ProgressState::Probe if progress.matched() == 0 => true,
            ProgressState::Probe | ProgressState::Replicate => cx.log.committed() <= progress.matched(),
            ProgressState::Snapshot { .. } => false,
        };
        let voters = cx.log.membership().voters();
        let mut candidates: Vec<_> = self.peers.iter().filter(|(id, _)| voters.contains(id)).collect();
        candidates.retain(|(_, progress)| progress.is_alive_within(timeout_ms, now) && may_win(progress));
        // Priorities do not count: this leader cannot wait for a voter to catch up, and the longest log is the likeliest to win.
        // A witness comes last, because it must hand over again, and not at all if it could only hand back.
        let is_full = |id| !cx.log.membership().is_witness(id);
        let is_alive = |id| self.peers.get(&id).is_some_and(|peer| peer.is_alive_within(timeout_ms, now));
        if !cx.log.membership().full_voters().any(is_alive) {
            return None;
        }
        candidates.sort_by_key(|(id, progress)| {
            (is_full(**id), self.fitness(cx, now, progress), progress.matched())
        });
        candidates.iter().rev().cycle().nth(step_downs).map(|(id, _)| **id)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::Config;
    use crate::engine::{Input, Recovered};
    use crate::message::{AppendResult, Body, Message, VoteKind};
    use crate::metrics::RoleName;
    use crate::testing::{U64, start};
    use crate::types::{Entry, HardState, LogId, Membership, Payload};

    fn leader(now: Instant) -> (Engine<U64>, Duration) {
        leader_of(3, now)
    }

    fn leader_of(nodes: u64, now: Instant) -> (Engine<U64>, Duration) {
        let config = Config::default().validate().unwrap();
        let timeout = millis(config.election_timeout_ms_max());
        let payload = Payload::Membership(Membership::of_voters((1..=nodes).map(|id| (id, ())).collect()));
        let log = vec![Entry::new(LogId::new(1, 1), payload)].into();
        let hard_state = HardState { term: 1, ..HardState::default() };
        let found = Recovered { hard_state, ..Recovered::empty(1, 1) }.with_log(LogId::ZERO, &log);
        let mut engine = Engine::<U64>::new(config, found, now).unwrap();
        engine.campaign_for_votes(now, VoteKind::Normal);
        engine.become_leader(now);
        (engine, timeout)
    }

    fn heartbeat(engine: &mut Engine<U64>, now: Instant) {
        let (leader, mut cx) = engine.leading().unwrap();
        leader.send_heartbeats(&mut cx, now, false);
    }

    fn receive(engine: &mut Engine<U64>, now: Instant, body: Body<U64>) {
        receive_from(2, engine, now, body);
    }

    fn receive_from(from: u64, engine: &mut Engine<U64>, now: Instant, body: Body<U64>) {
        let message = Message::new(engine.term(), body);
        engine.step(now, Input::Receive { from, message });
    }

    const NANO: Duration = Duration::from_nanos(1);

    /// Contact with a quorum expires exactly one maximum election timeout later (thesis 6.2).
    #[test]
    fn quorum_contact_expires_after_max_election_timeout() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        // No peer has responded yet, but the election counts as contact.
        assert!(engine.has_quorum_contact(now + timeout - NANO));
        assert!(!engine.has_quorum_contact(now + timeout));
        // One response makes a quorum. It proves contact at the time when the round was sent, not when the response
        // arrived.
        let later = now + Duration::from_millis(200);
        heartbeat(&mut engine, later);
        receive(
            &mut engine,
            later + Duration::from_millis(50),
            Body::HeartbeatResponse { round: 2, promise_ms: 0, election_timeout_ms: 0 },
        );
        assert!(engine.has_quorum_contact(later + timeout - NANO));
        assert!(!engine.has_quorum_contact(later + timeout));
    }

    #[test]
    fn leader_steps_down_at_first_tick_without_quorum() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        while let Some(tick) = engine.next_deadline().filter(|_| engine.role() == RoleName::Leader) {
            assert!(tick < now + timeout + millis(30));
            engine.step(tick, Input::Timeout);
            assert_eq!(engine.role() == RoleName::Leader, tick < now + timeout);
        }
    }

    #[test]
    fn duplicate_or_stale_response_does_not_renew_contact() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        for ms in (0..300).step_by(30) {
            let at = now + Duration::from_millis(ms);
            receive(
                &mut engine,
                at,
                Body::HeartbeatResponse { round: 1, promise_ms: 0, election_timeout_ms: 0 },
            );
            receive(&mut engine, at, Body::AppendResponse { result: AppendResult::StaleTerm });
            receive(&mut engine, at, Body::AppendResponse { result: AppendResult::Matched { matched: 1 } });
        }
        assert!(!engine.has_quorum_contact(now + timeout));
    }

    /// The quorum's contact time is the latest that a whole quorum has reached, not that of the latest response.
    #[test]
    fn metrics_report_quorum_and_peer_contact() {
        let now = start();
        let at = |ms| now + Duration::from_millis(ms);
        let (mut engine, _) = leader_of(5, now);
        // Round 1 was sent at the election.
        for (round, ms) in [(2, 50), (3, 70), (4, 80)] {
            heartbeat(&mut engine, at(ms));
            let peer = round;
            receive_from(
                peer,
                &mut engine,
                at(ms + 5),
                Body::HeartbeatResponse { round, promise_ms: 0, election_timeout_ms: 0 },
            );
            // The leader and one peer are not a quorum of five.
            let quorum_contact = if peer == 2 { 0 } else { 50 + 20 * (peer - 3) };
            assert_eq!(engine.metrics(at(100)).quorum_contact_ms, Some(100 - quorum_contact), "peer {peer}");
        }
        let metrics = engine.metrics(at(100));
        let contacts: Vec<_> = metrics.peers.values().map(|peer| peer.contact_ms).collect();
        assert_eq!(contacts, [Some(50), Some(30), Some(20), None]);
    }
}
