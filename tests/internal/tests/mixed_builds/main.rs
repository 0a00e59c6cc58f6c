//! Rolling upgrades: clusters of mixed builds, standalone and on hosts, in virtual time.

mod builds;
mod cluster;
mod joins;
mod network;
mod oracle;
mod rollouts;
mod splits;
mod writes;
