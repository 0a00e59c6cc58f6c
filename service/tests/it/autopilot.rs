//! Autopilot: its flags, and its work on real nodes. The submodules check the policy exhaustively and in
//! simulation.

mod oracle;
mod placement;
mod policy;
mod scenarios;
mod simulation;
mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Parser;
use openconsensus_harness::poll;
use openconsensus_service::unstable::cli::AutopilotArgs;
use openconsensus_service::{Autopilot, Exit};

use crate::common::{Cluster, INTERVAL, TIMEOUT, addresses, builder};

#[derive(Debug, Parser)]
struct Flags {
    #[command(flatten)]
    args: AutopilotArgs,
}

fn parse(flags: &str) -> Result<AutopilotArgs, clap::Error> {
    Flags::try_parse_from(["serve"].into_iter().chain(flags.split_whitespace())).map(|flags| flags.args)
}

fn autopilot(voters: usize, stable_time: Duration, dead_time: Duration) -> Autopilot {
    Autopilot::new(voters).unwrap().stable_time(stable_time).unwrap().dead_time(dead_time).unwrap()
}

#[test]
fn flags_give_the_policy() {
    let policy = |flags| parse(flags).unwrap().autopilot().unwrap();
    assert_eq!(policy(""), None);
    assert_eq!(policy("--autopilot 3"), Some(autopilot(3, Duration::from_secs(10), Duration::from_mins(5))));
    assert_eq!(
        policy("--autopilot 5 --autopilot-stable-seconds 0.5 --autopilot-dead-seconds 7"),
        Some(autopilot(5, Duration::from_millis(500), Duration::from_secs(7)))
    );
}

#[test]
fn invalid_flags_are_rejected() {
    for (flags, message) in [
        ("--autopilot 0", "at least 3, not 0"),
        ("--autopilot 1", "at least 3, not 1"),
        ("--autopilot 4", "an odd number of voters"),
        ("--autopilot 3 --autopilot-stable-seconds 0.01", "stable time of at least 100ms, not 10ms"),
        ("--autopilot 3 --autopilot-dead-seconds 0.5", "dead time of at least 1s, not 500ms"),
    ] {
        let failure = parse(flags).unwrap().autopilot().unwrap_err();
        assert!(failure.exit == Exit::Usage && failure.text.contains(message), "{flags}: {failure}");
    }
    for flags in ["--autopilot-stable-seconds 5", "--autopilot-dead-seconds 5"] {
        assert_eq!(parse(flags).unwrap_err().kind(), clap::error::ErrorKind::MissingRequiredArgument);
    }
}

#[tokio::test]
async fn standby_replaces_a_stopped_node() {
    let autopilot = autopilot(3, Duration::from_millis(100), Duration::from_secs(2));
    let mut cluster = Cluster::start(3, |builder| builder.autopilot(autopilot)).await;
    let (dir, address) = (tempfile::tempdir().unwrap(), addresses(1).remove(0));
    let standby = builder(dir.path(), &address).id(4).wait_to_be_added().autopilot(autopilot);
    let standby = standby.start().await.unwrap();
    let added = poll(TIMEOUT, INTERVAL, async || {
        let leader = cluster.nodes[0].raft().metrics().latest().leader;
        let leader = cluster.nodes.iter().find(|node| Some(node.id()) == leader).ok_or("no leader")?;
        leader.raft().add_learner(4, address.clone(), None).await.map_err(|error| error.to_string())
    });
    added.await.unwrap();

    // Node 1 has bootstrapped the cluster, so it usually leads, and its successor must do the work.
    cluster.nodes.remove(0).shutdown().await;
    let wait = standby.raft().wait(TIMEOUT);
    let replaced = wait.membership("node 4 to replace node 1", |members| {
        *members.voters() == BTreeSet::from([2, 3, 4]) && !members.is_member(1)
    });
    replaced.await.unwrap();
    standby.shutdown().await;
    cluster.shutdown().await;
}
