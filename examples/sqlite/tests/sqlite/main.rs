//! The example's parts pass the conformance suites, and its processes survive kills.

mod conformance;
mod kills;
