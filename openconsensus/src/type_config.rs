//! The four types that an application chooses.

use std::fmt::{Debug, Display};
use std::hash::Hash;

use crate::runtime::{MaybeSend, MaybeSync};
use crate::schema::Schema;

/// Names one of the groups that share a host.
pub type GroupId = u64;

/// The four types that an application chooses, and the size of one of them.
///
/// Implement it on a unit struct; the bounds on the struct itself are there so that generic types of this crate can
/// derive their traits.
///
/// ```
/// use openconsensus::TypeConfig;
///
/// #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
/// struct Counter;
///
/// impl TypeConfig for Counter {
///     type Command = i64;
///     type Response = i64;
///     type NodeId = u64;
///     type Node = String;
///
///     fn command_bytes(_command: &i64) -> u64 {
///         8
///     }
/// }
/// ```
pub trait TypeConfig: Copy + Debug + Default + Eq + Ord + MaybeSend + MaybeSync + 'static {
    /// What the state machine is asked to do: the payload of a log entry. It is never cloned.
    type Command: Debug + MaybeSend + MaybeSync + 'static;

    /// What applying a command returned. The answers to writes in a [session](crate::Sessions) are stored until the client has them, and
    /// sent in snapshots: keep them small, some KiB at most, and change their encoding as carefully as that of commands.
    type Response: Clone + Debug + MaybeSend + MaybeSync + 'static;

    /// The name of a node: unique in the cluster and never used again for another node.
    type NodeId: Copy + Debug + Display + Eq + Ord + Hash + MaybeSend + MaybeSync + 'static;

    /// How to reach a node: an address, say. The library stores it in memberships and hands it to the network.
    type Node: Clone + Debug + Eq + MaybeSend + MaybeSync + 'static;

    /// The application's name and the schema versions that this build supports, for rolling upgrades. Nodes reject each other unless the
    /// names are equal and the ranges overlap.
    const SCHEMA: Schema = Schema::UNDECLARED;

    /// Whether each command is encoded, decoded and compared before it is appended (see [`CommandGuard`](crate::CommandGuard)), and each
    /// response before a session stores it. Turn it off only if every value of both types survives the codec unchanged: otherwise
    /// replicas can diverge or fail to restart.
    const VERIFY_COMMANDS: bool = true;

    /// The oldest schema version that applies `command` correctly. A node rejects the write until all members support that version.
    /// Every build must return the same number for the same command.
    fn command_version(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// The host of a node: the node that its other nodes are named after. Only those who run many groups in one process need this, see
    /// [`Host`](crate::Host). The default: each node is a host of its own.
    ///
    /// Example: a host has at most one node of each group. When a group leaves host 3 and comes back, its node needs a new id. So nodes on
    /// host 3 are called 3, 1003, 2003 and so on, and this returns `id % 1000`.
    fn host(id: Self::NodeId) -> Self::NodeId {
        id
    }

    /// The size of `command` in bytes, encoded or in memory, whichever is larger. All limits in
    /// [`Config`](crate::Config) that are in bytes count with it, so an estimate that is too small makes the node use
    /// more memory than its limits say. Must always return the same number for the same command.
    fn command_bytes(command: &Self::Command) -> u64;
}
