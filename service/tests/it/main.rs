//! Tests of whole nodes, in one process and over loopback.

mod access;
mod autopilot;
mod common;
mod node;
mod repair;
mod outgrow;
