//! Rest: the nodes of a group with nothing to do send nothing, and none of their timers is due soon.
//!
//! Heartbeats cost the same whether a group is used or not. With 10,000 groups, ten a second are half a processor for nothing. So a
//! leader that has nothing to do when heartbeats are due offers rest instead. A follower that has the same log, all
//! of it committed, stops waiting for heartbeats and says so. When all have said so, the leader sends no more.
//!
//! Somebody else must then notice when a node dies. Many groups have their nodes on the same few hosts, so hosts watch each other, once
//! for all groups. Each node names those [whom it relies on](Engine::relies_on): a follower its leader, a leader its followers. When
//! their host falls silent or was started anew, the driver steps [`Input::HostSilent`]. A follower then wakes. A leader goes on resting if it
//! has a quorum without that host: if one of many hosts dies, most groups have nothing to do about it.
//!
//! A leader whose clients write does so at rest: it appends and commits as ever, and nobody needs heartbeats for that. When nobody has
//! written for an election timeout, it offers rest again, because the last commit may be lost. Reads are done at rest too: the round that
//! confirms them is one more offer of rest. A follower passes on the reads of its clients, and wakes only if no answer comes.
//!
//! Anything else but an answer wakes a node, and then it is as if it had never rested: a leader sends heartbeats at once, and a follower
//! campaigns when it has heard nothing of its leader for an election timeout. Whoever is woken by somebody else than a peer also
//! wakes its peers. Example: node 1 leads three nodes at rest, and its state machine has panicked while its host lives. A client
//! writes on node 2. Node 2 asks node 1 and wakes node 3, so both have waited for an election timeout when the first of them campaigns,
//! and the write is done within two.
//!
//! Rest concerns nothing but timers, so no promise to a client rests on it. A leader at rest has no lease: its first read asks a quorum.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::message::{Body, Message, Rest};
use crate::type_config::TypeConfig;

use super::leader::Leader;
use super::log::Log;
use super::progress::Progress;
use super::tick::Standstill;
use super::timer::Timer;
use super::{Engine, Input, Role, fingerprint, millis};

/// A node at rest wakes after so long, or up to twice as long, though nothing has happened. A leader that has died alone, on a
/// host that lives, is found out then, if nobody has wanted anything of the group before.
const REST_MS_MAX: u64 = 600_000;

/// Whether a node rests, and what it has had to do.
#[derive(Clone, Copy, Debug)]
pub(super) struct Activity {
    /// Somebody watches the hosts of its peers.
    is_watched: bool,
    rests: bool,
    /// When somebody wanted something last.
    last: Instant,
    /// When somebody wanted something of this very node last.
    asked: Instant,
    /// It has rested, and its leader has not been heard since.
    awaits_leader: bool,
    /// This node leads, and has written while it rested.
    has_written: bool,
}

fingerprint!(Activity { value: is_watched, rests, awaits_leader, has_written; past: last, asked });

impl Activity {
    pub(super) fn new(is_watched: bool, now: Instant) -> Self {
        Self { is_watched, rests: false, last: now, asked: now, awaits_leader: false, has_written: false }
    }
}

/// Whether a node that is told this has something to do. Answers are not work, nor is what a node has begun itself.
fn is_work<C: TypeConfig>(input: &Input<C>) -> bool {
    match input {
        Input::Receive { message: Message { body, .. }, .. } => !matches!(
            body,
            Body::HeartbeatResponse { .. }
                | Body::AppendResponse { .. }
                | Body::VoteResponse { .. }
                | Body::ReadResponse { .. }
                | Body::Rest(Rest::Begun { .. } | Rest::Beat { .. })
        ),
        Input::Timeout
        | Input::TimeOfDay { .. }
        | Input::LeaderLives { .. }
        | Input::HostSilent { .. }
        | Input::ClockJumped
        | Input::Unreachable { .. }
        | Input::Persisted { .. }
        | Input::LogRead { .. }
        | Input::Applied { .. }
        | Input::SnapshotBuilt { .. }
        | Input::SnapshotBuildFailed { .. }
        | Input::SnapshotUnreadable { .. }
        | Input::SnapshotSent { .. }
        | Input::SnapshotInstalled { .. } => false,
        _ => true,
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Whether this node is quiesced: it relies on host heartbeats instead of the group's. A quiesced leader can still write.
    #[doc(alias = "quiesced")]
    pub fn is_resting(&self) -> bool {
        self.activity.rests
    }

    /// The peers whose hosts the driver must monitor: a follower's leader, or a leader's quiesced followers. Empty unless this node
    /// is quiesced.
    pub fn relies_on(&self) -> Vec<C::NodeId> {
        match &self.role {
            _ if !self.is_resting() => Vec::new(),
            Role::Leader(leader) => {
                leader.peers.iter().filter(|(_, progress)| progress.rests).map(|(id, _)| *id).collect()
            }
            _ => self.leader().into_iter().collect(),
        }
    }

    /// Notes whether there is something to do, and wakes the node if there is.
    pub(super) fn look_at_activity(&mut self, now: Instant, input: &Input<C>) {
        // A node that was removed and does not know it might ask for ever whether its leader is there.
        let is_of_stranger = match input {
            Input::Receive { from, message } => {
                !message.body.is_led() && !self.log.membership().is_member(*from)
            }
            _ => false,
        };
        if !self.activity.is_watched || !is_work(input) || is_of_stranger {
            return;
        }
        let is_asked = !matches!(input, Input::Receive { .. });
        self.activity.last = now;
        if is_asked {
            self.activity.asked = now;
        }
        if self.activity.rests && !self.is_done_at_rest(input) {
            self.wake(now, is_asked);
        }
    }

    /// Whether this node, which rests, can go on resting while it does this: what clients write and read if it leads, what its own
    /// clients read if it follows, and what its leader sends it then.
    fn is_done_at_rest(&self, input: &Input<C>) -> bool {
        // They are kept by heartbeats.
        let has_leases = self.config.lease_clock_drift_ppm_max.is_some();
        match (&self.role, input) {
            (Role::Leader(_), Input::Write { .. }) => true,
            (Role::Leader(_) | Role::Follower(Some(_)), Input::Read { .. }) => true,
            (Role::Leader(_) | Role::Follower(Some(_)), Input::ReadByLease { .. }) => !has_leases,
            (Role::Leader(_), Input::Receive { message, .. }) => match message.body {
                Body::ReadRequest { by_lease, .. } => message.term == self.term && !(by_lease && has_leases),
                _ => false,
            },
            (Role::Follower(Some(heard)), Input::Receive { from, message }) => {
                let is_sent = match &message.body {
                    // The leader may remove itself by it, and nobody would hear of it again.
                    Body::Append { entries, .. } => !entries.has_memberships(),
                    body => matches!(body, Body::Commit { .. } | Body::Rest(Rest::Offered { .. })),
                };
                is_sent && heard.leader == *from && message.term == self.term
            }
            _ => false,
        }
    }

    /// A leader at rest has something to do: it looks from time to time whether all goes well.
    pub(super) fn look_after_work(&mut self, now: Instant, writes: bool) {
        if self.activity.rests && matches!(self.role, Role::Leader(_)) {
            self.activity.has_written |= writes;
            self.timers.set_earlier(Timer::Tick, now + self.tick_interval());
        }
    }

    /// It is time for a tick. Returns whether this node is a leader at rest, and may stay one.
    pub(super) fn works_at_rest(&mut self, now: Instant) -> bool {
        if !self.activity.rests {
            return false;
        }
        let is_idle = self.is_idle(now);
        if is_idle && !self.activity.has_written {
            return true;
        }
        // The last commit may be lost, and nobody would notice. So when a group has been idle for a while, it goes to rest once more.
        let settles_at = self.activity.last + millis(self.config.election_timeout_ms_max());
        let fails = |engine: &mut Self| {
            engine.hangs_on_its_disk(now) || engine.stands_still(now) || engine.lacks_answers_to_reads(now)
        };
        if if is_idle { settles_at <= now } else { fails(self) } {
            self.wake(now, false);
            self.timers.stop(Timer::Tick);
            return false;
        }
        if is_idle {
            self.timers.set(Timer::Tick, settles_at);
        } else {
            if let Some((leader, mut cx)) = self.leading() {
                leader.ask_about_appends(&mut cx);
            }
            self.look_after_work(now, false);
        }
        true
    }

    /// Whether a read has waited for a whole interval for the round that confirms it.
    fn lacks_answers_to_reads(&self, now: Instant) -> bool {
        let oldest = self.as_leader().and_then(Leader::oldest_read_round);
        oldest.is_some_and(|begun| begun + self.tick_interval() <= now)
    }

    /// How much of the log stays in memory for others. A follower at rest needs nothing that it has applied.
    pub(super) fn tail_bytes_max(&self) -> u64 {
        let needs_none = self.activity.rests
            && matches!(self.role, Role::Follower(_))
            && self.log.applied() == self.log.last();
        if needs_none { 0 } else { self.config.tuning.tail_bytes_max }
    }

    /// Goes on as if this node had never rested.
    fn wake(&mut self, now: Instant, tells_others: bool) {
        self.activity.rests = false;
        self.activity.has_written = false;
        let unanswered_since = self.unanswered_since();
        match &mut self.role {
            Role::Leader(leader) => {
                leader.standstill = Standstill::new(now);
                for progress in leader.peers.values_mut().filter(|progress| progress.rests) {
                    progress.rests = false;
                    // Its host was heard of lately.
                    progress.contact = Some(now);
                }
                // Its heartbeats wake the others.
                self.timers.set(Timer::Tick, now);
            }
            Role::Follower(heard) => {
                let heard = heard.as_ref().map_or(now, |heard| heard.at);
                self.restart_election_timer(unanswered_since.map_or(heard, |since| since.min(heard)));
                self.activity.awaits_leader = true;
                if tells_others {
                    self.wake_others();
                }
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    /// Asks all other members to rest no more. A leader among them answers with a heartbeat. A node that was removed has nothing to ask.
    pub(super) fn wake_others(&mut self) {
        let is_member = self.log.membership().is_member(self.id) && !self.removal.is_told();
        if self.activity.is_watched && is_member {
            let mut members: Vec<_> = self.log.membership().nodes().keys().copied().collect();
            members.retain(|member| *member != self.id);
            members.into_iter().for_each(|peer| self.send(peer, Body::Rest(Rest::Over)));
        }
    }

    /// Whether writes should not be passed on yet. The leader may have died alone, and then nobody could tell what became of them. It
    /// answers in a moment, or this node campaigns.
    pub(super) fn awaits_old_leader(&self) -> bool {
        self.activity.awaits_leader && matches!(self.role, Role::Follower(Some(_)))
    }

    pub(super) fn has_heard_old_leader(&mut self) {
        self.activity.awaits_leader = false;
    }

    /// The host of the leader was heard of. To a node at rest that is as good as a heartbeat.
    pub(super) fn on_leader_lives(&mut self, at: Instant) {
        if let Role::Follower(Some(heard)) = &mut self.role
            && self.activity.rests
        {
            heard.at = heard.at.max(at);
        }
    }

    /// Nobody hears `host` any more, or those who rested there do so no longer.
    pub(super) fn on_host_silent(&mut self, now: Instant, host: C::NodeId, heard_at: Instant) {
        if !self.activity.rests {
            return;
        }
        if let Role::Leader(leader) = &mut self.role {
            for (_, progress) in leader.peers.iter_mut().filter(|(id, _)| C::host(**id) == host) {
                progress.rests = false;
                progress.contact = Some(heard_at);
            }
            let rests = |id| id == self.id || leader.peers.get(&id).is_some_and(|peer| peer.rests);
            if self.log.membership().is_quorum(rests) {
                return;
            }
        }
        self.on_leader_lives(heard_at);
        self.wake(now, true);
    }

    /// The leader has not answered a read in time. If this node rests, it finds out now whether the leader is still there.
    pub(super) fn miss_answer(&mut self, now: Instant) {
        let is_late = self.unanswered_since().is_some_and(|since| since + self.retry_after() <= now);
        if self.activity.rests && matches!(self.role, Role::Follower(_)) && is_late {
            self.wake(now, true);
        }
    }

    /// An answer to the latest round has come from a node that does not rest: it waits for heartbeats.
    pub(super) fn hear_of_awake(&mut self, now: Instant, round: u64) {
        if self.activity.rests && self.as_leader().is_some_and(|leader| leader.round <= round) {
            self.wake(now, false);
        }
    }

    /// The longest time of a follower at rest is over. Returns whether it was at rest.
    pub(super) fn has_rested_enough(&mut self, now: Instant) -> bool {
        let has_rested = self.activity.rests;
        if has_rested {
            self.wake(now, true);
        }
        has_rested
    }

    pub(super) fn on_rest(&mut self, now: Instant, from: C::NodeId, rest: Rest) {
        match rest {
            Rest::Offered { round, last } => {
                self.hear_leader(now, from);
                if self.log.lacks(last) {
                    // The leader offers rest only to those who have acknowledged all of its log.
                    return self.disown_store(from, last);
                }
                self.take_commit(from, last);
                // Whoever has just been asked for something may have clients that wait to hear of the leader.
                let is_free = self.activity.asked + millis(self.config.heartbeat_interval_ms()) <= now;
                let may_rest = self.activity.is_watched
                    && is_free
                    && self.has_nothing_to_do()
                    && self.log.last() == last;
                if self.activity.rests || may_rest {
                    self.fall_asleep();
                    let longest = millis(self.rng.between(REST_MS_MAX, 2 * REST_MS_MAX));
                    self.timers.set(Timer::Election, now + longest);
                    self.send(from, Body::Rest(Rest::Begun { round, last }));
                } else {
                    self.answer_heartbeat(now, from, round);
                }
            }
            Rest::Begun { round, last } => {
                let may_rest = !self.activity.rests && self.may_rest(now);
                let Some((leader, cx)) = self.leading() else { return };
                leader.on_heartbeat_response(&cx, from, round, 0, 0);
                if may_rest
                    && cx.log.last() == last
                    && let Some(progress) = leader.peers.get_mut(&from)
                {
                    progress.rests = true;
                    self.rest_with_followers(now);
                }
            }
            Rest::Over => {
                if let Some((leader, _)) = self.leading() {
                    leader.on_awake(from);
                }
            }
            Rest::Beat { .. } => {}
        }
    }

    /// A leader rests when all its followers do, but for those that are silent: where one host of many is down, the groups that had a
    /// node there rest all the same. When it comes back, its nodes are awake, and wake the others.
    pub(super) fn rest_with_followers(&mut self, now: Instant) {
        let Some((leader, cx)) = self.leading() else { return };
        let all_rest =
            leader.peers.iter().all(|(id, peer)| peer.rests || leader.is_silent(cx.config, now, *id));
        if all_rest {
            self.fall_asleep();
            self.timers.stop(Timer::Tick);
        }
    }

    /// A node at rest keeps no room for what it may have to do one day.
    fn fall_asleep(&mut self) {
        self.activity.rests = true;
        self.activity.has_written = false;
        self.held_replies.shrink_to_fit();
        self.reads.shrink_to_fit();
        self.forwarded.shrink_to_fit();
        self.log.shrink_tail(0);
    }

    /// Whether this node leads and there is nothing to do. To offer rest costs as much as heartbeats, so there is nothing to wait for. But
    /// with its lease a leader would lose what makes reads cheap: it keeps it for an election timeout.
    pub(super) fn may_rest(&self, now: Instant) -> bool {
        let keeps_lease_ms =
            self.config.lease_clock_drift_ppm_max.map_or(0, |_| self.config.election_timeout_ms);
        self.activity.is_watched
            && self.activity.last + millis(keeps_lease_ms) <= now
            && self.hears_quorum(now)
            && self.is_idle(now)
    }

    /// Whether nothing is under way: neither here nor, if this node leads, at its followers.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        let followers_are = |leader: &Leader<C>| leader.has_nothing_to_do(&self.config, &self.log, now);
        self.has_nothing_to_do() && self.as_leader().is_none_or(followers_are)
    }

    /// Whether all that this node has begun has come to its end, and all of its log is committed and applied.
    fn has_nothing_to_do(&self) -> bool {
        self.log.committed() == self.log.last().index
            && self.log.applied() == self.log.last()
            && self.writes.busy_since().is_none()
            && self.snapshots.building.is_none()
            && self.snapshots.installing.is_none()
            && self.reads.is_empty()
            && self.forwarded.is_empty()
            && self.changes.is_empty()
            && self.open_transfers.is_empty()
            && self.held_replies.is_empty()
            && self.joining.is_none()
            && !self.elections_paused
            && !self.heartbeats_paused
    }
}

impl<C: TypeConfig> Leader<C> {
    /// Whether nobody waits for this leader, and all that are not silent have all of its log.
    fn has_nothing_to_do(&self, config: &ValidConfig, log: &Log<C>, now: Instant) -> bool {
        let last = log.last().index;
        let has_all = |peer: &Progress| {
            peer.matched() == last
                && peer.commit_sent == last
                && peer.leaves_at.is_none()
                && peer.impostor.is_none()
        };
        let membership = log.membership();
        self.reads.is_empty()
            && self.transfer.is_none()
            && !membership.is_joint()
            && membership.goal().is_empty()
            && self.peers.iter().all(|(id, peer)| has_all(peer) || self.is_silent(config, now, *id))
    }
}
