//! One session table for a node and its state machine in memory.
//!
//! Encoding and storing the rows of each batch costs more than all else that a session adds to a write. A
//! state in memory needs rows only for a snapshot. So it offers the node to share the table, and encodes a
//! copy of that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::codec::EntryCodec;
use crate::entries::Entries;
use crate::sync::lock;
use crate::types::{CodecError, TypeConfig};

use super::blocks::{Slot, block_of};
use super::large::SMALL_BYTES_MAX;
use super::{Decisions, Sessions, Step};

type EncodeRows<C> = fn(&Sessions<C>) -> BTreeMap<[u8; 24], Bytes>;
type EncodeResponse<R> = fn(&R, &mut Vec<u8>) -> Result<(), CodecError>;

/// A batch that the table already reflects, but whose responses it lacks.
pub(crate) type Decided<C> = (Entries<C>, Arc<Decisions<C>>);

/// A state machine's handle to the table that it shares with its node. Clones refer to the same table.
///
/// Only the supplied driver accepts the [offer](Self::offer). The batches of any other caller have rows,
/// which the state machine must store as usual.
#[derive(Clone, Debug)]
pub struct SharedSessions<C: TypeConfig>(Arc<Mutex<State<C>>>);

#[derive(Debug)]
struct State<C: TypeConfig> {
    /// `None` until a node accepts the offer.
    table: Option<Sessions<C>>,
    decided: Option<Decided<C>>,
    encode_rows: EncodeRows<C>,
    encode_response: EncodeResponse<C::Response>,
}

/// Whether a table is shared.
#[derive(Clone, Debug)]
pub(super) enum Sharing<C: TypeConfig> {
    Offered(SharedSessions<C>),
    /// This table is empty, and stands for the shared one.
    Accepted(SharedSessions<C>),
}

/// A copy of a shared table between two batches.
#[derive(Debug)]
pub struct SessionsCopy<C: TypeConfig>(Box<Sessions<C>>, EncodeRows<C>);

impl<C: TypeConfig> SessionsCopy<C> {
    /// All rows, as a state machine would have stored them.
    pub fn rows(&self) -> BTreeMap<[u8; 24], Bytes> {
        (self.1)(&self.0)
    }
}

impl<C: TypeConfig> SharedSessions<C> {
    /// A handle without a table, for rows in the codec `K`.
    pub fn new<K: EntryCodec<C>>() -> Self {
        let (encode_rows, encode_response) = (Sessions::rows::<K>, K::encode_response);
        Self(Arc::new(Mutex::new(State { table: None, decided: None, encode_rows, encode_response })))
    }

    /// Marks the result of [`sessions`](crate::RaftStateMachine::sessions), which every wrapper passes on.
    pub fn offer(&self, sessions: Sessions<C>) -> Sessions<C> {
        Sessions { sharing: Some(Sharing::Offered(self.clone())), ..sessions }
    }

    /// Discards the table, because the state machine has installed the rows of a snapshot.
    pub fn clear(&self) {
        let mut state = lock(&self.0);
        (state.table, state.decided) = (None, None);
    }

    /// A copy of the table, or `None` if it is not shared. Fails with the batch that it is ahead by.
    pub(crate) fn try_copy(&self) -> Result<Option<SessionsCopy<C>>, Decided<C>> {
        let state = lock(&self.0);
        match &state.decided {
            Some(decided) => Err(decided.clone()),
            None => Ok(state.table.clone().map(|table| SessionsCopy(Box::new(table), state.encode_rows))),
        }
    }

    /// Stores the `responses` to the decided batch, unless it has done so.
    pub(crate) fn complete(&self, decisions: &Arc<Decisions<C>>, responses: &[C::Response]) {
        let state = &mut *lock(&self.0);
        if state.decided.take_if(|(_, decided)| Arc::ptr_eq(decided, decisions)).is_some()
            && let Some(table) = &mut state.table
        {
            table.record_without_rows(decisions, responses, state.encode_response);
        }
    }

    pub(super) fn decide(&self, entries: &Entries<C>, version: u32) -> Arc<Decisions<C>> {
        let state = &mut *lock(&self.0);
        let table = state.table.as_mut().expect("a node loads the sessions after each install");
        let decisions = Arc::new(table.decide_here(entries, version, true));
        state.decided = Some((entries.clone(), decisions.clone()));
        decisions
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Sessions<C>) -> T) -> T {
        read(lock(&self.0).table.as_ref().expect("a node loads the sessions after each install"))
    }
}

impl<C: TypeConfig> Sessions<C> {
    /// Accepts the state machine's offer to share the table, if it has made one.
    pub(crate) fn accept_offer(mut self) -> Self {
        let Some(Sharing::Offered(shared)) = self.sharing.take() else { return self };
        let Self { schema_version, machine, .. } = self;
        shared.clear();
        lock(&shared.0).table = Some(self);
        Self { schema_version, machine, sharing: Some(Sharing::Accepted(shared)), ..Self::default() }
    }

    /// Fills the reserved slots, and enforces the byte limit, which otherwise happens while the rows are
    /// encoded.
    fn record_without_rows(
        &mut self,
        decisions: &Decisions<C>,
        responses: &[C::Response],
        encode: EncodeResponse<C::Response>,
    ) {
        let mut buffer = Vec::with_capacity(SMALL_BYTES_MAX);
        let mut size = |position: usize| {
            buffer.clear();
            encode(&responses[position], &mut buffer).map_or(0, |()| buffer.len())
        };
        let mut large = lock(&decisions.large).take();
        for step in &decisions.steps {
            let Step::Write { write, position, .. } = step else { continue };
            if large.is_none() && SMALL_BYTES_MAX < size(*position) {
                large = Some(Box::default());
            }
            // The same batch may have released the write.
            if let Some(session) = self.sessions.get_mut(&write.session)
                && let Some(block) = session.block_mut(block_of(write).1)
                && let Some((_, slot)) = block.slots.iter_mut().rfind(|(number, _)| *number == write.number)
            {
                *slot = Slot::Known(responses[*position].clone());
            }
        }
        if let Some(mut large) = large {
            large.limit_without_rows(&decisions.steps, size);
            self.discard(large);
        }
    }
}
