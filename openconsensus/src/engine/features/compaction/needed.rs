//! Which entries other members still need.
//!
//! A member whose next entry is purged needs a whole snapshot, even after a short restart. So a node retains
//! such entries, within the [limits](super::retention).
//!
//! Only the leader knows who lags, but any voter may lead next. So while a member lags far, the leader
//! reports to the voters which part of its log it retains, and they retain that part too. For example, node 3
//! stops at entry 500, and leader 1 reports "after 500". Node 2 then purges no further, and can catch node 3
//! up when node 1 restarts in turn. The leader withdraws its report once that is no longer needed. A report
//! also expires, because the withdrawal may be lost.
//!
//! A new leader cannot tell a member that has just stopped from one that needs a snapshot anyway. So a leader
//! that has stopped retaining entries for a member keeps repeating its withdrawal, and its successor retains
//! none either. The successor starts anew only if it has had no recent report, as after a crash in a quiesced
//! group.

use std::time::Instant;

use crate::engine::protocol::boundary::Notice;
use crate::engine::protocol::progress::{Progress, ProgressState};
use crate::engine::{Engine, millis};
use crate::monitoring::health::HealthFault;
use crate::types::{Index, TypeConfig};

/// A report lasts for this many election timeouts.
const REPORT_TIMEOUTS: u64 = 32;

/// A quiesced leader that retains entries checks their limit and repeats its report after this many.
const REVIEW_TIMEOUTS: u64 = 15;

/// The latest report of the needed entries, from this node or its leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needed<C: TypeConfig> {
    /// Members need the entries after this one.
    after: Option<Index>,
    /// When `after` expires on a node that follows a leader.
    expires: Instant,
    /// The earliest time of a leader's next report or withdrawal.
    next_report: Instant,
    /// When the latest withdrawal expires.
    withdrawn_until: Instant,
    /// The leader that this node has followed last, unless it has led since.
    followed: Option<C::NodeId>,
    /// On a leader: `followed` at its election.
    predecessor: Option<C::NodeId>,
    /// On a leader: the assumed end of the log of any other member that has acknowledged nothing to it.
    /// `None` if the previous leader has given such members up.
    assumed_end: Option<Index>,
}

impl<C: TypeConfig> Needed<C> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            after: None,
            expires: now,
            next_report: now,
            withdrawn_until: now,
            followed: None,
            predecessor: None,
            assumed_end: None,
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Keeps the recovered log until a leader could report, because it may have been retained before the
    /// restart.
    pub(in crate::engine) fn retain_recovered_log(&mut self) {
        let purged = self.log().purged().index;
        if purged < self.log().applied().index && self.uses_reports() {
            self.compaction.needed.after = Some(purged);
        }
    }

    /// Gives a new leader time to confirm what this node retains.
    pub(in crate::engine) fn await_needed_entries(&mut self, now: Instant, leader: C::NodeId) {
        self.compaction.needed.followed = Some(leader);
        self.compaction.needed.expires = now + 2 * millis(self.config().election_timeout_ms_max());
        if self.compaction.needed.after.is_some() {
            self.mark_dirty();
        }
    }

    /// Records what a new leader knows of the members that may not respond to it.
    pub(in crate::engine) fn inherit_needed_entries(&mut self, now: Instant) {
        let unreported = self.oldest_unreported().max(self.log().purged().index);
        let needed = &mut self.compaction.needed;
        needed.predecessor = needed.followed.take();
        needed.assumed_end = needed.after.or((needed.withdrawn_until <= now).then_some(unreported));
    }

    /// Handles a report of the leader. `None` withdraws the previous one.
    pub(in crate::engine) fn on_needed_entries(
        &mut self,
        now: Instant,
        from: C::NodeId,
        after: Option<Index>,
    ) {
        if self.leader() == Some(from) {
            self.note_report(now, after);
        }
    }

    fn note_report(&mut self, now: Instant, after: Option<Index>) {
        let expires = now + millis(REPORT_TIMEOUTS * self.config().election_timeout_ms);
        let needed = &mut self.compaction.needed;
        (needed.after, needed.expires) = (after, expires);
        needed.withdrawn_until = if after.is_none() { expires } else { now };
    }

    /// When a node that retains entries must check them again, even without any input. A quiesced leader has
    /// no tick, but its disk may fill meanwhile.
    pub(super) fn next_retention_review(&self, now: Instant) -> Option<Instant> {
        if self.as_leader().is_some() && self.is_resting() {
            return Some(now + millis(REVIEW_TIMEOUTS * self.config().election_timeout_ms));
        }
        self.needed_until()
    }

    /// When this follower stops retaining entries, unless its leader reports again.
    fn needed_until(&self) -> Option<Instant> {
        let is_following = self.leader().is_some_and(|leader| leader != self.id());
        self.compaction.needed.after.filter(|_| is_following).map(|_| self.compaction.needed.expires)
    }

    /// Returns the index after which the peers that this leader is catching up need entries, and that for all
    /// other members, or `Index::MAX`. A leader also reports the latter, if that is due.
    pub(super) fn update_needed(&mut self, now: Instant) -> (Index, Index) {
        if self.needed_until().is_some_and(|until| until <= now) {
            self.compaction.needed.after = None;
        }
        let Some(leader) = self.as_leader() else {
            return (Index::MAX, self.compaction.needed.after.unwrap_or(Index::MAX));
        };
        let (mut of_live_peers, mut of_absent, mut has_given_up) = (Index::MAX, Index::MAX, false);
        // A removed node only has to learn of its removal, which it can also ask for.
        for (id, peer) in leader.peers.iter().filter(|(_, peer)| peer.removal_deadline.is_none()) {
            if let ProgressState::Snapshot { pending, .. } = peer.state() {
                of_live_peers = of_live_peers.min(*pending);
            } else if self.is_live(now, peer) {
                // A probed peer's match index may still be 0. That retains the whole log, of which the peer
                // may need any entry.
                of_live_peers = of_live_peers.min(peer.matched());
            } else if !self.is_witness() && !self.log().membership().is_witness(*id) {
                // A snapshot for a witness costs nothing, and a witness retains all that its disk must fit
                // anyway.
                let end = self.needed_by_absent(now, *id, peer);
                of_absent = of_absent.min(end.unwrap_or(Index::MAX));
                has_given_up |= end.is_none();
            }
        }
        let of_all = of_live_peers.min(of_absent).max(self.log().purged().index);
        self.report_needed(now, of_all, has_given_up && 0 < self.retention_limits().spare);
        (of_live_peers, of_all)
    }

    /// Whether `peer` counts as present, and so may use more than spare space. It is absent after two maximum
    /// election timeouts of silence, or the stall timeout if it was catching up. On a host, it is also absent
    /// once its `apply` has hung for `snapshot_install_timeout_ms`: its groups would otherwise use up the
    /// host's limit for good, and leave no log for the nodes that replace it. A shorter stall must not count:
    /// if one follows each install, as with a cold cache, the peer would never catch up.
    fn is_live(&self, now: Instant, peer: &Progress) -> bool {
        let hangs = peer.report.map(|it| it.report.health).is_some_and(|health| {
            health.fault == Some(HealthFault::ApplyStalled)
                && self.config().tuning.snapshot_install_timeout_ms <= health.apply_delay_ms
        });
        // A node that works off a backlog, as after an install, may pause for seconds.
        let (config, is_catching_up) = (self.config(), peer.catch_up.is_some());
        let patience_ms = (2 * config.election_timeout_ms_max()).max(if is_catching_up {
            config.tuning.write_stall_timeout_ms
        } else {
            0
        });
        peer.is_alive_within(patience_ms, now) && !(hangs && self.is_on_host())
    }

    /// Whether this node may retain entries beyond those that it always keeps.
    fn uses_reports(&self) -> bool {
        0 < self.config().tuning.log_hold_entries_max && !self.is_witness()
    }

    /// The end of an absent member's log, unless the entries after it exceed a limit, or are larger than the
    /// snapshot that the member would get instead.
    fn needed_by_absent(&self, now: Instant, id: C::NodeId, peer: &Progress) -> Option<Index> {
        let (snapshot, needed) = (self.snapshots().last.index, &self.compaction.needed);
        let end = match peer.matched() {
            0 if needed.predecessor == Some(id) => peer.next() - 1,
            0 => needed.assumed_end?,
            matched => matched,
        };
        let by_size = self.log().sizes().start_of(self.state_bytes(end), snapshot);
        let by_entries = snapshot.saturating_sub(self.config().tuning.log_hold_entries_max);
        let wanted = self.unkept();
        let by_space = self.retention_bound(now, wanted, self.retention_limits().spare);
        let oldest = by_size.max(by_entries).max(by_space).min(wanted).max(self.log().purged().index);
        // No entry is of use to a peer that will need a snapshot.
        (oldest <= end).then_some(end)
    }

    /// The size of the snapshot that a peer whose log ends at `end` would get.
    ///
    /// If the state is stored once, or its snapshots report no size, only a build could measure it. So this
    /// estimate errs on the large side: any earlier entry may have added its size, and an import may have
    /// added more. It is at least `log_hold_bytes_max`, or 1 GiB by default.
    fn state_bytes(&self, end: Index) -> u64 {
        let measured = self.snapshots().size_bytes;
        if !self.snapshots().is_on_demand() && 0 < measured {
            return measured;
        }
        let average = self.log().sizes().all() / (self.log().last().index - self.log().purged().index).max(1);
        measured.saturating_add(average.saturating_mul(end)).max(self.config().log_hold_bytes_max())
    }

    /// A leader reports no member whose log ends at this index or later. Half of what the voters keep anyway
    /// leaves time for a report to arrive.
    fn oldest_unreported(&self) -> Index {
        let applied = self.log().applied().index;
        let by_size = self.log().sizes().start_of(self.kept_bytes() / 2, applied);
        by_size.max(applied.saturating_sub(self.config().log_keep_entries / 2))
    }

    /// Reports `needed` while the voters might purge beyond it, and then withdraws it. Each voter gets at
    /// most one such message per heartbeat interval, also if a peer's lag hovers at the threshold.
    fn report_needed(&mut self, now: Instant, needed: Index, has_given_up: bool) {
        let applied = self.log().applied().index;
        let is_at_risk = needed < applied && self.uses_reports() && needed < self.oldest_unreported();
        let (state, half_life) =
            (&self.compaction.needed, millis(REPORT_TIMEOUTS / 2 * self.config().election_timeout_ms));
        let repeats_withdrawal =
            has_given_up && self.uses_reports() && state.withdrawn_until < now + half_life;
        // A quiesced leader that has purged the entries has no timer left, at which it could withdraw its
        // report.
        let has_just_given_up = has_given_up && !is_at_risk && state.after.is_some() && self.is_resting();
        let is_early = now < state.next_report && !has_just_given_up;
        if is_early || !is_at_risk && state.after.is_none() && !repeats_withdrawal {
            return;
        }
        self.note_report(now, is_at_risk.then_some(needed));
        self.compaction.needed.next_report = now + millis(self.config().heartbeat_interval_ms());
        let after = self.compaction.needed.after;
        let membership = self.membership();
        let peers = self.as_leader().into_iter().flat_map(|leader| leader.peers.iter());
        let present = peers.filter(|(_, peer)| !peer.quiescence.is_absent()).map(|(id, _)| *id);
        let voters: Vec<_> =
            present.filter(|id| membership.is_voter(*id) && !membership.is_witness(*id)).collect();
        for voter in voters {
            self.send_notice(voter, Notice::NeededEntries { after });
        }
    }
}
