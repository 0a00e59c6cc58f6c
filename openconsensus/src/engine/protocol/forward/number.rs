//! `Number`: the id of a forwarded request, which also tells the leader whether the request may overtake
//! earlier ones.

/// Marks a number that has a position and an order. A peer of an earlier release sends increasing numbers
/// without it, with arbitrary gaps.
const IS_CONSECUTIVE: u64 = 1 << 63;

const ORDER_BITS: u32 = 2;

/// What a request asks of the earlier ones that have not reached the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// They may be executed after it, because their callers are concurrent.
    Any = 0,
    /// They must not be executed after it.
    Fence = 1,
    /// The same, and they are worth waiting for.
    After = 2,
}

/// The id in a forwarded request and its response.
///
/// The lowest bits are its [`Order`], and those above them count the sender's requests. Both are in one
/// increasing number because older peers know only that, and a further field would not fit their serde form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Number(pub(super) u64);

impl Number {
    /// Its place among the requests of its process.
    pub(super) fn position(self) -> u64 {
        if self.0 & IS_CONSECUTIVE == 0 { self.0 } else { self.0 >> ORDER_BITS }
    }

    pub(super) fn order(self) -> Order {
        match (self.0 & IS_CONSECUTIVE != 0).then_some(self.0 % (1 << ORDER_BITS)) {
            Some(0) => Order::Any,
            Some(2) => Order::After,
            Some(_) | None => Order::Fence,
        }
    }
}

/// Numbers the requests of one process.
#[derive(Clone, Copy, Debug, Hash)]
pub(in crate::engine::protocol) struct Numbering {
    last: Number,
    /// The last number when this node gave up on a request, until the leader has responded to a later one.
    /// Otherwise 0.
    given_up_at: u64,
}

impl Numbering {
    /// Numbers start at random, so that a response to a request from before a restart matches no new request.
    pub(in crate::engine::protocol) fn new(random: u64) -> Self {
        Self { last: Number(IS_CONSECUTIVE | random >> 2), given_up_at: 0 }
    }

    /// A caller whose write has ended unknown may write again. The first write must then not follow the
    /// second.
    pub(super) fn next(&mut self, follows_pending: bool, keeps_order: bool) -> u64 {
        let order = match (follows_pending, keeps_order) {
            (true, true) => Order::After,
            (true, false) if self.given_up_at == 0 => Order::Any,
            _ => Order::Fence,
        };
        self.last = Number((self.last.position() + 1) << ORDER_BITS | order as u64);
        self.last.0
    }

    pub(super) fn give_up(&mut self) {
        self.given_up_at = self.last.0;
    }

    pub(super) fn on_response(&mut self, number: u64) {
        if self.given_up_at < number {
            self.given_up_at = 0;
        }
    }
}
