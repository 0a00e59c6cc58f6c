//! Clusters of mixed builds, as plain nodes and on hosts, in virtual time.

mod builds;
mod cluster;
mod joins;
mod network;
mod oracle;
mod rollouts;
mod splits;
mod stores;
mod writes;
