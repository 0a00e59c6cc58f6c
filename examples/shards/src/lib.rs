//! `shards`: a key-value store with transactions, whose data is cut into regions that split, move and heal by themselves.
//!
//! Five words are all there is to know: a [region] is a range of keys and its Raft group, the [directory] knows all regions and
//! hosts, a [route] is what a client remembers of it, an [order] is what it asks of a region, and a [transaction] writes
//! keys of many regions at once.

#![forbid(unsafe_code)]

pub mod cli;
pub mod client;
mod clock;
pub mod command;
mod dashboard;
pub mod demo;
mod desk;
pub mod directory;
#[cfg(test)]
mod golden;
pub mod grpc;
mod heat;
pub mod load;
mod merging;
pub mod order;
pub mod protocol;
pub mod region;
pub mod replica;
pub mod replicas;
pub mod route;
pub mod scheduler;
pub mod serve;
pub mod server;
mod status;
pub mod store;
pub mod transaction;
pub mod versions;

use openconsensus::TypeConfig;

/// The types that the Raft groups of all regions have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shard;

impl TypeConfig for Shard {
    type Command = command::Command;
    type Response = replica::Response;
    type NodeId = u64;
    type Node = String;

    fn host(replica: u64) -> u64 {
        replica % directory::HOSTS_MAX
    }

    fn command_bytes(command: &command::Command) -> u64 {
        command.bytes()
    }
}
