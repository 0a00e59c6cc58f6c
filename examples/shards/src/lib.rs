//! A Multi-Raft key-value store with distributed transactions.
//!
//! - A [region] is a key range, replicated by one Raft group.
//! - The [directory] is the placement driver: region and host metadata, id allocation and the timestamp
//!   oracle.
//! - A [route] is a client's cached location of a region.
//! - An [order] tells a region to split, merge, move a replica or transfer leadership.
//! - A [transaction] writes keys of many regions atomically, with Percolator's two-phase commit over MVCC
//!   [versions].

#![forbid(unsafe_code)]

mod access;
mod addresses;
pub mod api;
mod backup;
pub mod cli;
pub mod client;
mod clock;
pub mod command;
pub mod control;
mod coordinator;
mod dashboard;
mod data_dir;
pub mod demo;
pub mod directory;
pub mod drain;
mod faults;
#[cfg(test)]
mod golden;
pub mod grpc;
mod hotspot;
pub mod limits;
pub mod load;
mod merging;
pub mod monitor;
pub mod order;
pub mod protocol;
mod recover;
pub mod region;
pub mod removal;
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

/// The Raft type configuration of all regions and of the directory.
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
