//! What a leader does from time to time, whatever else it does: [`Engine::tick`] names all of it, in order.
//!
//! A leader that cannot do its work does harm: as long as the others hear its heartbeats they elect nobody else (thesis 6.2). So
//! it checks three things at each tick: whether it hears a quorum, whether its disk goes on, and whether a quorum makes
//! entries durable. If one of them has failed for too long, it gives up its leadership.
//!
//! An answer proves that the peer lived when the question was *sent*, not when the answer arrives. Example: a round of
//! heartbeats leaves at 100 ms, and an answer to it arrives at 400 ms. It proves that the peer lived at 100 ms. The first
//! acknowledgement of an entry proves the same, if this leader was the first to send the entry. A node whose disk hangs gives
//! neither of these answers.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::engine::quiesce::Presence;
use crate::engine::replication::leader::{Context, Leader};
use crate::engine::replication::progress::{Progress, ProgressState};
use crate::engine::timer::Timer;
use crate::engine::{Engine, Role, fingerprint, millis};
use crate::entry::Index;
use crate::message::{Body, Rest, TransferRefusal};
use crate::type_config::TypeConfig;

/// How many rounds are remembered within an election timeout, at most.
const TIMES_MAX: u32 = 256;

/// A large entry gets time to arrive: 1 ms for each of so many bytes, which is 1 MiB in a second.
const SLOWEST_BYTES_PER_MS: u64 = 1 << 10;

/// The time before leadership is given up again doubles at most so often: with 5 seconds at first, up to 320 seconds.
const DOUBLINGS_MAX: u32 = 6;

/// When recent rounds of heartbeats began.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Rounds {
    /// In order; rounds that follow each other quickly share the time of the first of them.
    begun: VecDeque<Begun>,
}

#[derive(Clone, Copy, Debug)]
struct Begun {
    round: u64,
    at: Instant,
}

fingerprint!(Rounds { parts: begun });
fingerprint!(Begun { value: round; past: at });

impl Rounds {
    /// A round begins. Rounds that began longer than `horizon` ago may be forgotten.
    fn begin(&mut self, round: u64, now: Instant, horizon: Duration) {
        while self.begun.get(1).is_some_and(|next| next.at + horizon <= now) {
            self.begun.pop_front();
        }
        let distance = horizon / TIMES_MAX;
        if self.begun.back().is_none_or(|last| last.at + distance <= now) {
            self.begun.push_back(Begun { round, at: now });
        }
    }

    /// A time before which `round` did not begin. `None` when that is long ago, or not known any more.
    #[inline]
    pub(in crate::engine) fn begun_at(&self, round: u64) -> Option<Instant> {
        if let Some(latest) = self.begun.back().filter(|latest| latest.round <= round) {
            return Some(latest.at);
        }
        let behind = self.begun.partition_point(|begun| begun.round <= round);
        Some(self.begun.get(behind.checked_sub(1)?)?.at)
    }

    pub(in crate::engine) fn keep_latest(&mut self) {
        self.begun.drain(..self.begun.len().saturating_sub(1));
        self.begun.shrink_to_fit();
    }

    /// The times say nothing any more: the clock has jumped.
    pub(in crate::engine) fn forget(&mut self) {
        self.begun.clear();
    }
}

/// Since when no quorum has made any entry durable, though there was something to commit.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Standstill {
    /// The last entry that a quorum had then.
    matched: Index,
    /// `None` while the whole log is committed.
    since: Option<Instant>,
}

fingerprint!(Standstill { value: matched; past: since });

impl Standstill {
    pub(in crate::engine) fn new(now: Instant) -> Self {
        Self { matched: 0, since: Some(now) }
    }

    /// Starts the clock when there is something to commit, and stops it when there is not.
    #[inline]
    pub(in crate::engine) fn track(&mut self, now: Instant, is_pending: bool) {
        self.since = is_pending.then(|| self.since.unwrap_or(now));
    }
}

/// How often in a row this node has given up its leadership because nothing was committed.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(in crate::engine) struct GivenWay {
    times: u32,
    /// How much had been committed beside the first entry of each term, when it did so first. Less than nothing where many terms
    /// have had no leader.
    settled: i64,
}

impl<C: TypeConfig> Engine<C> {
    /// Everything that a leader does each `heartbeat_interval_ms`. Nothing puts it off.
    pub(in crate::engine) fn tick(&mut self, now: Instant) {
        if self.steps_down(now) {
            return;
        }
        if self.is_resting() {
            return self.tick_quiesced(now);
        }
        self.note_own_leadership(now);
        let (heartbeats_paused, may_rest) = (self.heartbeats_paused, self.prepare_offer(now));
        let Some((leader, mut cx)) = self.leading() else { return };
        // If the round that was sent for a read is lost, this one confirms the read.
        if !heartbeats_paused || !leader.reads.is_empty() {
            leader.send_heartbeats(&mut cx, now, may_rest);
            leader.ask_about_appends(&mut cx);
        }
        match leader.failed_target(&cx, now) {
            Some(target) => self.fail_transfer(now, TransferRefusal::TimedOut { target }),
            None => leader.resend_timeout_now(&mut cx),
        }
        if may_rest {
            // There may be nobody to wait for.
            self.quiesce_if_accepted(now);
        }
        self.schedule_tick(now);
    }

    pub(in crate::engine) fn schedule_tick(&mut self, now: Instant) {
        if let Role::Leader(_) = self.role
            && !self.is_resting()
        {
            self.timers.set_earlier(Timer::Tick, now + self.tick_interval());
        }
    }

    /// `heartbeat_interval_ms`, or less while a peer has a shorter election timeout than this leader: in the same proportion.
    /// Example: 300 ms for a timeout of 1500 ms, and a peer still has one of 150 ms: 30 ms.
    pub(in crate::engine) fn tick_interval(&self) -> Duration {
        let (interval, own) = (self.config.heartbeat_interval_ms(), self.config.election_timeout_ms);
        let peers = self.as_leader().into_iter().flat_map(|leader| leader.peers.values());
        let shortest = peers.filter_map(|peer| peer.election_timeout_ms).min().unwrap_or(own);
        millis((interval * shortest.min(own) / own).max(1))
    }

    /// Gives up leadership if the others can probably do better without this leader. Returns whether it did.
    fn steps_down(&mut self, now: Instant) -> bool {
        let (node, term) = (self.id, self.term);
        if self.config.tuning.check_quorum && !self.hears_quorum(now) {
            tracing::warn!(name: "raft.quorum_lost", %node, term, "lost contact with a quorum; stepping down");
        } else if self.hangs_on_its_disk(now) {
            tracing::warn!(name: "raft.disk_stalled", %node, term, "the log storage hangs: leadership is given up");
            self.ask_successor(now);
        } else if self.stands_still(now) && self.ask_successor(now) {
            tracing::warn!(name: "raft.commit_stalled", %node, term, "no quorum makes anything durable: leadership is given up");
            let GivenWay { times, settled } = self.given_way();
            self.given_way = GivenWay { times: times + 1, settled };
        } else {
            return false;
        }
        self.step_down(now);
        true
    }

    /// The latest moment at which a quorum is known to have heard this leader, itself among it. Its election is one.
    pub(in crate::engine) fn quorum_contact(&self, now: Instant) -> Option<Instant> {
        let leader = self.as_leader()?;
        let contact = |id| match leader.peers.get(&id) {
            _ if id == self.id => now,
            Some(progress) => progress.alive_at(now).unwrap_or(leader.since).max(leader.since),
            None => leader.since,
        };
        self.log.membership().quorum_value(|id| Some(contact(id)))
    }

    /// Whether this node leads and a quorum has heard it within the longest election timeout.
    pub(in crate::engine) fn hears_quorum(&self, now: Instant) -> bool {
        let timeout = millis(self.config.election_timeout_ms_max());
        self.quorum_contact(now).is_some_and(|contact| now < contact + timeout)
    }

    /// Whether the write that is under way has taken too long. A leader in this state keeps its clients waiting; who
    /// campaigns in it cannot win.
    pub(crate) fn hangs_on_its_disk(&self, now: Instant) -> bool {
        let timeout = millis(self.config.tuning.write_stall_timeout_ms);
        self.writes.busy_since().is_some_and(|since| since + timeout <= now)
    }

    /// Whether there has been something to commit for too long, while no quorum has made any more of it durable. For example,
    /// heartbeats arrive and appends are lost, or no follower can take the next entry.
    ///
    /// Perhaps no other leader could do better. So the leader waits for 5 seconds the first time, for 10 the next, and so on,
    /// until something has been committed again.
    pub(in crate::engine) fn stands_still(&mut self, now: Instant) -> bool {
        let patience = millis(self.config.tuning.write_stall_timeout_ms)
            * (1 << self.given_way().times.min(DOUBLINGS_MAX));
        let Some((leader, cx)) = self.leading() else { return false };
        if leader.standstill.since.is_none() {
            leader.standstill.matched = cx.log.committed();
            return false;
        }
        let matched = leader.quorum_matched(&cx, Progress::matched);
        // A voter that is being sent its snapshot may complete the quorum.
        let hoped = leader
            .quorum_matched(&cx, |peer| if peer.awaits_snapshot() { Index::MAX } else { peer.matched() });
        if matched != leader.standstill.matched || matched < hoped || leader.transfer.is_some() {
            leader.standstill = Standstill { matched, since: Some(now) };
        }
        // Nothing is heard of a large entry until all of it has arrived.
        let next = cx.log.recent(matched + 1, cx.config.tuning.append_bytes_max);
        let bytes = next.map_or(cx.config.tuning.append_bytes_max, |entries| entries.size_bytes());
        leader
            .standstill
            .since
            .is_some_and(|since| since + patience + millis(bytes / SLOWEST_BYTES_PER_MS) <= now)
    }

    /// How often this node has given up its leadership in vain: 0 again when another leader has done better. Each term
    /// begins with a blank entry of its leader. So if the commit index has grown by 3 in 3 terms, no command was
    /// committed, and nobody has done better.
    fn given_way(&self) -> GivenWay {
        let settled = self.log.committed().cast_signed() - self.term.cast_signed();
        let is_first = self.given_way.times == 0 || self.given_way.settled < settled;
        if is_first { GivenWay { times: 0, settled } } else { self.given_way }
    }

    /// Asks the voter with most of the log to campaign at once, so that nobody has to wait for an election timeout. Returns
    /// `false` if no voter could win.
    fn ask_successor(&mut self, now: Instant) -> bool {
        let times = self.given_way().times as usize;
        let Some((leader, mut cx)) = self.leading() else { return false };
        let successor = leader.successor(&cx, now, times);
        successor.into_iter().for_each(|successor| leader.send_timeout_now(&mut cx, successor));
        successor.is_some()
    }
}

impl<C: TypeConfig> Leader<C> {
    /// A round of heartbeats: they say that the leader lives, confirm reads and carry the commit index. With `may_rest`, those who have
    /// all that is committed may rest.
    pub(in crate::engine) fn send_heartbeats(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        may_rest: bool,
    ) {
        self.round += 1;
        self.rounds.begin(self.round, now, millis(cx.config.election_timeout_ms_max()));
        let (round, commit) = (self.round, cx.commit());
        for (peer, progress) in self.peers.iter_mut() {
            let matched = cx.log.log_id_at(progress.matched()).unwrap_or_default();
            let body = if may_rest && commit.index <= matched.index {
                progress.commit_sent = commit.index;
                Body::Rest(Rest::Offered { round, last: commit })
            } else if progress.presence == Presence::Quiesced {
                // A heartbeat would wake the group whenever a read overlaps a write.
                Body::Rest(Rest::Offered { round, last: matched })
            } else {
                Body::Heartbeat { round, commit, matched }
            };
            cx.send(*peer, body);
        }
    }

    pub(in crate::engine) fn on_heartbeat_response(
        &mut self,
        cx: &Context<'_, C>,
        from: C::NodeId,
        round: u64,
        promise_ms: u64,
        election_timeout_ms: u64,
    ) {
        let Some(progress) = self.peers.get_mut(&from).filter(|_| round <= self.round) else { return };
        let sent = self.rounds.begun_at(round);
        progress.is_unreachable = false;
        progress.election_timeout_ms = (0 < election_timeout_ms).then_some(election_timeout_ms);
        // Its address had led elsewhere for a while. An answer to an earlier round may be the last that the lost store has given.
        progress.impostor = progress.impostor.filter(|impostor| round <= impostor.round);
        progress.acked_round = progress.acked_round.max(round);
        progress.contact = progress.contact.max(sent);
        let lease = sent.zip(crate::engine::read::lease::certain_time(cx.config, promise_ms));
        progress.lease_until = progress.lease_until.max(lease.map(|(sent, certain)| sent + certain));
    }

    /// The voter with most of the log; after `times` attempts, another one. Voters that are silent would not hear it, and voters
    /// that lack committed entries could not win.
    pub(in crate::engine) fn successor(
        &self,
        cx: &Context<'_, C>,
        now: Instant,
        times: usize,
    ) -> Option<C::NodeId> {
        if self.has_told_target() {
            return None;
        }
        let timeout_ms = cx.config.election_timeout_ms_max();
        let may_win = |progress: &Progress| match progress.state() {
            // It has not answered any append in this term.
            ProgressState::Probe if progress.matched() == 0 => true,
            ProgressState::Probe | ProgressState::Replicate => cx.log.committed() <= progress.matched(),
            ProgressState::Snapshot { .. } => false,
        };
        let voters = cx.log.membership().voters();
        let mut fit: Vec<_> = self.peers.iter().filter(|(id, _)| voters.contains(id)).collect();
        fit.retain(|(_, progress)| progress.has_heard_within(timeout_ms, now) && may_win(progress));
        fit.sort_by_key(|(_, progress)| progress.matched());
        fit.iter().rev().cycle().nth(times).map(|(id, _)| **id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::engine::{Input, Recovered};
    use crate::entry::{Entry, HardState, LogId, Payload};
    use crate::membership::Membership;
    use crate::message::{AppendResult, Body, Message, VoteKind};
    use crate::metrics::RoleName;
    use crate::testing::{U64, start};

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

    fn beat(engine: &mut Engine<U64>, now: Instant) {
        let (leader, mut cx) = engine.leading().unwrap();
        leader.send_heartbeats(&mut cx, now, false);
    }

    fn hear(engine: &mut Engine<U64>, now: Instant, body: Body<U64>) {
        hear_from(2, engine, now, body);
    }

    fn hear_from(from: u64, engine: &mut Engine<U64>, now: Instant, body: Body<U64>) {
        let message = Message::new(engine.term(), body);
        engine.step(now, Input::Receive { from, message });
    }

    const NANO: Duration = Duration::from_nanos(1);

    /// Thesis 6.2: a quorum that was heard less than an election timeout ago, and not exactly then.
    #[test]
    fn a_quorum_is_heard_until_the_longest_election_timeout_has_passed() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        // Nobody has answered: its election counts.
        assert!(engine.hears_quorum(now + timeout - NANO));
        assert!(!engine.hears_quorum(now + timeout));
        // One answer makes two of three. It proves that its sender lived when the round began, not when it arrived.
        let later = now + Duration::from_millis(200);
        beat(&mut engine, later);
        hear(
            &mut engine,
            later + Duration::from_millis(50),
            Body::HeartbeatResponse { round: 2, promise_ms: 0, election_timeout_ms: 0 },
        );
        assert!(engine.hears_quorum(later + timeout - NANO));
        assert!(!engine.hears_quorum(later + timeout));
    }

    #[test]
    fn leadership_ends_with_the_first_tick_without_a_quorum() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        while let Some(tick) = engine.next_deadline().filter(|_| engine.role() == RoleName::Leader) {
            assert!(tick < now + timeout + millis(30));
            engine.step(tick, Input::Timeout);
            assert_eq!(engine.role() == RoleName::Leader, tick < now + timeout);
        }
    }

    #[test]
    fn an_answer_that_comes_again_or_late_proves_nothing_new() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        for ms in (0..300).step_by(30) {
            let at = now + Duration::from_millis(ms);
            hear(
                &mut engine,
                at,
                Body::HeartbeatResponse { round: 1, promise_ms: 0, election_timeout_ms: 0 },
            );
            hear(&mut engine, at, Body::AppendResponse { result: AppendResult::StaleTerm });
            hear(&mut engine, at, Body::AppendResponse { result: AppendResult::Matched { matched: 1 } });
        }
        assert!(!engine.hears_quorum(now + timeout));
    }

    /// What an operator sees of it: the latest moment by which a quorum was heard of, not the latest answer of any peer.
    #[test]
    fn the_metrics_say_how_long_ago_a_quorum_and_each_peer_was_heard_of() {
        let now = start();
        let at = |ms| now + Duration::from_millis(ms);
        let (mut engine, _) = leader_of(5, now);
        // Round 1 began with the election.
        for (round, ms) in [(2, 50), (3, 70), (4, 80)] {
            beat(&mut engine, at(ms));
            let peer = round;
            hear_from(
                peer,
                &mut engine,
                at(ms + 5),
                Body::HeartbeatResponse { round, promise_ms: 0, election_timeout_ms: 0 },
            );
            // The leader and one other are no quorum of five.
            let quorum_contact = if peer == 2 { 0 } else { 50 + 20 * (peer - 3) };
            assert_eq!(engine.metrics(at(100)).quorum_contact_ms, Some(100 - quorum_contact), "peer {peer}");
        }
        let metrics = engine.metrics(at(100));
        let contacts: Vec<_> = metrics.peers.values().map(|peer| peer.contact_ms).collect();
        assert_eq!(contacts, [Some(50), Some(30), Some(20), None]);
    }

    #[test]
    fn rounds_in_quick_succession_share_a_time_that_is_not_too_late() {
        let start = start();
        let at = |us| start + Duration::from_micros(us);
        let horizon = Duration::from_millis(256);
        let mut rounds = Rounds::default();
        for round in 1..=10_000 {
            rounds.begin(round, at(round * 100), horizon);
        }
        assert!(rounds.begun.len() <= TIMES_MAX as usize + 2, "{}", rounds.begun.len());
        for round in 8_000..=10_000 {
            let begun = rounds.begun_at(round).unwrap();
            assert!(begun <= at(round * 100) && at(round * 100) < begun + horizon / TIMES_MAX);
        }
        assert_eq!(rounds.begun_at(1), None);
    }
}
