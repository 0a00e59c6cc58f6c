//! Black-box tests of `kv`: its commands, its client, and real server processes.

mod alerts;
mod bad_input;
mod cli;
mod client;
mod container;
mod crowds;
mod dashboard;
mod demo;
mod endpoints;
mod faults;
mod import;
mod log;
mod metrics;
mod migrate;
mod nodes;
mod operating;
mod oversized;
mod pins;
mod repair;
mod script;
mod steer;
mod tls;
mod watch;
mod witness;
