//! The leader's periodic tick, and its heartbeats.

use std::time::{Duration, Instant};

use crate::engine::protocol::progress::Progress;
use crate::engine::protocol::progress::quiescence::Presence;
use crate::engine::protocol::read::lease::guaranteed_duration;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Role, millis};
use crate::message::{Body, Quiesce, TransferRejection};
use crate::types::TypeConfig;

use super::{Context, Leader};

impl<C: TypeConfig> Engine<C> {
    /// Runs once per heartbeat interval on a leader. Other traffic never postpones it.
    pub(in crate::engine::protocol) fn tick(&mut self, now: Instant) {
        let Some((leader, cx)) = self.leading() else { return };
        let matched = leader.quorum_matched(&cx, Progress::matched);
        self.tick_policy(now, matched);
        let Some((leader, cx)) = self.leading() else { return };
        let last = cx.log.last().index;
        leader.peers.values_mut().for_each(|peer| peer.time_acknowledgements(now, last, cx.config));
        let stable = cx.log.stable();
        if leader.peers.iter().any(|(id, peer)| stable < peer.matched() && cx.log.membership().is_voter(*id))
        {
            self.stall_timeout.on_outpaced(now, &self.config, &self.writes);
        }
        self.reconsider(now, None);
        if self.as_leader().is_none() {
            return;
        }
        if self.is_resting() {
            return self.tick_quiesced(now);
        }
        let (heartbeats_paused, may_quiesce) = (self.heartbeats_paused, self.prepare_quiesce(now));
        let Some((leader, mut cx)) = self.leading() else { return };
        // Pending reads need heartbeats even while those are paused: their own round may have been lost.
        if !heartbeats_paused || !leader.reads.is_empty() {
            leader.send_heartbeats(&mut cx, now, may_quiesce);
            leader.probe_overdue_appends(&mut cx);
            leader.ask_for_inherited(&mut cx);
        }
        match leader.failed_target(&cx, now) {
            Some(target) => self.fail_transfer(now, TransferRejection::TimedOut { target }),
            None => leader.resend_timeout_now(&mut cx),
        }
        if may_quiesce {
            // There may be no peer to wait for.
            self.quiesce_if_accepted(now);
        }
        self.schedule_tick(now);
    }

    /// A quiesced leader has its followers acknowledge the commit index, or else probes the absent members.
    pub(in crate::engine::protocol) fn on_settle_timeout(&mut self, now: Instant) {
        let must_confirm = self.must_confirm_commit(now);
        let Some((leader, mut cx)) = self.leading() else { return };
        if must_confirm {
            leader.send_heartbeats(&mut cx, now, true);
        } else {
            leader.probe_absent_peers(&mut cx);
        }
    }

    pub(in crate::engine::protocol) fn schedule_tick(&mut self, now: Instant) {
        if let Role::Leader(_) = self.role
            && !self.is_resting()
        {
            self.timers.set_earlier(Timer::Tick, now + self.tick_interval());
        }
    }

    /// The heartbeat interval, scaled down if a peer has a shorter election timeout than this leader. For
    /// example, an interval of 300 ms for a timeout of 1500 ms becomes 30 ms while a peer has a timeout of
    /// 150 ms.
    pub(in crate::engine) fn tick_interval(&self) -> Duration {
        let (interval, own) = (self.config.heartbeat_interval_ms(), self.config.election_timeout_ms);
        let peers = self.as_leader().into_iter().flat_map(|leader| leader.peers.values());
        let shortest = peers.filter_map(|peer| peer.liveness.election_timeout_ms).min().unwrap_or(own);
        millis((interval * shortest.min(own) / own).max(1))
    }
}

impl<C: TypeConfig> Leader<C> {
    /// Starts a heartbeat round. Heartbeats assert leadership, confirm reads and carry the commit index. With
    /// `may_quiesce`, peers that have all committed entries get a quiesce request instead.
    pub(in crate::engine::protocol) fn send_heartbeats(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        may_quiesce: bool,
    ) {
        self.round += 1;
        self.rounds.begin(self.round, now, millis(cx.config.election_timeout_ms_max()));
        let (round, commit, epoch) = (self.round, cx.commit(), cx.clock_epoch());
        for (peer, progress) in self.peers.iter_mut() {
            let matched = progress.proven_entry(cx, self.term_start);
            let body = if may_quiesce && commit.index <= matched.index {
                progress.commit_sent = commit.index;
                Body::Quiesce(Quiesce::Request { round, last: commit })
            } else if progress.quiescence.presence == Presence::Quiesced && matched.index < commit.index {
                // A heartbeat would wake the group whenever a read overlaps a write. The peer commits
                // `matched`.
                Body::Quiesce(Quiesce::Request { round, last: matched })
            } else {
                Body::Heartbeat { round, commit, matched, epoch }
            };
            cx.send(*peer, body);
        }
    }

    /// Sends the heartbeat of the current round to the members without which this leader has quiesced.
    fn probe_absent_peers(&self, cx: &mut Context<'_, C>) {
        for (id, peer) in self.peers.iter().filter(|(_, peer)| peer.quiescence.presence == Presence::Absent) {
            let matched = peer.proven_entry(cx, self.term_start);
            cx.send(
                *id,
                Body::Heartbeat { round: self.round, commit: cx.commit(), matched, epoch: cx.clock_epoch() },
            );
        }
    }

    pub(in crate::engine::protocol) fn on_heartbeat_response(
        &mut self,
        cx: &Context<'_, C>,
        from: C::NodeId,
        round: u64,
        promise_ms: u64,
        election_timeout_ms: u64,
    ) {
        let Some(progress) = self.peers.get_mut(&from).filter(|_| round <= self.round) else { return };
        let lease = guaranteed_duration(cx.config, promise_ms);
        let sent = self.rounds.sent_at(round);
        progress.liveness.on_heartbeat_response(round, sent, lease, election_timeout_ms);
    }
}
