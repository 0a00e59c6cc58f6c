//! Tests of whole nodes, in one process and over loopback.

mod common;
mod node;
