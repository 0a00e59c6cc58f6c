//! The conversion to the fjall store.

use std::io;

use futures::executor::block_on;
use openconsensus::TypeConfig;
use openconsensus_fjall::{Application, Transaction};
use openconsensus_snapshot_store::State;
use openconsensus_store_state::StoredConfig;

use super::target::{Import, Target, with_state};
use crate::store::Fjall;
use crate::{BoxError, NodeTypes};

/// A state that [`Outgrown`](super::Outgrown) can convert to [`Fjall`].
pub trait ToFjall: State {
    /// Writes this state into the empty tables of the new application. It must be deterministic, write
    /// nothing for the default state, and have no other effects.
    ///
    /// # Errors
    ///
    /// An error or panic keeps the node from starting, and leaves its data unchanged.
    fn fill(&self, transaction: &mut Transaction<'_>) -> Result<(), BoxError>;
}

impl<S, C, A> Target<S> for Fjall<C, A>
where
    S: ToFjall,
    C: NodeTypes + StoredConfig + TypeConfig<Command = S::Command, Response = S::Response>,
    A: Application<C> + Clone + Sync,
{
    fn import(machine: &mut Self::StateMachine, import: Import<S, C>) -> io::Result<()> {
        let Import { applied, sessions, state } = import;
        block_on(machine.import(applied, sessions, |tables| with_state(state, |state| state.fill(tables))))
    }
}
