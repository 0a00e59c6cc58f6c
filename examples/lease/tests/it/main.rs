//! Runs `lease` as real processes, through its command line and HTTP only.

mod autopilot;
mod commands;
mod nodes;
mod readme;
mod repair;

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use openconsensus_harness::Child;
use serde_json::{Value, json};

const LEASE: &str = env!("CARGO_BIN_EXE_lease");

/// Bounds a wait that only a bug exhausts.
const TIMEOUT: Duration = Duration::from_secs(90);

fn output(command: &mut Command) -> Output {
    Child::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap().output(TIMEOUT).unwrap()
}

/// Standard output, or all output of a failed command.
fn try_run(command: &mut Command) -> Result<String, Output> {
    let output = output(command);
    if output.status.success() { Ok(String::from_utf8(output.stdout).unwrap()) } else { Err(output) }
}

fn run(command: &mut Command) -> String {
    try_run(command).unwrap_or_else(|output| panic!("{command:?}: {output:?}"))
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn acquire(name: &str, holder: &str, seconds: u64) -> String {
    json!({ "Acquire": { "name": name, "holder": holder, "seconds": seconds } }).to_string()
}

fn token(lease: &Value) -> (u64, u64) {
    serde_json::from_value(lease["token"].clone()).unwrap()
}
