//! `State`, which an application implements, and the `TypeConfig` that follows from it.

use std::fmt::Debug;
use std::io;

use openconsensus::{Schema, Stamp, TypeConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// An application's replicated state. All supertraits can be derived.
///
/// | trait | use |
/// | --- | --- |
/// | `Default` | The state before the first command. It must be the same on every node and in every version of the program |
/// | `Clone` | Captures the state for a snapshot. Writes wait for it; reads and elections do not |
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

    /// The latest schema version that removed a field from the state. Snapshots of earlier versions load without their unknown fields.
    ///
    /// By default the store rejects any snapshot with an unknown field in use, so that a rollback or a rename loses no data.
    const FIELDS_REMOVED_IN: u32 = 1;

    /// Applies a committed command. `stamp` has its log id and its replicated timestamp.
    ///
    /// It must be deterministic: no clock, no randomness, and no dependence on the iteration order of a `HashMap`. It runs on the
    /// store's thread, and again after a restart for each command since the last snapshot, so it must have no other effects.
    ///
    /// Report an invalid command in the response. A panic stops the node, and fails all reads of the partly changed state.
    fn apply(&mut self, command: &Self::Command, stamp: Stamp) -> Self::Response;

    /// See [`TypeConfig::command_version`].
    fn command_version(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// See [`TypeConfig::command_bytes`]. The default serializes the command to measure it, so an estimate from its lengths is faster.
    fn command_bytes(command: &Self::Command) -> u64 {
        let mut counter = ByteCounter(size_of::<Self::Command>() as u64);
        // The node rejects a command that cannot be encoded, with the cause.
        let _ = rmp_serde::encode::write_named(&mut counter, command);
        counter.0
    }

    /// See [`TypeConfig::election_priority`].
    fn election_priority(id: u64, address: &str) -> u32 {
        let _ = (id, address);
        0
    }
}

struct ByteCounter(u64);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Declares a generic unit type with the supertraits of `TypeConfig`. Deriving them would require them of the parameter too.
macro_rules! marker_type {
    ($(#[$doc:meta])* $visibility:vis struct $name:ident<$parameter:ident>;) => {
        $(#[$doc])*
        $visibility struct $name<$parameter>(std::marker::PhantomData<fn() -> $parameter>);

        impl<T> Copy for $name<T> {}
        impl<T> Clone for $name<T> {
            fn clone(&self) -> Self {
                *self
            }
        }
        impl<T> Default for $name<T> {
            fn default() -> Self {
                Self(std::marker::PhantomData)
            }
        }
        impl<T> std::fmt::Debug for $name<T> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($name))
            }
        }
        impl<T> Eq for $name<T> {}
        impl<T> PartialEq for $name<T> {
            fn eq(&self, _: &Self) -> bool {
                true
            }
        }
        impl<T> Ord for $name<T> {
            fn cmp(&self, _: &Self) -> std::cmp::Ordering {
                std::cmp::Ordering::Equal
            }
        }
        impl<T> PartialOrd for $name<T> {
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }
        }
    };
}
pub(crate) use marker_type;

marker_type! {
    /// The [`TypeConfig`] of the state `S`, as in `Raft<Types<S>>`. Node ids are `u64`, and nodes are addresses.
    ///
    /// For other node types, pass a `TypeConfig` of your own to [`open_with`](crate::open_with).
    pub struct Types<S>;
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
