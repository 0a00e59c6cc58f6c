//! Tests of whole nodes, in one process and over loopback.

mod access;
mod autopilot;
mod common;
mod discovery;
mod node;
mod outgrow;
mod repair;
mod typed;
mod zones;
