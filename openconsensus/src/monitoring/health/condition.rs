//! The condition of a peer: all that a leader knows of it, and the judgements that follow.

use std::cmp::Reverse;

use crate::types::Index;

use super::{HealthFault, NodeHealth, PriorityWait};

/// A leader's view of one peer. Promotion, the zone rule and the choice of a successor all read it. See
/// [`Health::condition`](super::Health::condition).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub(crate) reach: Reach,
    pub(crate) lag: Lag,
    pub(crate) holds: Holds,
    pub(crate) applies: Applies,
    pub(crate) matched: Index,
    pub(crate) lag_bytes: u64,
    /// Its lag in percent of the log that a witness retains.
    pub(crate) retention_percent: u64,
    /// Its latest report. A peer without one counts as healthy.
    pub(crate) report: Option<NodeHealth>,
    /// Its apply delay in whole election timeouts, so that noise does not outweigh priorities.
    pub(crate) apply_timeouts: u64,
    /// See [`NodeHealth::is_only_outpaced`].
    pub(crate) is_outpaced: bool,
    pub(crate) has_paused_elections: bool,
    pub(crate) priority: u32,
    /// Set only in a [`Health`](super::Health).
    pub(crate) priority_wait: Option<PriorityWait>,
    pub(crate) is_witness: bool,
    /// The last entry that a witness has purged, if it has reported that.
    pub(crate) purged: Option<Index>,
}

/// Whether a peer responds, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    DataLost,
    WrongAddress,
    /// It reports a stalled disk, and therefore sends no heartbeat responses.
    DiskStalled,
    /// Nothing has shown it alive for the maximum election timeout.
    Silent,
    /// It was alive within that time, but the network has since reported an error.
    Failing,
    /// The leader or the peer is too new to tell.
    Presumed,
    Alive,
}

/// How a peer's log keeps up with the leader's, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lag {
    /// It needs a snapshot, and the latest attempt to send it anything has failed or is stuck.
    SnapshotFailing,
    Snapshot,
    /// More than `promotion_lag_entries_max` entries have yet to be sent.
    Far,
    /// It takes the maximum election timeout or longer to acknowledge entries.
    Overdue,
    None,
}

/// How much of the leader's log a peer has acknowledged, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holds {
    /// It has acknowledged nothing in this term.
    Unknown,
    Little,
    /// It lacks at most `inflight_bytes_max` bytes of committed entries. They are at most
    /// `promotion_lag_entries_max`, unless it has shown that it keeps pace.
    Most,
    Committed,
    All,
}

/// How a peer's state machine keeps up with the leader's, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Applies {
    /// It has a backlog that is new or shrinks.
    CatchingUp,
    /// It has a backlog that does not shrink, so waiting for it would be a veto.
    Trailing,
    Promptly,
}

impl PeerStatus {
    /// Whether it responds to the leader, with the store that the membership names.
    pub fn is_reachable(&self) -> bool {
        Reach::Presumed <= self.reach
    }

    /// Whether it responds, and has [caught up](crate::guide::membership#when-a-node-has-caught-up): it has
    /// the committed entries and has applied them, or is about to. It may then be promoted, or named as the
    /// target of a leadership transfer.
    pub fn is_current(&self) -> bool {
        self.is_reachable() && self.has_caught_up()
    }

    /// Whether the leader has purged entries that it lacks.
    pub fn needs_snapshot(&self) -> bool {
        self.lag <= Lag::Snapshot
    }

    /// Whether it needs a snapshot, and an attempt to build, send or install one has failed or is stuck. It
    /// counts for no quorum until one succeeds.
    pub fn is_stranded(&self) -> bool {
        self.lag == Lag::SnapshotFailing
    }

    /// The size of the committed entries that it has not acknowledged. The size of purged entries is an
    /// estimate.
    pub fn lag_bytes(&self) -> u64 {
        self.lag_bytes
    }

    /// Whether it is a [witness](crate::Witness).
    pub fn is_witness(&self) -> bool {
        self.is_witness
    }

    /// Whether its latest report says that it has [diverged](HealthFault::Diverged). That stays true while it
    /// is unreachable.
    pub fn has_diverged(&self) -> bool {
        self.reported_fault() == Some(HealthFault::Diverged)
    }

    /// Why it does not lead, if it is a voter with a higher priority than the leader.
    pub fn priority_wait(&self) -> Option<PriorityWait> {
        self.priority_wait
    }

    /// The most serious of the fault that it has reported, and those that only the leader can see.
    pub fn fault(&self) -> Option<HealthFault> {
        match self.reach {
            Reach::DataLost => Some(HealthFault::DataLost),
            Reach::WrongAddress => Some(HealthFault::WrongAddress),
            Reach::DiskStalled => Some(HealthFault::DiskStalled),
            Reach::Silent | Reach::Failing => Some(HealthFault::Unreachable),
            Reach::Presumed | Reach::Alive
                if self.is_healthy() && !self.is_outpaced && self.lag < Lag::None =>
            {
                Some(HealthFault::LogLagging)
            }
            Reach::Presumed | Reach::Alive => self.reported_fault(),
        }
    }

    pub(crate) fn health(&self) -> NodeHealth {
        NodeHealth { fault: self.fault(), ..self.report.unwrap_or_default() }
    }

    /// Whether it is a witness whose log reaches back to that of `voter`.
    pub(crate) fn has_entries_for(&self, voter: &Self) -> bool {
        self.purged.is_some_and(|purged| purged <= voter.matched)
    }

    pub(crate) fn reported_fault(&self) -> Option<HealthFault> {
        self.report?.fault
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_log() && Applies::CatchingUp < self.applies
    }

    /// Like [`is_current`](Self::is_current), for a rule that needs only its log.
    pub(crate) fn is_log_current(&self) -> bool {
        self.is_reachable() && self.has_log()
    }

    /// Whether it has the committed entries, or is about to.
    pub(crate) fn has_log(&self) -> bool {
        !self.needs_snapshot()
            && (Holds::Committed <= self.holds || self.holds == Holds::Most && self.lag == Lag::None)
    }

    /// Like [`is_reachable`](Self::is_reachable), but overlooks a network error, which may be brief.
    pub(crate) fn is_active(&self) -> bool {
        Reach::Failing <= self.reach
    }

    /// Whether it could acknowledge new entries, and so counts for its zone.
    pub(crate) fn can_acknowledge(&self) -> bool {
        self.is_active() && !self.needs_snapshot()
    }

    /// Whether it cannot acknowledge entries, and the cause may be its link to the leader.
    pub(crate) fn may_be_cut_off(&self) -> bool {
        self.reach == Reach::Silent || self.is_active() && self.is_stranded()
    }

    /// Whether a leadership transfer to it could complete soon.
    pub(crate) fn can_take_over(&self) -> bool {
        self.is_active() && Lag::Far < self.lag
    }

    /// Whether it responds, and may have a log that can win an election.
    pub(crate) fn may_win(&self) -> bool {
        let has_log = self.holds == Holds::Unknown || Holds::Committed <= self.holds;
        matches!(self.reach, Reach::Failing | Reach::Alive) && !self.needs_snapshot() && has_log
    }

    /// Whether it has reported no store that delays entries for the stall timeout.
    pub(crate) fn is_prompt(&self) -> bool {
        self.is_outpaced || !self.reported_fault().is_some_and(HealthFault::delays_clients)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.reported_fault() == Some(HealthFault::ApplyStalled)
    }

    /// Whether it has reported no fault that would keep it from serving clients.
    pub(crate) fn is_healthy(&self) -> bool {
        self.is_prompt() && !self.has_diverged() && self.reported_fault() != Some(HealthFault::DiskFull)
    }

    /// Whether it is a full node that could lead at once, and without delaying clients.
    pub(crate) fn is_fit(&self) -> bool {
        let keeps_up = self.lag == Lag::None && self.applies == Applies::Promptly;
        !self.is_witness && self.is_reachable() && self.is_prompt() && !self.has_diverged() && keeps_up
    }

    /// How well it could lead. Greater is better, and earlier parts weigh more.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        (self.fitness(), self.report.is_some(), self.matched)
    }

    /// The part of its [rank](Self::rank) that lasts.
    pub(crate) fn fitness(&self) -> impl Ord + use<> {
        let is_ready = (!self.is_witness, self.can_take_over(), self.is_reachable());
        let is_healthy = (!self.has_diverged(), self.is_prompt(), self.is_healthy());
        let is_wanted = (!self.has_paused_elections, !self.is_outpaced, self.reported_fault().is_none());
        let keeps_up = (is_healthy, self.applies == Applies::Promptly, self.lag == Lag::None, is_wanted);
        (is_ready, keeps_up, Reverse(self.apply_timeouts), self.priority)
    }
}

#[cfg(test)]
impl PeerStatus {
    /// A healthy full node with a whole log of 100 entries, changed by each word of `words`.
    pub(crate) fn of(words: &str) -> Self {
        let report = NodeHealth { applied: Some(100), apply_delay_ms: 0, fault: None };
        let reporting = |fault, apply_delay_ms| Some(NodeHealth { fault, apply_delay_ms, ..report });
        let (reach, lag, holds, report) = (Reach::Alive, Lag::None, Holds::All, Some(report));
        let (lag_bytes, retention_percent, apply_timeouts, priority) = (0, 0, 0, 0);
        let mut peer = Self {
            reach,
            lag,
            holds,
            applies: Applies::Promptly,
            matched: 100,
            lag_bytes,
            retention_percent,
            report,
            apply_timeouts,
            priority,
            priority_wait: None,
            is_outpaced: false,
            has_paused_elections: false,
            is_witness: false,
            purged: None,
        };
        for word in words.split_whitespace() {
            match word {
                "ok" => {}
                "witness" => (peer.is_witness, peer.purged) = (true, Some(0)),
                "purged" => peer.purged = Some(50),
                "preferred" => peer.priority = 1,
                "paused" => peer.has_paused_elections = true,
                "mute" => (peer.report, peer.purged) = (None, None),
                "wiped" => peer.reach = Reach::DataLost,
                "hung" => peer.reach = Reach::DiskStalled,
                "silent" => peer.reach = Reach::Silent,
                "failing" => peer.reach = Reach::Failing,
                "new" => (peer.reach, peer.holds, peer.matched) = (Reach::Presumed, Holds::Unknown, 0),
                "committed" => (peer.holds, peer.matched) = (Holds::Committed, 99),
                "trailing" => (peer.holds, peer.matched) = (Holds::Most, 90),
                "overdue" => peer.lag = Lag::Overdue,
                "far" => (peer.lag, peer.holds, peer.matched) = (Lag::Far, Holds::Little, 10),
                "snapshot" => (peer.lag, peer.holds, peer.matched) = (Lag::Snapshot, Holds::Little, 10),
                "retrying" => peer.lag = Lag::SnapshotFailing,
                "replaying" => peer.applies = Applies::CatchingUp,
                "saturated" => peer.applies = Applies::Trailing,
                "sluggish" => (peer.report, peer.apply_timeouts) = (reporting(None, 4000), 26),
                "outpaced" => {
                    (peer.report, peer.is_outpaced) = (reporting(Some(HealthFault::DiskSlow), 0), true)
                }
                "stalled" => peer.report = reporting(Some(HealthFault::ApplyStalled), 5000),
                "deposed" => peer.report = reporting(Some(HealthFault::CommitSlow), 0),
                "unbuilt" => peer.report = reporting(Some(HealthFault::SnapshotFailing), 0),
                "diverged" => peer.report = reporting(Some(HealthFault::Diverged), 0),
                "full" => peer.report = reporting(Some(HealthFault::DiskFull), 0),
                _ => panic!("unknown word {word}"),
            }
        }
        peer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_has_its_judgements_and_fault() {
        type Judgement = fn(&PeerStatus) -> bool;
        let judgements: [(&str, Judgement); 6] = [
            ("acks", PeerStatus::can_acknowledge),
            ("current", PeerStatus::is_current),
            ("target", PeerStatus::can_take_over),
            ("wins", PeerStatus::may_win),
            ("fit", PeerStatus::is_fit),
            ("cut", PeerStatus::may_be_cut_off),
        ];
        for (words, expected, fault) in [
            ("ok", "acks current target wins fit", ""),
            ("mute", "acks current target wins fit", ""),
            ("witness", "acks current target wins", ""),
            ("new", "acks target fit", ""),
            ("trailing", "acks current target fit", ""),
            ("trailing overdue", "acks target", "log_lagging"),
            ("committed overdue", "acks current target wins", "log_lagging"),
            ("far", "acks", "log_lagging"),
            ("snapshot", "", "log_lagging"),
            ("snapshot retrying", "cut", "log_lagging"),
            ("replaying", "acks target wins", ""),
            ("saturated", "acks current target wins", ""),
            ("outpaced", "acks current target wins fit", "disk_slow"),
            ("stalled", "acks current target wins", "apply_stalled"),
            ("stalled far", "acks", "apply_stalled"),
            ("full", "acks current target wins fit", "disk_full"),
            ("failing", "acks target wins", "unreachable"),
            ("silent", "cut", "unreachable"),
            ("hung", "", "disk_stalled"),
            ("wiped", "", "data_lost"),
        ] {
            let peer = PeerStatus::of(words);
            let held: Vec<_> = judgements.iter().filter(|(_, holds)| holds(&peer)).map(|it| it.0).collect();
            assert_eq!(
                (&*held.join(" "), peer.fault().map_or("", HealthFault::name)),
                (expected, fault),
                "{words}"
            );
        }
    }

    #[test]
    fn ranks_descend() {
        let order = [
            "preferred",
            "ok",
            "committed",
            "mute",
            "sluggish preferred",
            "unbuilt preferred",
            "outpaced preferred",
            "paused preferred",
            "overdue",
            "replaying preferred",
            "full",
            "stalled",
            "diverged preferred",
            "failing",
            "far",
            "silent",
            "witness",
        ];
        for &[first, second] in order.array_windows() {
            assert!(PeerStatus::of(second).rank() < PeerStatus::of(first).rank(), "{first:?}, {second:?}");
        }
    }
}
