//! The example does what it says, in a real process, and is as short as it says.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use openconsensus_harness::{Child, free_ports};
use tempfile::TempDir;

fn run(dir: &Path, counters: u64) -> Output {
    // Hosts 1 to 3 listen on this port plus their id.
    let port = free_ports(4).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_groups"));
    command.arg(dir).args([port.to_string(), counters.to_string()]);
    let child = Child::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap();
    child.output(Duration::from_mins(2)).unwrap()
}

#[track_caller]
fn assert_counts(dir: &Path, counters: u64, sum: u64) {
    let Output { stdout, stderr, .. } = run(dir, counters);
    let (said, errors) = (String::from_utf8(stdout).unwrap(), String::from_utf8_lossy(&stderr));
    assert_eq!(said.trim(), format!("{counters} counters have counted to {sum} together"), "{errors}");
}

/// Five counters that add up to 20, written by `golden/record`.
fn old_data() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/ab677ea.tar.gz");
    assert!(Command::new("tar").args(["-xzf", archive]).current_dir(&dir).status().unwrap().success());
    dir
}

#[test]
fn all_counters_go_on_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    assert_counts(dir.path(), 100, 100);
    assert_counts(dir.path(), 100, 200);
}

#[test]
fn the_data_of_ab677ea_is_converted_even_if_a_crash_interrupts_that() {
    let dir = old_data();
    let path = |name| dir.path().join(name);
    // Host 1 crashed while it copied.
    fs::create_dir(path("1.new")).unwrap();
    fs::write(path("1.new/groups.redb"), "partial").unwrap();
    assert_counts(dir.path(), 5, 25);
    // Two hosts, a quorum, crashed between the two renames.
    fs::rename(path("2"), path("2.new")).unwrap();
    fs::rename(path("3"), path("3.new")).unwrap();
    assert_counts(dir.path(), 5, 30);
    assert!(path("1.old/1").exists() && !path("2.new").exists());
}

#[test]
fn old_data_that_lacks_a_snapshot_is_not_converted() {
    let dir = old_data();
    fs::remove_file(dir.path().join("1/2")).unwrap();
    let Output { status, stderr, .. } = run(dir.path(), 5);
    let error = String::from_utf8_lossy(&stderr);
    assert!(!status.success() && error.contains("in group 2"), "{error}");
    assert!(dir.path().join("1/1").exists() && !dir.path().join("1.old").exists());
}
