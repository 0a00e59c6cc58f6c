//! The engine simulator: seeded, random fault injection into sans-I/O engines.
//!
//! The seed decides network, disk and clock faults, crashes, membership changes, snapshots, leadership
//! transfers and client requests. It uses the nodes and the safety oracle of [`engines`](crate::engines),
//! where a test scripts each step instead. No driver runs here;
//! [`sim_runtime`](openconsensus_tests::sim_runtime) simulates whole nodes.
//!
//! The seed also draws the run's features, each independently: witnesses, zones, priorities, leases,
//! quiescence and more. `features.rs` lists them, and the few pairs that cannot meet.
//!
//! A run has a *fault phase*, and then a *calm phase* in which every fault is healed. The *planner* turns the
//! seed into [`Event`]s, and the *world* applies them. The events of the fault phase are recorded, so that
//! [`replay`] can repeat them and `minimise` can drop those that a violation does not need.
//!
//! | oracle | checks | when |
//! | --- | --- | --- |
//! | [`Oracle`](crate::engines::Oracle) | Raft's safety properties; durability before a message; the rules of witnesses and zones | every step |
//! | `clients.rs` | each response is true and comes once; no read is stale | every response |
//! | `log_time.rs` | no clock shortens a lease, unless those of a whole quorum were set while it was down; downtime counts | every commit; calm phase |
//! | `run.rs` | liveness: one leader, equal logs, no pending request | calm phase |
//! | `quiescence.rs` | an idle group quiesces, and still fails over | calm phase |
//! | `priority.rs` | leadership settles on the preferred voter, and avoids a faulty one | calm phase |
//! | `promise.rs`, `calls.rs`, `limits.rs` | faults that never heal do not stop a healthy quorum, leave a call without a response, or exhaust a disk or memory | after the calm phase |
//!
//! A run that misses a deadline continues. If it recovers, it has no violation but a [delay](Run::delay),
//! which counts against a budget, which `openconsensus_tests::verdict` sets.
//!
//! To run many seeds: `cargo run --release -p openconsensus-internal-tests --bin simulate -- --seeds 1000`.

mod agenda;
mod calls;
mod campaign;
mod clients;
mod clock;
mod coverage;
mod diagram;
mod event;
mod failure_report;
mod faults;
mod features;
mod forwarding;
mod hidden_election;
mod lasting;
mod layout;
mod limits;
mod log_time;
mod lost_reports;
mod messages;
mod minimise;
mod monitor;
mod observe;
mod plan;
mod planner;
mod priority;
mod promise;
mod quiescence;
mod run;
mod sabotage;
mod stores;
mod suspend;
mod trace;
mod workload;
mod world;

pub use campaign::{CAMPAIGN_SEEDS_MIN, PAIR_SEEDS_MIN, Report, campaign};
pub use coverage::{Count, Coverage};
pub use event::Event;
pub use failure_report::{Story, command, seed_command};
pub use minimise::{Effort, Minimised, minimise};
pub use priority::failover_times;
pub use run::{Run, Violation, replay, run};
pub use sabotage::Sabotage;
pub use trace::{Sight, Trace};
