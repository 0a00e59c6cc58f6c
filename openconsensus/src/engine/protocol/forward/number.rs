//! `Number`: the id of a forwarded request, which also tells the leader whether the request has overtaken another.

/// Marks a number that has a flag and a position. A peer of an earlier release sends increasing numbers without it, with arbitrary gaps.
const IS_CONSECUTIVE: u64 = 1 << 63;

/// The id in a forwarded request and its response.
///
/// The lowest bit is set if an earlier request of the sender still awaited its response. The bits above it count the sender's requests.
/// Both are in one increasing number because older peers know only that, and a further field would not fit their serde form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::engine::protocol) struct Number(pub(super) u64);

impl Number {
    /// Numbers start at random, so that a response to a request from before a restart matches no new request.
    pub(in crate::engine::protocol) fn before_first(random: u64) -> Self {
        Self(IS_CONSECUTIVE | random >> 2)
    }

    pub(super) fn next(self, follows_pending: bool) -> Self {
        Self((self.0 | 1) + 1 + u64::from(follows_pending))
    }

    /// Its place among the requests of its process.
    pub(super) fn position(self) -> u64 {
        if self.0 & IS_CONSECUTIVE == 0 { self.0 } else { self.0 >> 1 }
    }

    /// Whether the request at the previous position is worth waiting for.
    pub(super) fn follows_pending(self) -> bool {
        self.0 & IS_CONSECUTIVE != 0 && self.0 & 1 == 1
    }
}
