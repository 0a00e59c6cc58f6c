//! The four types that an application chooses.

use std::fmt::{Debug, Display};
use std::hash::Hash;

use super::schema::Schema;
use crate::runtime::{MaybeSend, MaybeSync};

/// The application's types, command sizes and schema versions.
///
/// Implement it on a unit struct. The supertraits let this crate's generic types derive theirs.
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
    /// The state machine's input, stored in a log entry. Only [`Session::write`](crate::Session::write) needs
    /// it to be `Clone`.
    type Command: Debug + MaybeSend + MaybeSync + 'static;

    /// The result of applying a command. [Sessions](crate::Sessions) store responses, also in snapshots, so
    /// keep them to a few KiB and evolve their encoding as carefully as that of commands.
    type Response: Clone + Debug + MaybeSend + MaybeSync + 'static;

    /// A node's id: unique in the cluster. A removed id can
    /// [return](crate::guide::membership#reusing-a-node-id), except on a host.
    type NodeId: Copy + Debug + Display + Eq + Ord + Hash + MaybeSend + MaybeSync + 'static;

    /// A node's address, or other contact details. Stored in the membership and passed to the network.
    type Node: Clone + Debug + Eq + MaybeSend + MaybeSync + 'static;

    /// The application's name and the schema versions that this build supports, for rolling upgrades. Nodes
    /// reject each other unless the names are equal and the ranges overlap.
    const SCHEMA: Schema = Schema::UNDECLARED;

    /// Whether each command is encoded, decoded and compared before it is appended (see
    /// [`CommandGuard`](crate::CommandGuard)), and each response before a session stores it. Turn it off only
    /// if every value of both types survives the codec unchanged: otherwise replicas can diverge or fail to
    /// restart.
    const VERIFY_COMMANDS: bool = true;

    /// The oldest schema version that applies `command` correctly. A node rejects the write until all members
    /// support that version. Every build must return the same number for the same command.
    fn command_version(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// Maps a node id to the id of its [`Host`](crate::Host), for Multi-Raft. The default returns `id`.
    ///
    /// A host has at most one node per group, and a replica that returns to a host needs a new id. With
    /// `id % 1000`, nodes 3, 1003 and 2003 are on host 3.
    fn host(id: Self::NodeId) -> Self::NodeId {
        id
    }

    /// The voter's [election priority](crate::guide::membership#election-priority). Leadership moves to the
    /// healthy voter with the highest one, and never between equals. The default is 0 for every node.
    ///
    /// `node` comes from the membership, so [`UpdateNodes`](crate::MembershipChange::UpdateNodes) can change
    /// a priority at run time. The function runs with every heartbeat: keep it cheap, and dependent on its
    /// arguments alone.
    #[doc(alias = "preferred_leader")]
    fn election_priority(id: Self::NodeId, node: &Self::Node) -> u32 {
        let _ = (id, node);
        0
    }

    /// The size of `command` in bytes, encoded or in memory, whichever is larger. It must be deterministic.
    /// All byte limits in [`Config`](crate::Config) use it, so an underestimate lets the node exceed them.
    fn command_bytes(command: &Self::Command) -> u64;
}
