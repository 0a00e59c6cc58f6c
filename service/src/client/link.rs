//! `Link`: the judgement of one connection. Like the router, it has no I/O and no clock.

use std::time::Duration;

/// The time since the client was created.
pub(super) type Time = Duration;

const LINGER_MAX: Duration = Duration::from_secs(10);

/// How long a sent byte may take on a link of 250 kbit/s, as the transport's keepalive assumes too.
const TIME_PER_BYTE: Duration = Duration::from_micros(32);

/// The timeouts of the policy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    /// How long a new link may be silent.
    pub(super) connect: Duration,
    /// How long a call may wait at a silent node, including the delay of the probe.
    pub(super) attempt: Duration,
    /// An older link gets no new calls.
    pub(super) link_age_max: Duration,
}

impl Timing {
    /// How long a call waits before its node is probed, and the least time between two probes of a link.
    pub(super) fn probe_interval(self) -> Duration {
        (self.attempt / 8).clamp(Duration::from_millis(10), Duration::from_millis(250))
    }

    /// How often a link in use is judged.
    pub(super) fn tick(self) -> Duration {
        self.probe_interval() / 4
    }

    /// How long the client keeps judging a link after its last call.
    pub(super) fn linger(self) -> Duration {
        (2 * self.attempt.max(self.connect)).min(LINGER_MAX)
    }
}

/// What a node of the client's cluster reports about itself.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) id: u64,
    /// The address that it advertises to clients.
    pub(super) address: String,
    pub(super) uptime: Duration,
    pub(super) is_witness: bool,
    /// Its disk or its state machine makes no progress.
    pub(super) is_stalled: bool,
    /// The id and address of its leader.
    pub(super) leader: Option<(u64, String)>,
    /// The log index of its membership, and the addresses in it.
    pub(super) members: (u64, Vec<String>),
}

/// One connection, and the judgement of the node that it leads to.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) address: String,
    pub(super) created: Time,
    /// The attempts and streams that use it.
    pub(super) users: usize,
    pub(super) keep_until: Time,
    /// Until then, a suspicion causes surveys.
    pub(super) wanted_until: Time,
    /// It gets no new calls.
    pub(super) is_retired: bool,
    pub(super) needs_probe: bool,
    pub(super) is_probing: bool,
    pub(super) probed: Option<Time>,
    /// When the node last responded to anything.
    pub(super) heard: Time,
    /// When it last responded to a probe.
    pub(super) viewed: Option<Time>,
    /// `None` if it reports none, or is in another cluster.
    pub(super) view: Option<View>,
    /// Since when its views have the same leader, or none.
    pub(super) leader_since: Time,
}

impl Link {
    pub(super) fn leader(&self) -> Option<&(u64, String)> {
        self.view.as_ref()?.leader.as_ref()
    }

    /// Whether its node can be expected to serve new calls.
    pub(super) fn is_fit(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.leader.is_some() && !view.is_stalled)
    }

    /// Among links that respond, the highest is the best for a call of any kind.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        self.view.as_ref().map(|view| {
            let is_leader = view.leader.as_ref().is_some_and(|(id, _)| *id == view.id);
            (view.leader.is_some(), !view.is_stalled, !view.is_witness, is_leader)
        })
    }

    /// Whether it leads to the node that advertises its address. If not, a new connection may reach another
    /// node.
    pub(super) fn is_direct(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.address == self.address)
    }

    /// Since when a probe is unanswered, without any other response.
    pub(super) fn silent_since(&self) -> Option<Time> {
        self.probed.filter(|_| self.is_probing).map(|probed| probed.max(self.heard))
    }

    /// How long it may be silent before the client leaves it.
    pub(super) fn patience(&self, timing: Timing) -> Duration {
        if self.viewed.is_some() { timing.attempt * 3 / 4 } else { timing.connect }
    }

    /// Whether it has been silent for long enough to look for another node.
    pub(super) fn is_silent(&self, timing: Timing, now: Time) -> bool {
        self.silent_since().is_some_and(|since| since + self.patience(timing) / 3 <= now)
    }

    pub(super) fn is_responsive(&self, timing: Timing, now: Time) -> bool {
        self.viewed.is_some() && !self.is_silent(timing, now)
    }

    pub(super) fn is_suspect(&self, timing: Timing, now: Time) -> bool {
        self.is_silent(timing, now) || self.viewed.is_some() && !self.is_fit()
    }
}

/// The bytes that a connection has carried since an attempt began.
#[derive(Debug)]
pub(super) struct Transfer {
    began: Time,
    sent_before: u64,
    received: u64,
    last_received: Time,
}

impl Transfer {
    /// Takes the connection's totals.
    pub(super) fn new(sent: u64, received: u64, now: Time) -> Self {
        Self { began: now, sent_before: sent, received, last_received: now }
    }

    /// Whether no large message can explain the connection's silence: nothing arrives, and what was sent has
    /// had the time to.
    pub(super) fn is_over(&mut self, sent: u64, received: u64, timing: Timing, now: Time) -> bool {
        if self.received < received {
            (self.received, self.last_received) = (received, now);
        }
        let sending = TIME_PER_BYTE * u32::try_from(sent - self.sent_before).unwrap_or(u32::MAX);
        self.last_received.max(self.began + sending) + timing.attempt * 3 / 4 <= now
    }
}
