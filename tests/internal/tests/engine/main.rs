//! Tests of the sans-I/O engine: the rules of the Raft paper and thesis, this library's extensions, and
//! random faults.
//!
//! A rule that a script in `tests/internal/scenarios` shows, such as figures 7 and 8, has no second test in a
//! `paper_` module.

mod commit_stall;
mod dampers;
mod driver_options;
mod former_members;
mod forwarded_changes;
mod forwarded_writes;
mod guards;
mod health;
mod identity;
mod impossible_messages;
mod known_bugs;
mod links;
mod liveness;
mod log_time;
mod paper_clients;
mod paper_elections;
mod paper_leases;
mod paper_membership;
mod paper_removals;
mod paper_replication;
mod paper_safety;
mod paper_snapshots;
mod paper_transfers;
mod placement;
mod priority;
mod progress;
mod quiescence;
mod reconfigure;
mod returning_ids;
mod scenarios;
mod simulation;
mod snapshots;
mod sole_voter;
mod split;
mod transfer_control;
mod two_clusters;
mod wrong_address;
