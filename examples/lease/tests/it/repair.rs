//! `backup`, `restore` and `recover`, followed by the steps that they print, and `log`.

use crate::nodes::Nodes;
use crate::{output, parse, token};

/// Runs `restore` or `recover` for node 0. Starts it with the printed command, and the other nodes empty.
fn rebuild(nodes: &mut Nodes, args: &[&str], dir: &str) {
    let target = ["--address", &nodes.address(0), "--data-dir", &nodes.path(dir)];
    let steps = nodes.cli.admin(&[args, &target].concat());
    let line = steps.lines().find_map(|line| line.trim().strip_prefix("lease ")).expect(&steps);
    let line = line.replace("HOST:PORT,...", &nodes.addresses(1..3));
    let mut serve = nodes.cli.command("node", &line.split(' ').collect::<Vec<_>>());
    nodes.start_with(0, &mut serve);
    for node in 1..3 {
        nodes.wipe(node);
        nodes.start(node);
    }
    nodes.wait_voters(0..3);
    nodes.compare(3);
}

#[test]
#[ignore = "needs a long run"]
fn leases_survive_a_restore_and_a_recovery_and_tokens_keep_growing() {
    let mut nodes = Nodes::new(3);
    nodes.scale_up(3);
    let (saved, backup) = (nodes.cli.grant("saved"), nodes.path("backup"));
    nodes.cli.admin(&["backup", &backup]);
    nodes.cli.admin(&["restore", &backup, "--check"]);
    let lost = (0..5).map(|_| token(&nodes.cli.grant("late"))).max().unwrap();
    (0..3).for_each(|node| nodes.kill(node));

    rebuild(&mut nodes, &["restore", &backup], "restored");
    assert_eq!(nodes.cli.query("saved"), saved);
    assert!(nodes.cli.query("late").is_null());
    let restored = nodes.cli.grant("late");
    assert!(lost < token(&restored));
    // The survivor has applied the grant after this.
    nodes.compare(3);
    (0..3).for_each(|node| nodes.kill(node));

    let survivor = nodes.data_dir(2);
    rebuild(&mut nodes, &["recover", &survivor, "--yes"], "recovered");
    assert_eq!(nodes.cli.query("saved"), saved);
    assert_eq!(nodes.cli.query("late"), restored);
    assert!(token(&restored) < token(&nodes.cli.grant("late")));
}

#[test]
#[ignore = "needs a long run"]
fn log_of_a_stopped_node_is_verified_and_described() {
    let mut nodes = Nodes::new(1);
    nodes.scale_up(1);
    nodes.cli.grant("n");
    let (id, dir) = (nodes.wait_voters(0..1)[0], nodes.data_dir(0));
    assert_eq!(output(&mut nodes.cli.command("node", &["log", "verify", &dir])).status.code(), Some(5));
    nodes.stop(0);
    assert!(nodes.cli.admin(&["log", "verify", &dir]).starts_with("sound"));
    assert_eq!(parse(&nodes.cli.admin(&["log", "inspect", &dir, "--json"]))["groups"][0]["vote"], id);
}
