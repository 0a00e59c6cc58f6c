//! The procedures of `service/docs/deploying.md`, with writes throughout.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::pods::Pods;
use crate::token;

const WRITE_INTERVAL: Duration = Duration::from_millis(150);

/// Runs `steps` while a client acquires leases. Every write must succeed with a higher token, and none may be lost.
fn with_writes(pods: &mut Pods, steps: impl FnOnce(&mut Pods)) {
    let (cli, (running, stopped)) = (pods.cli.clone(), mpsc::channel::<()>());
    let first = cli.grant("0");
    let writer = thread::spawn(move || {
        let mut grants = vec![first];
        while stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            grants.push(cli.grant(&grants.len().to_string()));
        }
        grants
    });
    steps(pods);
    drop(running);
    let grants = writer.join().unwrap();
    assert!(1 < grants.len() && grants.is_sorted_by(|one, next| token(one) < token(next)), "{grants:?}");
    for (name, lease) in grants.iter().enumerate() {
        assert_eq!(pods.cli.query(&name.to_string()), *lease);
    }
}

#[test]
#[ignore = "needs a long run"]
fn pods_survive_restarts_and_lost_volumes() {
    let mut pods = Pods::new(3);
    pods.scale_up(3);
    let mut ids = pods.wait_voters(0..3);
    with_writes(&mut pods, |pods| {
        pods.rolling_update(3);
        (0..3).for_each(|pod| pods.kill(pod));
        pods.scale_up(3);
        assert_eq!(pods.wait_voters(0..3), ids);
        // Only readiness separates the losses. In the last case, the empty pod starts while no other runs.
        for (lost, down) in [(2, 2..3), (0, 0..1), (0, 0..3)] {
            down.for_each(|pod| pods.kill(pod));
            pods.wipe(lost);
            pods.scale_up(3);
            if lost == 0 {
                let before = std::mem::replace(&mut ids, pods.wait_voters(0..3));
                assert!(ids[0] != before[0] && ids[1] == before[1], "{before:?} and {ids:?}");
            }
        }
    });
    pods.compare(3);
}

#[test]
#[ignore = "needs a long run"]
fn pods_scale_from_3_to_5_to_3_to_5_with_retained_volumes() {
    let scale_up = |pods: &mut Pods| {
        pods.listed = 5;
        pods.scale_up(5);
        pods.rolling_update(5);
        pods.wait_voters(0..5)
    };
    let mut pods = Pods::new(5);
    pods.listed = 3;
    pods.scale_up(3);
    with_writes(&mut pods, |pods| {
        let first = scale_up(pods);
        for pod in [4, 3] {
            pods.stop(pod);
            crate::run(&mut pods.cli.command("node", &["member", "remove", &pods.address(pod)]));
        }
        pods.listed = 3;
        pods.rolling_update(3);
        assert_eq!(pods.wait_voters(0..3), first[..3]);
        let second = scale_up(pods);
        assert_eq!(second[..3], first[..3]);
        for pod in [3, 4] {
            assert_ne!(second[pod], first[pod]);
            assert!(Path::new(&pods.data_dir(pod)).join("retired").is_dir());
        }
    });
    pods.compare(5);
}

#[test]
#[ignore = "needs a long run"]
fn autopilot_replaces_a_dead_voter_with_the_standby() {
    let mut pods = Pods::new(4);
    pods.flags = vec!["--autopilot=3", "--autopilot-stable-seconds=0.2", "--autopilot-dead-seconds=3"];
    pods.listed = 3;
    pods.scale_up(3);
    with_writes(&mut pods, |pods| {
        pods.listed = 4;
        pods.scale_up(4);
        let members = pods.cli.admin(&["member", "list"]);
        assert!(members.contains(&format!("{}\tlearner", pods.address(3))), "{members}");
        pods.kill(0);
        pods.wait_voters(1..4);
    });
    pods.compare(3);
}
