//! The send times of heartbeat rounds, from which the leader derives contact times and leases.
//!
//! A response proves that the peer was alive when the request was *sent*, not when the response arrived. If a
//! heartbeat leaves at 100 ms and its response arrives at 400 ms, the time of contact is 100 ms. The first
//! acknowledgement of an entry proves the same, provided that this leader was the first to send the entry. A
//! node with a stalled disk sends neither kind of response.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::engine::fingerprint;
use crate::types::prefetch::prefetch;

/// The most send times that are kept per election timeout.
const TIMES_MAX: u32 = 256;

/// The send times of recent heartbeat rounds.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct RoundTimes {
    /// In ascending order. Rounds in quick succession share the time of the first of them.
    sent: VecDeque<SentRound>,
}

#[derive(Clone, Copy, Debug)]
struct SentRound {
    round: u64,
    at: Instant,
}

fingerprint!(RoundTimes { parts: sent });
fingerprint!(SentRound { value: round; past: at });

impl RoundTimes {
    /// Records the start of a round. Rounds older than `horizon` may be forgotten.
    pub(super) fn begin(&mut self, round: u64, now: Instant, horizon: Duration) {
        while self.sent.get(1).is_some_and(|next| next.at + horizon <= now) {
            self.sent.pop_front();
        }
        let distance = horizon / TIMES_MAX;
        if self.sent.back().is_none_or(|last| last.at + distance <= now) {
            self.sent.push_back(SentRound { round, at: now });
        }
    }

    /// A lower bound on the send time of `round`, or `None` if it has been forgotten.
    #[inline]
    pub(in crate::engine) fn sent_at(&self, round: u64) -> Option<Instant> {
        if let Some(latest) = self.sent.back().filter(|latest| latest.round <= round) {
            return Some(latest.at);
        }
        let after = self.sent.partition_point(|sent| sent.round <= round);
        Some(self.sent.get(after.checked_sub(1)?)?.at)
    }

    #[inline(always)]
    pub(super) fn prefetch(&self) {
        self.sent.back().into_iter().for_each(prefetch);
    }

    pub(in crate::engine::protocol) fn keep_latest(&mut self) {
        self.sent.drain(..self.sent.len().saturating_sub(1));
        self.sent.shrink_to_fit();
    }

    /// Forgets all times, after a clock jump has made them unreliable.
    pub(in crate::engine::protocol) fn forget(&mut self) {
        self.sent.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::start;

    #[test]
    fn close_rounds_share_a_lower_bound() {
        let start = start();
        let at = |us| start + Duration::from_micros(us);
        let horizon = Duration::from_millis(256);
        let mut rounds = RoundTimes::default();
        for round in 1..=10_000 {
            rounds.begin(round, at(round * 100), horizon);
        }
        assert!(rounds.sent.len() <= TIMES_MAX as usize + 2, "{}", rounds.sent.len());
        for round in 8_000..=10_000 {
            let sent = rounds.sent_at(round).unwrap();
            assert!(sent <= at(round * 100) && at(round * 100) < sent + horizon / TIMES_MAX);
        }
        assert_eq!(rounds.sent_at(1), None);
    }
}
