//! The real driver in simulations: the executor itself, whole clusters on it, and mistakes that they must find.

mod churn;
mod comparing;
mod example;
mod executor;
mod histograms;
mod injected_bugs;
mod leases;
mod liveness;
mod lost_disks;
mod many_groups;
mod sessions;
