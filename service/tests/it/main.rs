//! Tests of whole nodes, in one process and over loopback.

mod access;
mod autopilot;
mod common;
mod discovery;
mod manual;
mod node;
mod outgrow;
mod repair;
mod routing;
mod settings;
mod typed;
mod warnings;
mod zones;
