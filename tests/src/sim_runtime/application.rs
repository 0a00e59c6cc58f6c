//! `SimApplication`: the state machine and log that a simulated cluster runs.

use std::fmt::Debug;

use openconsensus::{MaybeSend, MaybeSync, RaftLogStorage, RaftStateMachine, TypeConfig};

/// The application under test in a [`SimCluster`](super::SimCluster), which opens the stores of its nodes.
///
/// Production stores work unchanged if they stay on the polling thread and use no system clock or randomness.
/// Synchronous file I/O is allowed; an I/O thread is not.
///
/// Keep each node's durable data in the value that implements this trait, which outlives the node.
pub trait SimApplication: MaybeSend + MaybeSync + 'static {
    /// The four types of the application.
    type Types: TypeConfig<NodeId = u64>;
    /// Its log storage.
    type Log: RaftLogStorage<Self::Types> + MaybeSync;
    /// Its state machine.
    type Machine: RaftStateMachine<Self::Types> + MaybeSync;
    /// A handle for reading the state machine of one incarnation of a node.
    type Reader: Clone + MaybeSend + MaybeSync + 'static;
    /// A state, to be compared between nodes.
    type State: PartialEq + Debug;

    /// Opens the stores of node `id`: empty the first time, and with its durable data after that. The
    /// previous incarnation's stores have been dropped by then, as in a crash.
    fn open(&self, id: u64) -> (Self::Log, Self::Machine, Self::Reader);

    /// Wipes the disk of the stopped node `id`. The next [`open`](Self::open) finds nothing, or a copy of the
    /// current data of node `copied`.
    ///
    /// The default keeps the disk, so that a simulated disk loss is only a crash and restart.
    fn replace_disk(&self, _id: u64, _copied: Option<u64>) {}

    /// The state that a reader sees now. It must be the same on nodes that have applied the same entries.
    fn state(&self, reader: &Self::Reader) -> Self::State;

    /// The address of node `id`. The simulated network ignores it.
    fn address(&self, id: u64) -> <Self::Types as TypeConfig>::Node;
}
