//! `serve --autopilot`, with writes throughout.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::nodes::Nodes;
use crate::token;

const WRITE_INTERVAL: Duration = Duration::from_millis(150);

/// Runs `steps` while a client acquires leases. Every write must succeed with a higher token, and none may be
/// lost.
fn with_writes(nodes: &mut Nodes, steps: impl FnOnce(&mut Nodes)) {
    let (cli, (running, stopped)) = (nodes.cli.clone(), mpsc::channel::<()>());
    let first = cli.grant("0");
    let writer = thread::spawn(move || {
        let mut grants = vec![first];
        while stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            grants.push(cli.grant(&grants.len().to_string()));
        }
        grants
    });
    steps(nodes);
    drop(running);
    let grants = writer.join().unwrap();
    assert!(1 < grants.len() && grants.is_sorted_by(|one, next| token(one) < token(next)), "{grants:?}");
    for (name, lease) in grants.iter().enumerate() {
        assert_eq!(nodes.cli.query(&name.to_string()), *lease);
    }
}

#[test]
#[ignore = "needs a long run"]
fn autopilot_replaces_a_dead_voter_with_the_standby() {
    let mut nodes = Nodes::new(4);
    nodes.flags = vec!["--autopilot=3", "--autopilot-stable-seconds=0.2", "--autopilot-dead-seconds=3"];
    nodes.listed = 3;
    nodes.scale_up(3);
    with_writes(&mut nodes, |nodes| {
        nodes.listed = 4;
        nodes.scale_up(4);
        let members = nodes.cli.admin(&["member", "list"]);
        assert!(members.contains(&format!("{}\tlearner", nodes.address(3))), "{members}");
        nodes.kill(0);
        nodes.wait_voters(1..4);
    });
    nodes.compare(3);
}
