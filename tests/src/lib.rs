//! Test harness for openconsensus: in-process clusters with fault injection, simulators and history checkers.
//!
//! - [`conformance`] checks an application's own stores, network, codec and runtime, alone and in a cluster.
//! - [`MemNetwork`] carries messages and snapshots in memory. It can partition nodes, and delay, drop,
//!   duplicate and reorder messages.
//! - [`FaultyLog`] and [`FaultyStateMachine`] fail, stall or delay writes, controlled by a [`StoreFaults`]
//!   handle.
//! - [`CrashRuntime`] runs a node on tokio and can crash it at any await point.
//! - [`Cluster`] combines these with `openconsensus-memstore`. [`Client`] and [`Load`] write to it;
//!   [`Writes`] and [`Register`] check the outcomes.
//! - [`sim_runtime`] runs whole nodes reproducibly, on one thread in virtual time. It tests the driver, and
//!   an application's own state machine and store. It needs the default feature `simulators`.
//! - [`everywhere`] is a cluster test that runs on any runtime.
//! - [`linearizability`] checks client histories against a sequential model.
//! - [`disk`] simulates power loss and I/O errors under any store on real files.
//! - [`directory`] reads and copies the files of a store.

#![cfg_attr(
    not(feature = "simulators"),
    allow(dead_code, unused_imports, reason = "only the simulators use some faults")
)]

mod any_runtime;
mod client;
mod cluster;
pub mod conformance;
pub mod directory;
pub mod disk;
mod eventually;
pub mod everywhere;
mod faulty_log;
mod faulty_state_machine;
#[cfg(feature = "simulators")]
mod feature_pairs;
pub mod linearizability;
mod load;
#[cfg(feature = "simulators")]
mod lost_stores;
mod network;
pub mod panics;
mod ports;
mod register;
mod runtime;
mod scoped;
#[cfg(feature = "simulators")]
pub mod sim_runtime;
mod store_faults;
// `sim_runtime` shares it with the library's own simulators. Like every hidden item, it may change in any
// release.
#[cfg(feature = "simulators")]
#[doc(hidden)]
pub mod verdict;
mod writes;

pub use any_runtime::{AnyRuntime, Notes};
pub use client::{Client, Outcome, put};
pub use cluster::{Cluster, ClusterOptions, StateKind};
pub use eventually::{eventually, eventually_blocking, eventually_within, poll, poll_blocking};
pub use faulty_log::{FaultyLog, FaultyLogReader};
pub use faulty_state_machine::FaultyStateMachine;
#[cfg(feature = "simulators")]
pub use feature_pairs::FeaturePairs;
pub use load::Load;
pub use network::{LinkFaults, MemNetwork, MemNetworkNode, SnapshotFaults, Traffic};
pub use register::Register;
pub use runtime::CrashRuntime;
pub use store_faults::StoreFaults;
pub use writes::Writes;
