//! What a peer's responses prove: that it is alive, that it follows this leader, and what it has promised.

use std::time::{Duration, Instant};

use crate::engine::{fingerprint, millis};
use crate::types::ClusterId;

use super::Progress;

/// The leader's record of one peer's responses.
///
/// `acked_round` and `lease_until` are the evidence for reads and leases. They grow only in
/// [`on_heartbeat_response`](Self::on_heartbeat_response).
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct Liveness {
    /// The latest heartbeat round that the peer has acknowledged. It never decreases, and is 0 or above
    /// `returned_in`.
    acked_round: u64,
    /// When the peer's lease promise expires, on the leader's clock. It counts from when the heartbeat was
    /// sent, so the peer is bound for at least as long.
    lease_until: Option<Instant>,
    /// If this leader has added the peer under a former member's id: the last heartbeat round that the former
    /// member may have received. Otherwise 0. It never changes.
    returned_in: u64,
    /// Set while a store other than the member's responds under this node id. Meanwhile the peer counts
    /// towards no commit.
    wrong_store: Option<WrongStore>,
    /// When this leader added the peer to the membership, if it did. It never changes.
    pub(in crate::engine) added_at: Option<Instant>,
    /// The latest time at which the peer was certainly alive: the send time of a message to which it has
    /// responded. It never decreases.
    pub(in crate::engine) contact: Option<Instant>,
    /// The network has reported the peer as unreachable, and it has not responded to a heartbeat since.
    pub(in crate::engine) is_unreachable: bool,
    /// The peer's election timeout, if its latest response has reported it. It is never 0.
    pub(in crate::engine::protocol) election_timeout_ms: Option<u64>,
}

fingerprint! { Liveness {
    value: acked_round, returned_in, wrong_store, is_unreachable, election_timeout_ms;
    past: added_at, contact;
    deadline: lease_until
} }

/// A store that responds under a member's node id, but is not the store that the membership names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::engine) struct WrongStore {
    /// Its cluster, if that differs: then the member's address is wrong. Otherwise the member has lost its
    /// data.
    pub(in crate::engine) cluster: Option<ClusterId>,
    /// The current heartbeat round when the mismatch was detected.
    pub(in crate::engine::protocol) round: u64,
}

impl Liveness {
    /// The record of a peer that is added under a former member's id, after the heartbeat `round`.
    pub(super) fn of_returned(round: u64) -> Self {
        Self { returned_in: round, ..Self::default() }
    }

    pub(in crate::engine) fn acked_round(&self) -> u64 {
        self.acked_round
    }

    pub(in crate::engine::protocol) fn lease_until(&self) -> Option<Instant> {
        self.lease_until
    }

    pub(in crate::engine) fn wrong_store(&self) -> Option<WrongStore> {
        self.wrong_store
    }

    /// Records a response to the heartbeat `round`, which began no earlier than `sent`. The leader may rely
    /// on the peer's promise for `lease` from then.
    pub(in crate::engine::protocol) fn on_heartbeat_response(
        &mut self,
        round: u64,
        sent: Option<Instant>,
        lease: Option<Duration>,
        election_timeout_ms: u64,
    ) {
        if round <= self.returned_in {
            return;
        }
        self.is_unreachable = false;
        self.election_timeout_ms = (0 < election_timeout_ms).then_some(election_timeout_ms);
        // The member's own store responds again, so its address was only wrong for a while. That takes a
        // round after the mismatch was detected: a response to an earlier one may be the last that a lost
        // store sent.
        self.wrong_store = self.wrong_store.filter(|wrong_store| round <= wrong_store.round);
        self.acked_round = self.acked_round.max(round);
        self.contact = self.contact.max(sent);
        self.lease_until = self.lease_until.max(sent.zip(lease).map(|(sent, lease)| sent + lease));
    }

    /// Stops counting the peer towards commits. Returns the previous mismatch, if any.
    pub(in crate::engine::protocol) fn on_wrong_store(
        &mut self,
        wrong_store: WrongStore,
    ) -> Option<WrongStore> {
        self.wrong_store.replace(wrong_store)
    }

    pub(in crate::engine::protocol) fn forget_promise(&mut self) {
        self.lease_until = None;
    }

    /// Whether the peer itself has responded to a message sent within the last `ms`.
    pub(in crate::engine) fn has_responded_within(&self, ms: u64, now: Instant) -> bool {
        self.contact.is_some_and(|contact| now < contact + millis(ms))
    }
}

/// A quiesced peer sends no responses, so these also count the heartbeats of its host.
impl Progress {
    /// The time of the latest evidence that the peer is alive: its own response, or its host's heartbeat
    /// while it was quiesced.
    pub(in crate::engine) fn alive_at(&self, now: Instant) -> Option<Instant> {
        if self.quiescence.is_quiesced() {
            Some(now)
        } else {
            self.liveness.contact.max(self.quiescence.host_alive_until)
        }
    }

    /// Since when nothing has shown the peer alive. It could not respond before the `election`, or before it
    /// was added.
    pub(in crate::engine) fn silent_since(&self, now: Instant, election: Instant) -> Instant {
        self.alive_at(now).or(self.liveness.added_at).unwrap_or(election)
    }

    /// Whether there is evidence that the peer was alive within the last `ms`.
    pub(in crate::engine) fn is_alive_within(&self, ms: u64, now: Instant) -> bool {
        self.alive_at(now).is_some_and(|at| now < at + millis(ms))
    }
}
