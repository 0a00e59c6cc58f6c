//! A small type configuration, for unit tests.

use openconsensus::TypeConfig;

/// Commands are strings, and nodes are addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Text;

impl TypeConfig for Text {
    type Command = String;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    /// Nodes 3, 1003 and 2003 are on host 3.
    fn host(id: u64) -> u64 {
        id % 1000
    }

    fn command_bytes(command: &String) -> u64 {
        command.len() as u64
    }
}
