//! `State`, which an application implements, and the `TypeConfig` that follows from it.

use std::cmp::Ordering;
use std::fmt::{self, Debug};
use std::marker::PhantomData;

use openconsensus::{MessagePackOptions, Schema, Stamp, TypeConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// An application's replicated state. All supertraits can be derived.
///
/// | trait | use |
/// | --- | --- |
/// | `Default` | The state before the first command. The store keeps it, so a change affects only new clusters |
/// | `Clone` | Captures the state for a snapshot or a comparison. Writes wait for it; reads and elections do not. If it takes over 10 ms, the store keeps a second copy of the state for its snapshots |
/// | `Serialize`, `Deserialize` | Encode snapshots, in MessagePack |
/// | `PartialEq`, `Debug` | Verify that a snapshot decodes to the same state, and name the field if not: see [`check_round_trip`](crate::check_round_trip) |
pub trait State:
    Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// The input of [`apply`](Self::apply).
    type Command: Debug + Serialize + DeserializeOwned + Send + Sync + 'static;

    /// The result of [`apply`](Self::apply). Sessions store responses, so keep them small.
    type Response: Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static;

    /// See [`TypeConfig::SCHEMA`].
    const SCHEMA: Schema = Schema::UNDECLARED;

    /// The latest schema version that removed a field from the state. Snapshots of earlier versions load
    /// without **any** of their unknown fields, even one that was renamed by mistake, and a set drops their
    /// duplicates. Prefer [`RemovedField`](openconsensus::RemovedField), which names the field.
    ///
    /// By default the store rejects a snapshot with an unknown field, so that a rollback or a rename loses no
    /// data. It drops only a null, and in a rollback the zero, false or empty value of a field whose schema
    /// version is not in use yet.
    const FIELDS_REMOVED_IN: u32 = 1;

    /// Applies a committed command. `stamp` has its log id and its replicated timestamp.
    ///
    /// It must be deterministic: no clock, no randomness, and no dependence on the iteration order of a
    /// `HashMap`. It runs on the store's thread. It runs again on the second copy of a large state, and after
    /// a crash for each command since the last snapshot, so it must have no other effects.
    ///
    /// Report an invalid command in the response. A panic stops the node, and fails all reads of the partly
    /// changed state.
    fn apply(&mut self, command: &Self::Command, stamp: Stamp) -> Self::Response;

    /// See [`TypeConfig::command_version`].
    fn command_version(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// See [`TypeConfig::command_bytes`]. The default serializes the command to measure it, so an estimate
    /// from its lengths is faster.
    fn command_bytes(command: &Self::Command) -> u64 {
        // The node rejects a command that cannot be encoded, with the cause.
        size_of::<Self::Command>() as u64 + MessagePackOptions::default().encoded_bytes(command).unwrap_or(0)
    }

    /// See [`TypeConfig::election_priority`].
    fn election_priority(id: u64, address: &str) -> u32 {
        let _ = (id, address);
        0
    }
}

/// The [`TypeConfig`] of the state `S`, as in `Raft<Types<S>>`. Node ids are `u64`, and nodes are addresses.
///
/// For other node types, pass a `TypeConfig` of your own to [`open_with`](crate::open_with).
pub struct Types<S>(PhantomData<fn() -> S>);

// Deriving the supertraits of `TypeConfig` would require them of `S` too.
impl<S> Copy for Types<S> {}

impl<S> Clone for Types<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S> Default for Types<S> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S> Debug for Types<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}

impl<S> Eq for Types<S> {}

impl<S> PartialEq for Types<S> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<S> Ord for Types<S> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl<S> PartialOrd for Types<S> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<S: State> TypeConfig for Types<S> {
    type Command = S::Command;
    type Response = S::Response;
    type NodeId = u64;
    type Node = String;

    const SCHEMA: Schema = S::SCHEMA;

    fn command_version(command: &S::Command) -> u32 {
        S::command_version(command)
    }

    fn command_bytes(command: &S::Command) -> u64 {
        S::command_bytes(command)
    }

    fn election_priority(id: u64, address: &String) -> u32 {
        S::election_priority(id, address)
    }
}
