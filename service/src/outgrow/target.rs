//! `Target`: a store into which the snapshot store can be converted.

use std::io;

use openconsensus::{AppliedState, MessagePackCodec, TypeConfig};
use openconsensus_snapshot_store::{State, StateReader};

use crate::{BoxError, Store};

/// A supplied store that reads the log of `InMemory<S>`, and for which `S` has a `fill` function. Sealed.
pub trait Target<S: State>:
    Store<Codec = MessagePackCodec, Types: TypeConfig<Command = S::Command, Response = S::Response>>
{
    /// Fills an unused state machine. Blocks.
    fn import(machine: &mut Self::StateMachine, import: Import<S, Self::Types>) -> io::Result<()>;
}

/// The content of a snapshot of the snapshot store.
pub struct Import<S, C: TypeConfig> {
    pub(super) applied: AppliedState<C>,
    pub(super) sessions: Vec<([u8; 24], Vec<u8>)>,
    /// `None` for the default state.
    pub(super) state: Option<StateReader<S>>,
}

/// Calls `fill` with [`Import::state`].
pub(super) fn with_state<S: State>(
    state: Option<StateReader<S>>,
    fill: impl FnOnce(&S) -> Result<(), BoxError>,
) -> Result<(), BoxError> {
    match state {
        Some(reader) => reader.read(fill)?,
        None => fill(&S::default()),
    }
}
