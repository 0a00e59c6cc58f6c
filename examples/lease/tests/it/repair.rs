//! `backup`, `restore` and `recover`, followed by the steps that they print, and `log`.

use crate::pods::Pods;
use crate::{output, parse, token};

/// Runs `restore` or `recover` for pod 0. Starts it with the printed command, and the other pods empty.
fn rebuild(pods: &mut Pods, args: &[&str], dir: &str) {
    let target = ["--address", &pods.address(0), "--data-dir", &pods.path(dir)];
    let steps = pods.cli.admin(&[args, &target].concat());
    let line = steps.lines().find_map(|line| line.trim().strip_prefix("lease ")).expect(&steps);
    let line = line.replace("HOST:PORT,...", &pods.addresses(1..3));
    let mut serve = pods.cli.command("node", &line.split(' ').collect::<Vec<_>>());
    pods.start_with(0, &mut serve);
    for pod in 1..3 {
        pods.wipe(pod);
        pods.start(pod);
    }
    pods.wait_voters(0..3);
    pods.compare(3);
}

#[test]
#[ignore = "needs a long run"]
fn leases_survive_a_restore_and_a_recovery_and_tokens_keep_growing() {
    let mut pods = Pods::new(3);
    pods.scale_up(3);
    let (saved, backup) = (pods.cli.grant("saved"), pods.path("backup"));
    pods.cli.admin(&["backup", &backup]);
    pods.cli.admin(&["restore", &backup, "--check"]);
    let lost = (0..5).map(|_| token(&pods.cli.grant("late"))).max().unwrap();
    (0..3).for_each(|pod| pods.kill(pod));

    rebuild(&mut pods, &["restore", &backup], "restored");
    assert_eq!(pods.cli.query("saved"), saved);
    assert!(pods.cli.query("late").is_null());
    let restored = pods.cli.grant("late");
    assert!(lost < token(&restored));
    // The survivor has applied the grant after this.
    pods.compare(3);
    (0..3).for_each(|pod| pods.kill(pod));

    let survivor = pods.data_dir(2);
    rebuild(&mut pods, &["recover", &survivor, "--yes"], "recovered");
    assert_eq!(pods.cli.query("saved"), saved);
    assert_eq!(pods.cli.query("late"), restored);
    assert!(token(&restored) < token(&pods.cli.grant("late")));
}

#[test]
#[ignore = "needs a long run"]
fn log_of_a_stopped_node_is_verified_and_described() {
    let mut pods = Pods::new(1);
    pods.scale_up(1);
    pods.cli.grant("n");
    let (id, dir) = (pods.wait_voters(0..1)[0], pods.data_dir(0));
    assert_eq!(output(&mut pods.cli.command("node", &["log", "verify", &dir])).status.code(), Some(5));
    pods.stop(0);
    assert!(pods.cli.admin(&["log", "verify", &dir]).starts_with("sound"));
    assert_eq!(parse(&pods.cli.admin(&["log", "inspect", &dir, "--json"]))["groups"][0]["vote"], id);
}
