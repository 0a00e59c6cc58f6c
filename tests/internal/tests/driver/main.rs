//! Deterministic simulation of the real driver: tests of the executor, clusters that run on it, and injected
//! bugs that it must detect.

mod bootstrap;
mod churn;
mod comparing;
mod executor;
mod forwarding;
mod healing;
mod histograms;
mod imports;
mod injected_bugs;
mod leader_jobs;
mod leases;
mod liveness;
mod lost_disks;
mod many_groups;
mod one_verdict;
mod replay;
mod sessions;
mod splitting;
mod verdicts;
mod waits;
mod witnesses;
mod zones;
