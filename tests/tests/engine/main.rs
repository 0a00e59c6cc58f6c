//! Tests of the pure engine: one for each sentence of the Raft paper and thesis that rules, and random faults.

mod forwarded_changes;
mod forwarded_writes;
mod giving_way;
mod guards;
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
mod reconfigure;
mod rest;
mod scenarios;
mod simulation;
mod snapshots;
mod split;
mod two_clusters;
