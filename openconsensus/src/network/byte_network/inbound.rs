//! `Inbound`: restores the order of incoming batches, joins their pieces, and keeps their return addresses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::channel::oneshot;

use crate::network::request_network::lanes::{Executor, Position};
use crate::sync::clock::within;
use crate::sync::lock;
use crate::types::TypeConfig;

use super::wire::{PIECE_OVERHEAD_BYTES, Piece};

/// The largest encoded batch.
pub(super) const BATCH_BYTES_MAX: usize = 64 << 20;

/// The limit of all incomplete batches together.
const PARTIAL_BYTES_MAX: usize = 4 * BATCH_BYTES_MAX;

/// A peer has up to three.
pub(super) const LANES_MAX: usize = 8192;

/// The most batches that one may wait for.
const PRECEDING_MAX: u64 = 64;

/// Unused lanes and addresses are forgotten after one to two of these.
const IDLE_MAX: Duration = Duration::from_mins(1);

pub(super) struct Inbound<C: TypeConfig> {
    clock: Arc<dyn Executor>,
    timeout: Duration,
    state: Mutex<State<C>>,
}

struct State<C: TypeConfig> {
    lanes: BTreeMap<(C::NodeId, u64), Lane>,
    /// The latest address of each peer that has a lane.
    addresses: BTreeMap<C::NodeId, C::Node>,
    swept: Instant,
}

#[derive(Default)]
struct Lane {
    /// The first batch that has neither been delivered nor given up.
    next: u64,
    /// The pieces of that batch so far.
    partial: Partial,
    /// The later batches that have arrived. Dropping a sender releases one.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    /// Whether a call has come since the last sweep.
    is_used: bool,
}

/// Invariant: `bytes` is the size of `pieces`.
#[derive(Default)]
struct Partial {
    /// By offset.
    pieces: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
}

impl<C: TypeConfig> Inbound<C> {
    pub(super) fn new(clock: Arc<dyn Executor>, timeout: Duration) -> Self {
        let state = State { lanes: BTreeMap::new(), addresses: BTreeMap::new(), swept: clock.now() };
        Self { clock, timeout, state: Mutex::new(state) }
    }

    pub(super) fn return_address(&self, peer: C::NodeId) -> Option<C::Node> {
        lock(&self.state).addresses.get(&peer).cloned()
    }

    /// Waits for the preceding batches, and returns this one if `piece` completes it. A batch that comes
    /// after its turn is returned too, since Raft tolerates that, and so is one that has waited
    /// for `overtake_after`.
    pub(super) async fn accept(
        &self,
        from: C::NodeId,
        node: C::Node,
        position: Position,
        piece: Piece,
        overtake_after: Option<Duration>,
    ) -> Result<Option<Bytes>, String> {
        let turn = lock(&self.state).arrive(self.clock.now(), from, node, position)?;
        // Overtaking would discard the pieces of an earlier batch.
        let overtake_after = overtake_after.filter(|_| turn.is_some() && !self.has_pieces(from, position));
        if let Some(turn) = turn
            && within(&*self.clock, overtake_after.unwrap_or(self.timeout), turn).await.is_none()
            && overtake_after.is_none()
        {
            return Err("an earlier call was not delivered within request_timeout_ms".into());
        }
        if piece.offset == 0 && piece.is_last {
            return Ok(Some(piece.data));
        }
        lock(&self.state).join(from, position, &piece)
    }

    /// Releases the batch after this one.
    pub(super) fn delivered(&self, from: C::NodeId, position: Position) {
        if let Some(lane) = lock(&self.state).lanes.get_mut(&(from, position.lane)) {
            lane.advance(position.number.saturating_add(1));
        }
    }

    fn has_pieces(&self, from: C::NodeId, position: Position) -> bool {
        lock(&self.state).lanes.get(&(from, position.lane)).is_some_and(|lane| 0 < lane.partial.bytes)
    }
}

impl<C: TypeConfig> State<C> {
    /// Returns what the batch must wait for, if it is early.
    fn arrive(
        &mut self,
        now: Instant,
        from: C::NodeId,
        node: C::Node,
        Position { lane, number, preceding }: Position,
    ) -> Result<Option<oneshot::Receiver<()>>, String> {
        if self.swept + IDLE_MAX <= now {
            self.swept = now;
            self.lanes.retain(|_, lane| std::mem::take(&mut lane.is_used));
            self.addresses
                .retain(|peer, _| self.lanes.range((*peer, 0)..=(*peer, u64::MAX)).next().is_some());
        }
        if LANES_MAX <= self.lanes.len() && !self.lanes.contains_key(&(from, lane)) {
            return Err(format!("it already receives {LANES_MAX} streams of messages"));
        }
        self.addresses.insert(from, node);
        let lane = self.lanes.entry((from, lane)).or_default();
        lane.is_used = true;
        lane.advance(number.saturating_sub(preceding.min(PRECEDING_MAX)));
        Ok((lane.next < number).then(|| {
            let (release, turn) = oneshot::channel();
            lane.waiting.insert(number, release);
            turn
        }))
    }

    /// The pieces may come in any order, except for the last.
    fn join(&mut self, from: C::NodeId, position: Position, piece: &Piece) -> Result<Option<Bytes>, String> {
        const MISSING: &str = "a piece of a large message is missing";
        let total: usize = self.lanes.values().map(|lane| lane.partial.memory_bytes()).sum();
        let lane = self.lanes.get_mut(&(from, position.lane)).filter(|lane| lane.next == position.number);
        let (partial, added) = (&mut lane.ok_or(MISSING)?.partial, piece.data.len());
        if BATCH_BYTES_MAX < partial.bytes + added || PARTIAL_BYTES_MAX < total + added {
            *partial = Partial::default();
            return Err(format!(
                "it buffers {BATCH_BYTES_MAX} bytes of a message, and {PARTIAL_BYTES_MAX} in all"
            ));
        }
        // A slice would keep the whole request in memory.
        let repeated = partial.pieces.insert(piece.offset, piece.data.to_vec());
        partial.bytes = partial.bytes + added - repeated.map_or(0, |data| data.len());
        if !piece.is_last {
            return Ok(None);
        }
        let mut batch = Vec::with_capacity(partial.bytes);
        for (offset, data) in std::mem::take(partial).pieces {
            if offset != batch.len() as u64 {
                return Err(MISSING.into());
            }
            batch.extend_from_slice(&data);
        }
        Ok(Some(batch.into()))
    }
}

impl Lane {
    fn advance(&mut self, next: u64) {
        if self.next < next {
            (self.next, self.partial) = (next, Partial::default());
            self.waiting.retain(|number, _| next < *number);
        }
    }
}

impl Partial {
    fn memory_bytes(&self) -> usize {
        self.bytes + self.pieces.len() * PIECE_OVERHEAD_BYTES
    }
}
