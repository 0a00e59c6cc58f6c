//! Nodes that are running but stalled or slow: how they are reported, and that they can still be stopped.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use openconsensus::HealthFault;
use openconsensus_harness::{Proxy, ProxyOptions};
use serde_json::json;

use crate::alerts::Watch;
use crate::dashboard::{dashboard_address, until_dashboard};
use crate::nodes::scrape::{Scrape, metrics_address};
use crate::nodes::{Cluster, Node, free_address, kv, shared_library, until};

/// The alert rules that these tests fire.
pub(crate) const RULES: [&str; 3] = ["KvApplyLags", "KvLogLags", "KvNodeUnhealthy"];

/// Blocks a node's writes to its state or its log on demand, or delays its fsyncs.
struct Disk {
    switches: PathBuf,
    /// For [`Node::start_in_shell`].
    script: String,
}

impl Disk {
    fn new(directory: &Path) -> Self {
        let code = r#"
            #define _GNU_SOURCE
            #include <stdio.h>
            #include <stdlib.h>
            #include <string.h>
            #include <sys/syscall.h>
            #include <unistd.h>
            static void hold(int fd) {
                char link[64], file[4096] = {0}, stall[4096];
                snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
                if (readlink(link, file, sizeof file - 1) < 0) return;
                char *part = strstr(file, "/state.redb") ? "state" : strstr(file, "/log/") ? "log" : NULL;
                if (!part) return;
                snprintf(stall, sizeof stall, "%s/%s", getenv("SWITCHES"), part);
                // Tells the test that a write is blocked.
                if (access(stall, F_OK) == 0) truncate(stall, 1);
                while (access(stall, F_OK) == 0) usleep(20000);
            }
            ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at) {
                hold(fd);
                return syscall(SYS_pwrite64, fd, bytes, count, at);
            }
            int fdatasync(int fd) {
                char slow[4096];
                snprintf(slow, sizeof slow, "%s/slow", getenv("SWITCHES"));
                if (access(slow, F_OK) == 0) sleep(1);
                hold(fd);
                return syscall(SYS_fdatasync, fd);
            }
        "#;
        let (library, switches) = (shared_library(directory, code), directory.to_owned());
        let script = format!(
            r#"export SWITCHES={} LD_PRELOAD={}; exec "$0" "$@""#,
            switches.display(),
            library.display()
        );
        Self { switches, script }
    }

    /// `part` is `state` or `log`.
    fn stall(&self, part: &str) {
        fs::write(self.switches.join(part), "").unwrap();
    }

    /// Each fsync takes a second from now on.
    fn slow_down(&self) {
        fs::write(self.switches.join("slow"), "").unwrap();
    }

    fn is_blocking(&self, part: &str) -> bool {
        0 < self.switches.join(part).metadata().unwrap().len()
    }

    fn resume(&self, part: &str) {
        fs::remove_file(self.switches.join(part)).unwrap();
    }
}

/// Three voters, and the disk of the last.
fn with_faulty_node_3(extra: &[&str]) -> (Cluster, Disk) {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new(directory.path());
    let mut cluster =
        Cluster { nodes: (1..=3).map(|id| Node::new(directory.path(), id)).collect(), folder: directory };
    let list = cluster.list();
    let args = ["--init", &list, "--metrics", "127.0.0.1:0", "--dashboard", "127.0.0.1:0"];
    let args = [&args, extra].concat();
    cluster.nodes[..2].iter_mut().for_each(|node| node.start(&args));
    cluster.nodes[2].start_in_shell(&disk.script, &args);
    cluster.elect_first();
    (cluster, disk)
}

/// Writes through `leader` until the status lists exactly `fault` for node `id`.
#[track_caller]
fn write_until(leader: &Node, id: u64, fault: HealthFault) {
    let expected =
        json!([{ "node": id, "name": fault.name(), "cause": fault.to_string(), "remedy": fault.remedy() }]);
    until(fault.name(), || {
        // It times out if the leader itself is stalled.
        leader.kv(&["put", "k", "v", "--timeout", "0.5"]);
        let out = leader.kv(&["status", "--json"]).out;
        let status: serde_json::Value = serde_json::from_str(&out).unwrap_or_default();
        if status["faults"] == expected { Ok(()) } else { Err(out) }
    });
}

/// Checks that the status, the dashboard and an alert name node 3, and the cause and remedy of `fault`.
#[track_caller]
fn assert_is_reported(leader: &Node, alert: &mut Watch, fault: HealthFault) {
    write_until(leader, 3, fault);
    let warning = format!("node 3 is unhealthy: {fault}; {}", fault.remedy());
    until("the fault in the status", || {
        let out = leader.kv(&["status"]).out;
        let has_row = out.lines().any(|line| line.starts_with(" 3 ") && line.ends_with(fault.name()));
        if has_row && out.contains(&warning) { Ok(()) } else { Err(out) }
    });
    until_dashboard(dashboard_address(leader), "the fault", |data| {
        data["faults"][0]["name"] == fault.name()
            && data["attention"].as_array().unwrap().iter().any(|item| item["what"] == *warning)
    });
    alert.until_it_names(3, fault);
}

#[track_caller]
fn until_healthy(leader: &Node) {
    until_dashboard(dashboard_address(leader), "no fault", |data| {
        data["leader"] == 1 && data["faults"] == json!([])
    });
}

#[test]
#[ignore = "needs cc"]
fn a_stalled_follower_accepts_no_entries_beyond_log_hold_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new(directory.path());
    let cluster = Cluster::start_to_grow(&[]);
    let mut learner = Node::new(directory.path(), 2);
    learner.start_in_shell(&disk.script, &["--join", "--log-hold-bytes", "1000"]);
    cluster.kv(&["member", "add", &format!("2={}", learner.address), "--wait", "60"]).ok();
    disk.stall("state");
    let value = "v".repeat(10_000);
    until("the pause", || {
        cluster.kv(&["put", "k", &value]).ok();
        let log = learner.log();
        log.contains("event=raft.log.paused").ok_or(log)
    });
}

#[test]
#[ignore = "needs cc and promtool"]
fn status_dashboard_and_alerts_name_each_fault_of_a_follower() {
    let (cluster, disk) = with_faulty_node_3(&[]);
    cluster.transfer(&["1"]).ok();
    let (leader, faulty) = (&cluster.nodes[0], &cluster.nodes[2]);
    let set_stall_timeout =
        |ms: u64| faulty.kv(&["config", "set", &format!("write-stall-timeout-ms={ms}")]).ok();
    // Only the first rule scrapes the faulty node.
    let mut apply_lags = Watch::new(RULES[0], &[leader, faulty]);
    let [mut log_lags, mut unhealthy] = [RULES[1], RULES[2]].map(|rule| Watch::new(rule, &[leader]));
    let of_peer = |name: &str, labels: &str| {
        Scrape::of(&metrics_address(leader))
            .value(&format!(r#"openconsensus_peer_{name}{{node="1",peer="3"{labels}}}"#))
    };

    set_stall_timeout(500);
    disk.stall("state");
    assert_is_reported(leader, &mut apply_lags, HealthFault::ApplyStalled);
    assert!(of_peer("applied_index", "") < of_peer("matched_index", ""));

    // From here on clients cannot reach node 3, so all they see is the leader's view.
    leader.kv(&["member", "address", &format!("3={}/{}", faulty.address, free_address())]).ok();
    assert_is_reported(leader, &mut apply_lags, HealthFault::ApplyStalled);
    until("the leader's view", || {
        let out = leader.kv(&["status"]).out;
        out.contains("node 3 has recently responded to the leader, but not to").ok_or(out)
    });
    set_stall_timeout(600_000);
    disk.resume("state");
    until_healthy(leader);

    // The metrics show lag at once, and the status only once it has lasted.
    disk.stall("log");
    let stalled = Instant::now();
    leader.kv(&["put", "k", "v"]).ok();
    until("lag", || (of_peer("fault", r#",fault="log_lagging""#) == 1.0).ok_or_else(String::new));
    let out = leader.kv(&["status"]).out;
    assert!(!out.contains("log_lagging") || Duration::from_secs(5) <= stalled.elapsed(), "{out}");
    assert_is_reported(leader, &mut log_lags, HealthFault::LogLagging);
    set_stall_timeout(500);
    assert_is_reported(leader, &mut unhealthy, HealthFault::DiskStalled);
    set_stall_timeout(600_000);
    disk.resume("log");
    until_healthy(leader);

    let snapshots = faulty.dir.join("snapshots");
    fs::remove_dir_all(&snapshots).unwrap();
    fs::write(&snapshots, "not a directory").unwrap();
    assert_ne!(faulty.kv(&["snapshot"]).code, Some(0));
    assert_is_reported(leader, &mut unhealthy, HealthFault::SnapshotFailing);
    fs::remove_file(&snapshots).unwrap();
    fs::create_dir(&snapshots).unwrap();
    faulty.kv(&["snapshot"]).ok();
    until_healthy(leader);
}

#[test]
#[ignore = "needs cc, and 40 s for the transfer"]
fn leader_whose_fsyncs_take_a_second_is_replaced() {
    // A successor must save half of this timeout.
    let (cluster, disk) = with_faulty_node_3(&["--election-timeout-ms", "1000"]);
    cluster.transfer(&["3"]).ok();
    disk.slow_down();
    let slowed = Instant::now();
    until("the transfer", || {
        cluster.kv(&["put", "k", "v"]).ok();
        let log = cluster.nodes[2].log();
        let is_transfer = |line: &str| line.contains("event=raft.hand_over") && line.contains("disk_slow");
        log.lines().any(is_transfer).ok_or(log)
    });
    assert!(Duration::from_secs(30) <= slowed.elapsed(), "it left after {:?}", slowed.elapsed());
    until_dashboard(dashboard_address(&cluster.nodes[0]), "another leader", |data| {
        data["leader"] == 1 || data["leader"] == 2
    });
    cluster.kv(&["put", "k", "w"]).ok();
}

#[test]
#[ignore = "needs cc, and 15 s for the shutdown timeout"]
fn stalled_node_exits_on_shutdown_timeout_or_second_sigterm() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new(directory.path());
    let mut node = Node::new(directory.path(), 1);
    let list = format!("1={}", node.address);
    // With one thread, the store that hangs blocks the whole runtime.
    let args = [
        "--init",
        &list,
        "--threads",
        "1",
        "--election-timeout-ms",
        "200",
        "--write-stall-timeout-ms",
        "2000",
    ];
    for (signals, code, message) in
        [(2, 1, "kv: SIGTERM again: stopped at once"), (1, 6, "kv: not stopped within 15 s")]
    {
        node.start_in_shell(&disk.script, &args);
        node.kv(&["put", &format!("before-{signals}"), "kept"]).ok();
        disk.stall("state");
        // On a busy machine the fault can also appear before that.
        until("a blocked write", || {
            write_until(&node, 1, HealthFault::ApplyStalled);
            disk.is_blocking("state").ok_or_else(String::new)
        });
        if signals == 2 {
            node.send_sigterm();
            until("the shutdown", || node.log().contains("SIGTERM: stopping").ok_or_else(String::new));
        }
        assert_eq!(node.terminate().code(), Some(code));
        assert!(node.log().contains(message), "{}", node.log());
        disk.resume("state");
    }
    node.start(&args);
    assert_eq!(node.kv(&["scan", "--prefix", "before"]).ok(), "before-1\tkept\nbefore-2\tkept\n");
}

/// With TLS, a slow node delays the connection as well as the response.
#[test]
fn commands_wait_for_a_slow_node_but_status_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().to_str().unwrap();
    kv(&["certs", dir, "1", "2"]).ok();
    let tls = |name: &str| {
        [
            format!("--tls-cert={dir}/{name}.pem"),
            format!("--tls-key={dir}/{name}-key.pem"),
            format!("--tls-ca={dir}/ca.pem"),
        ]
    };
    let [mut leader, mut slow] = [1, 2].map(|id| Node::new(directory.path(), id));
    let init = format!("--init=1={}", leader.address);
    for (node, origin) in [(&mut leader, init.as_str()), (&mut slow, "--join")] {
        let [cert, key, ca] = tls(&format!("node-{}", node.id));
        node.start(&[origin, &cert, &key, &ca]);
    }
    let ([cert, key, ca], endpoints) = (tls("admin"), format!("--endpoints={}", leader.address));
    let run = |args: &[&str]| kv(&[args, &[&endpoints, &cert, &key, &ca]].concat());
    run(&["put", "started", "yes"]).ok();
    leader.kill();
    leader.start(&[&["--join"][..], &tls("node-1").each_ref().map(String::as_str)].concat());
    let (address, member) = (slow.address.clone(), format!("2={}", slow.address));
    until("the learner", || {
        let result = run(&["member", "add", &member]);
        if result.code == Some(0) { Ok(()) } else { Err(result.err) }
    });
    // The delay exceeds the client's connect timeout.
    let options = ProxyOptions { connect_delay: Duration::from_millis(1100), ..ProxyOptions::default() };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let proxy = runtime.block_on(Proxy::with_options(&leader.address, options)).unwrap();
    let slow_endpoint = format!("--endpoints={}", proxy.address);
    let unreachable = run(&["member", "address", &format!("2={}", free_address())]);
    assert!(
        unreachable.err.contains("node 2 does not respond at") && unreachable.err.contains("refused"),
        "{unreachable:?}"
    );

    slow.pause();
    thread::scope(|scope| {
        let moved = scope.spawn(|| run(&["member", "address", &member]));
        let shown = scope.spawn(|| run(&["config", "show", "--node", &address]));
        let listed = scope.spawn(|| kv(&["member", "list", &slow_endpoint, &cert, &key, &ca]));
        let status = run(&["status"]);
        thread::sleep(Duration::from_millis(500)); // paces the node beyond the timeout of an attempt
        slow.resume();
        assert!(status.out.contains("unreachable"), "{status:?}");
        let moved = moved.join().unwrap();
        assert_eq!((moved.code, moved.err.as_str()), (Some(0), ""));
        shown.join().unwrap().ok();
        listed.join().unwrap().ok();
    });
}
