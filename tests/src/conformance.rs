//! Conformance suites, which check an implementation against its trait's contract.
//!
//! | trait | suite | you provide |
//! | --- | --- | --- |
//! | [`RaftLogStorage`](openconsensus::RaftLogStorage) | [`check_log_storage`] | [`LogStorageFactory`] |
//! | [`RaftStateMachine`](openconsensus::RaftStateMachine) | [`check_state_machine`] | [`StateMachineFactory`] |
//! | [`RaftNetwork`](openconsensus::RaftNetwork) | [`check_network`] | [`NetworkFactory`] |
//! | those three together | [`check_cluster`] | the same factories |
//! | [`Groups`](openconsensus::Groups) | [`check_groups`] | [`GroupsFactory`] |
//! | [`WitnessStorage`](openconsensus::WitnessStorage) | [`check_witness_storage`] | [`WitnessStorageFactory`] |
//! | [`EntryCodec`](openconsensus::EntryCodec) | [`check_codec`] | [`Samples`], and some responses |
//! | [`AsyncRuntime`](openconsensus::AsyncRuntime) | [`check_runtime`] | a function that returns a runtime |
//!
//! For a store on files, implement only [`OpenLog`] or [`OpenStateMachine`]. [`OnDisk`] is then its factory,
//! and supplies the faults.
//!
//! A suite runs all its checks and returns a [`Report`]. Each failure states the requirement, the observed
//! behaviour and the expected one. Checks that need a fault the factory cannot inject are reported as
//! skipped, and the report [says what it has not tested](Report::untested).
//!
//! The suites compare values, so `Command` and `Response` need `PartialEq`, as does any error type inside a
//! response. The log and network suites need it only for commands, and the state machine suite only for
//! responses. For types without it, use the suites in [`by_codec`].
//!
//! The samples set every field and variant that a part must carry. Terms and indexes in stores reach
//! `i64::MAX`, and ids use all their bits. If a value comes back changed, the failure names the field and
//! what its loss does to a cluster.
//!
//! The store suites run on any executor. The network suite runs on its factory's runtime.
//!
//! ```
//! use futures::executor::block_on;
//! use openconsensus_memstore::kv::{Command, Kv};
//! use openconsensus_memstore::MemLog;
//! use openconsensus_tests::conformance::{KvSamples, LogStorageFactory, Samples, check_log_storage};
//!
//! /// Creates logs for the suite. Here a disk is a handle to an in-memory log.
//! struct MemLogs;
//!
//! impl Samples<Kv> for MemLogs {
//!     fn command(&self, number: u64, bytes: usize) -> Command {
//!         KvSamples.command(number, bytes)
//!     }
//!     fn node_id(&self, number: u64) -> u64 {
//!         number
//!     }
//!     fn node(&self, number: u64) -> String {
//!         format!("node-{number}:7000")
//!     }
//! }
//!
//! impl LogStorageFactory<Kv> for MemLogs {
//!     type Disk = MemLog<Kv>;
//!     type Log = MemLog<Kv>;
//!
//!     fn disk(&self) -> MemLog<Kv> {
//!         MemLog::new()
//!     }
//!
//!     async fn open(&self, disk: &MemLog<Kv>) -> std::io::Result<MemLog<Kv>> {
//!         Ok(disk.clone())
//!     }
//! }
//!
//! let report = block_on(check_log_storage(&MemLogs));
//! report.assert_passed();
//! println!("{report}");
//! ```
//!
//! # Running a suite
//!
//! A suite prints the name of each check to standard error before it runs, so a crash names its check. It
//! runs the same under a debugger, valgrind and nextest.
//!
//! | variable | effect |
//! | --- | --- |
//! | `CONFORMANCE_CHECKS=purge,truncat` | runs only the checks whose names contain one of these parts. A part that matches no check of a suite fails that suite, so name the test too |
//! | `CONFORMANCE_SEED=7` | repeats the random check that has printed this seed |
//! | `CONFORMANCE_HANG_SECONDS=600` | sets the time without progress after which a check fails. The default is 120 |
//!
//! A check makes progress when a call of the store returns, or the store writes to a
//! [`Disk`](crate::disk::Disk). The time for which a debugger stops the process does not count. If a store
//! that hangs blocks the suite's thread, as in `drop`, the suite prints its report so far and aborts the
//! process.
//!
//! A failed check always fails the suite. To leave out one that cannot judge your store, wrap the suite in
//! [`excluding`]. Some checks of durability run only once the others pass, so a second run may name more.

mod address;
pub mod by_codec;
mod cluster;
mod codec;
mod each_call;
mod equality;
mod faults;
mod fields;
mod groups;
mod log_storage;
mod network;
mod on_disk;
mod report;
mod runtime;
mod samples;
mod selection;
mod silence;
mod state_machine;
mod timer;
mod verdict;
mod watchdog;
mod witness;

pub use address::{address_to_bind, unused_address};
pub use cluster::check_cluster;
pub use codec::check_codec;
pub use groups::{GroupsFactory, check_groups};
pub use log_storage::{LogStorageFactory, check_log_storage, check_log_storage_only};
pub use network::{NetworkFactory, NetworkLimits, Started, check_network};
pub use on_disk::{OnDisk, OpenLog, OpenStateMachine};
pub use openconsensus::Receiver;
pub use report::{Outcome, Report, Verdict, hide_check_names};
pub use runtime::{RuntimeLimits, check_runtime, check_runtime_within};
pub use samples::{KvSamples, Samples};
pub use selection::excluding;
pub use state_machine::{StateMachineFactory, check_state_machine, check_state_machine_only};
pub use witness::{WitnessStorageFactory, check_witness_storage};
