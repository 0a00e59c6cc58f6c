//! Whole nodes in virtual time: the real [`Raft`](openconsensus::Raft) with its real loops, on one thread, in an order
//! that a seed chooses.
//!
//! - [`Sim`] is a simulation, [`SimRuntime`] the [`AsyncRuntime`](openconsensus::AsyncRuntime) of one process in it,
//!   with a clock of its own ([`NodeClock`]); it can be killed and paused.
//! - [`SimHosts`] are hosts with a clock, disks and a network, on which everything goes wrong on demand or at random
//!   ([`Disturbances`]), and which are watched for what must not happen. **With many groups, begin here.** [`SimGroup`] is one of them: its
//!   nodes, and clients that write and read.
//! - [`SimCluster`] is a single group, with an application's own state machine and log storage ([`SimApplication`]). **Without
//!   [`Host`](openconsensus::Host), begin here.**
//! - [`KvApplication`] is the key-value store of `openconsensus-memstore` as such an application,
//!   [`KvWorkload`] the clients that use it and record what they were told, [`KvCampaign`] all of it
//!   together.
//! - [`for_seeds`] runs a simulation for many seeds, and says of one that fails how it is repeated.

mod application;
mod campaign;
mod cancel;
mod client;
mod clock;
mod cluster;
mod comparing;
mod coverage;
mod disturb;
mod executor;
mod group;
mod hosts;
mod kv;
mod losses;
mod machine;
mod many_groups;
mod operator;
mod options;
mod oracle;
mod program;
mod repair;
mod rude;
mod runtime;
mod seeds;
mod trace;
mod uses;
mod workload;

pub use application::SimApplication;
pub use campaign::{CampaignReport, KvCampaign};
pub use clock::NodeClock;
pub use cluster::SimCluster;
pub use coverage::Coverage;
pub use disturb::Disturbances;
pub use group::SimGroup;
pub use hosts::SimHosts;
pub use kv::KvApplication;
pub use options::SimOptions;
pub use runtime::{Sim, SimRuntime};
pub use seeds::{SeedFailure, SeedRun, for_seeds, run_seed};
pub use trace::TraceText;
pub use workload::{KvWorkload, WorkloadOptions};
