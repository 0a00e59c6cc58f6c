//! The driver simulator: real [`Raft`](openconsensus::Raft) nodes and hosts on a deterministic executor, in
//! virtual time.
//!
//! Unlike the library's own engine simulators, which step bare engines, it runs the driver, the handles and
//! an application's own stores. Everything runs on one thread, and a seed chooses the order of tasks.
//!
//! - [`Sim`] is a simulation, [`SimRuntime`] the [`AsyncRuntime`](openconsensus::AsyncRuntime) of one process
//!   in it, with a clock of its own ([`NodeClock`]); it can be killed and paused.
//! - [`SimCluster`] is a single group over an application's state machine and log ([`SimApplication`]).
//!   **Start here unless you use [`Host`](openconsensus::Host).**
//! - [`SimHosts`] is a set of hosts with clocks, disks and a network. It injects faults on demand or at
//!   random ([`Disturbances`]), and [checks](SimHosts::check) safety throughout. [`SimGroup`] gives access to
//!   one group's nodes, and has clients for it. **Start here for Multi-Raft.**
//! - [`KvApplication`] is the key-value store of `openconsensus-memstore` as an application. [`KvWorkload`]
//!   runs clients against it and records their history, and [`KvCampaign`] combines both with faults and a
//!   linearizability check. [`FeatureCampaign`] lets the seed add every feature of the library, and faults
//!   that do not heal.
//! - [`for_seeds`] runs a simulation for many seeds, and prints how to reproduce a failure.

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
#[doc(hidden)]
pub mod fleet;
mod group;
mod hosts;
mod kv;
mod lasting;
mod losses;
mod machine;
mod many_groups;
mod memory;
mod misbehaving;
mod operator;
mod options;
mod oracle;
mod program;
mod repair;
mod runtime;
mod seeds;
mod trace;
mod uses;
mod workload;

pub use application::SimApplication;
pub use campaign::{CampaignReport, FeatureCampaign, FeatureReport, KvCampaign};
pub use clock::NodeClock;
pub use cluster::SimCluster;
pub use coverage::Coverage;
pub use disturb::Disturbances;
pub use group::SimGroup;
pub use hosts::SimHosts;
pub use kv::KvApplication;
pub use memory::check_memory;
pub use options::SimOptions;
pub use runtime::{Sim, SimRuntime};
pub use seeds::{SeedFailure, SeedRun, for_seeds, run_seed};
#[doc(hidden)]
pub use seeds::{for_seeds_with_budget, selected_seeds};
pub use trace::TraceText;
pub use workload::{KvWorkload, WorkloadOptions};
