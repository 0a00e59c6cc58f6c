//! Tests of the checks of a node's flags.

use std::fs;

use clap::Parser;
use openconsensus::SnapshotPolicy;
use tokio::runtime::RuntimeFlavor;

use super::*;
use crate::node::limits::Limits;
use crate::{Application, BoxError, Exit, InMemory, Stamp, State, Store};

#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Empty;

impl State for Empty {
    type Command = ();
    type Response = ();

    fn apply(&mut self, (): &(), _: Stamp) {}
}

impl Application for Empty {
    const NAME: &str = "empty";
    type Store = InMemory<Self>;
    type Query = ();
    type Output = ();

    fn query(_: &Self, (): ()) -> Result<(), BoxError> {
        Ok(())
    }
}

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    serve: crate::cli::ServeArgs<Empty>,
}

fn plan(dir: &Path, line: &str) -> Result<Plan> {
    let mut args = vec!["serve", "--data-dir", dir.to_str().unwrap()];
    args.extend(line.split_whitespace());
    let builder = Cli::try_parse_from(args).map_err(Failure::usage)?.serve.builder(InMemory::default())?;
    let advertise = builder.plan.check(|dir| builder.store.exists(dir))?;
    Limits::new(&builder.plan)?;
    Ok(Plan { advertise, ..builder.plan })
}

#[test]
fn initial_member_must_be_listed_at_its_own_address() {
    let dir = tempfile::tempdir().unwrap();
    let list = "--init 1=h:1,2=h:2";
    let first = plan(dir.path(), &format!("--id 1 --listen h:1 {list}")).unwrap();
    assert_eq!(first.origin, Origin::First("1=h:1,2=h:2".parse().unwrap()));
    assert_eq!(first.advertise.as_deref(), Some("h:1"));
    assert!(plan(dir.path(), &format!("--id 2 --listen 0.0.0.0:9 --advertise h:2 {list}")).is_ok());
    for (invalid, message) in [
        (format!("--id 3 --listen h:3 {list}"), "not this one, node 3"),
        (format!("--id 1 --listen h:7 {list}"), "node 1 is at h:1, but this node is at h:7"),
        (format!("--id 1 --listen h:0 {list}"), "any free port"),
        (format!("--id 1 --listen 0.0.0.0:1 {list}"), "--advertise"),
        (format!("--id 1 --listen h:1/h:3 --advertise h:1 {list}"), "do not match"),
        ("--id 1 --listen h:1 --init 1=h:1,1=h:2".into(), "named twice"),
        ("--id 1 --listen h:1".into(), "has no data"),
        (format!("--id 1 --listen h:1 --join {list}"), "cannot be used with"),
        (format!("--id 1 --listen h:1 {list} --heartbeat-interval-ms 900"), "heartbeat_interval_ms"),
    ] {
        let error = plan(dir.path(), &invalid).unwrap_err();
        assert!(error.text.contains(message), "{invalid}: {error}");
        assert_eq!(error.exit, Exit::Usage);
    }
}

#[test]
fn leadership_flags_reach_raft() {
    let dir = tempfile::tempdir().unwrap();
    let config = |flags| plan(dir.path(), &format!("--listen h:1 --join {flags}")).unwrap().raft_config();
    // A service compares the replicas hourly on any store.
    let compare_interval_ms = Some(3_600_000);
    assert_eq!(config(""), Config { compare_interval_ms, ..ConfigArgs::default().config() });
    assert!(!config("--no-slow-leader-transfer").tuning.slow_leader_transfer);
    let priorities = BTreeMap::from([("h:1".into(), 2), ("h:2/h:3".into(), 0), ("[::1]:4".into(), 1)]);
    let preferring = config("--election-priority h:1=2,h:2/h:3=0 --election-priority [::1]:4=1");
    assert_eq!(preferring.unstable.priorities_by_address, Some(priorities.into()));
}

#[test]
fn own_config_does_not_undo_the_settings_of_the_operator() {
    let mut builder = crate::Node::<Empty>::builder("test", "unused", "h:1");
    (builder.plan.log_hold_bytes, builder.plan.snapshot_policy) = (Some(7), Some(SnapshotPolicy::Fixed));
    let builder = builder.election_priority([("h:1", 1)]).no_slow_leader_transfer();
    let config = builder.config(Config { log_keep_entries: 5, ..Config::default() }).plan.raft_config();
    assert_eq!((config.log_keep_entries, config.snapshot_policy), (5, SnapshotPolicy::Fixed));
    assert_eq!((config.tuning.log_hold_bytes_max, config.tuning.slow_leader_transfer), (Some(7), false));
    assert!(config.unstable.priorities_by_address.is_some());
}

#[test]
fn invalid_election_priority_is_a_usage_error() {
    let dir = tempfile::tempdir().unwrap();
    for (list, message) in [
        ("5", "is not host:port=priority"),
        ("1=5", "it has no host"),
        ("0.0.0.0:1=5", "peers cannot connect"),
        ("h:1=-1", "a number from 0 to 4294967295"),
        ("h:1=4294967296", "a number from 0 to 4294967295"),
        ("h:1=1,", "has an empty item"),
        ("h:1=1,h:1=2", "h:1 is named twice"),
    ] {
        let error = plan(dir.path(), &format!("--listen h:1 --join --election-priority {list}")).unwrap_err();
        assert!(error.exit == Exit::Usage && error.text.contains(message), "{list}: {error}");
    }
}

#[test]
fn threads_flag_sizes_the_runtime() {
    let runtime = |line: &str| {
        let args = format!("serve --id 1 --listen h:1 --data-dir x {line}");
        let line = Cli::try_parse_from(args.split_whitespace()).map_err(|error| error.to_string())?;
        line.serve.runtime().map_err(|error| error.to_string())
    };
    let one = runtime("--threads 1").unwrap();
    assert_eq!(one.handle().runtime_flavor(), RuntimeFlavor::CurrentThread);
    let three = runtime("--threads 3").unwrap();
    assert_eq!(three.handle().runtime_flavor(), RuntimeFlavor::MultiThread);
    assert_eq!(three.metrics().num_workers(), 3);
    let cores = std::thread::available_parallelism().unwrap().get();
    let expected = if cores <= 2 { 1 } else { cores };
    assert_eq!(runtime("").unwrap().metrics().num_workers(), expected);
    assert!(runtime("--threads 0").unwrap_err().contains("0 is not in 1..=1024"));
}

#[test]
fn node_with_data_ignores_bootstrap_flags() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(plan(dir.path(), "--id 1 --listen h:1 --join").unwrap().origin, Origin::Joins);
    fs::write(dir.path().join("snapshot-store"), "").unwrap();
    assert_eq!(plan(dir.path(), "--id 1 --listen h:1").unwrap().origin, Origin::Restarts);
    assert!(plan(dir.path(), "--id 1 --listen h:1 --init 2=h:2").is_ok());
}

/// A typo in `--data-dir` must not make a node write its files into `/etc`.
#[test]
fn directory_with_foreign_files_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    assert!(plan(dir.path(), "--id 1 --listen h:1 --join").is_ok(), "the root of a new file system");
    fs::write(dir.path().join("passwd"), "").unwrap();
    for how in ["--join", "--init 1=h:1", ""] {
        let error = plan(dir.path(), &format!("--id 1 --listen h:1 {how}")).unwrap_err();
        assert!(error.text.contains("is not a data directory: it contains \"passwd\""), "{how}: {error}");
    }
    // For example, `/var` has an unrelated `log`.
    fs::create_dir(dir.path().join("log")).unwrap();
    assert!(plan(dir.path(), "--id 1 --listen h:1 --join").is_err(), "the log belongs to another program");
    fs::write(dir.path().join("state.redb"), "").unwrap();
    assert!(plan(dir.path(), "--id 1 --listen h:1").is_ok(), "the directory has a store");
}

#[test]
fn file_is_rejected_as_a_data_directory() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = plan(file.path(), "--id 1 --listen h:1 --join").unwrap_err();
    assert_eq!(error.text, format!("{} is a file, not a directory", file.path().display()));
}

/// A first start that fails on a full disk leaves files, which the next start must recognize as its own.
#[test]
fn interrupted_first_start_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("reserve"), "").unwrap();
    assert_eq!(plan(dir.path(), "--id 1 --listen h:1 --join").unwrap().origin, Origin::Joins);
}

#[test]
fn request_budget_must_fit_two_requests() {
    let dir = tempfile::tempdir().unwrap();
    let error = plan(dir.path(), "--id 1 --listen h:1 --join --request-bytes 1000000").unwrap_err();
    assert!(error.text.contains("allowed: 18874368 or more"), "{error}");
}

/// A limit in entries alone can retain 1.5 GiB of log for a state of 2 MiB.
#[test]
fn log_is_limited_in_bytes_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let config = |more: &str| plan(dir.path(), &format!("--id 1 --listen h:1 --join {more}")).unwrap().config;
    let limited = config("");
    let bytes = 256 << 20;
    assert_eq!((limited.snapshot_after_bytes, limited.tuning.log_keep_bytes), (Some(bytes), bytes));
    assert_eq!(config("--snapshot-after-bytes 0").snapshot_after_bytes, None);
}

#[test]
fn snapshot_policy_is_set_by_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let plan = |name| plan(dir.path(), &format!("--id 1 --listen h:1 --join --snapshot-policy {name}"));
    for (name, policy) in [("proportional", SnapshotPolicy::Proportional), ("fixed", SnapshotPolicy::Fixed)] {
        assert_eq!(plan(name).unwrap().raft_config().snapshot_policy, policy);
    }
    let error = plan("often").unwrap_err();
    assert!(error.text.contains("possible values: proportional, fixed"), "{error}");
}

#[test]
fn peers_must_be_able_to_reach_the_node() {
    let dir = tempfile::tempdir().unwrap();
    for invalid in ["0.0.0.0:1", "[::]:1", "0.0.0.0:0", "h:1 --advertise h:0"] {
        let error = plan(dir.path(), &format!("--id 1 --join --listen {invalid}")).unwrap_err();
        assert!(error.text.contains("cannot connect"), "{invalid}: {error}");
    }
    let any = plan(dir.path(), "--id 1 --join --listen 127.0.0.1:0").unwrap();
    assert_eq!(any.advertise, None);
}
