//! The rules of leases, pipes, certificates and exit codes.

use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};

use openconsensus_harness::{Child, eventually_blocking};
use serde_json::json;

use crate::nodes::Nodes;
use crate::{LEASE, TIMEOUT, acquire, output, parse, run, token};

fn one_node() -> Nodes {
    let mut nodes = Nodes::new(1);
    nodes.scale_up(1);
    nodes
}

#[test]
fn only_the_holder_renews_or_releases_and_the_leader_expires() {
    let nodes = one_node();
    let (cli, release) =
        (&nodes.cli, |holder| json!({ "Release": { "name": "n", "holder": holder } }).to_string());
    let (first, kept) = (cli.write(&acquire("n", "a", u64::MAX)), cli.grant("kept"));
    assert_eq!(first["expires_ms"], u64::MAX);
    assert_eq!(cli.write(&acquire("n", "b", 1)), first);
    assert_eq!(cli.write(&release("b")), first);
    let renewed = cli.write(&acquire("n", "a", 0));
    assert!(token(&first) < token(&renewed));
    eventually_blocking("the lease expires", || cli.query("n").as_null().ok_or("it is held"));
    assert_eq!(cli.query("kept"), kept);
    assert!(token(&renewed) < token(&cli.write(&acquire("n", "b", 3600))));
    assert!(cli.write(&release("b")).is_null() && cli.query("n").is_null());
}

#[test]
fn a_name_or_holder_over_its_limit_is_refused() {
    let (nodes, text) = (one_node(), |bytes| "x".repeat(bytes));
    for (name, holder) in [(1025, 1), (1, 257)] {
        let command = acquire(&text(name), &text(holder), 60);
        let done = output(&mut nodes.cli.command("client", &["write", &command]));
        assert_eq!(done.status.code(), Some(5), "{done:?}");
        assert!(nodes.cli.query(&text(name)).is_null());
    }
    assert_eq!(nodes.cli.write(&acquire(&text(1024), &text(256), 60))["holder"], text(256));
}

#[test]
fn a_request_takes_one_entry() {
    let nodes = one_node();
    // The leader's timer may write in between.
    eventually_blocking("two grants in consecutive entries", || {
        let [first, second] = ["a", "b"].map(|name| token(&nodes.cli.grant(name)).1);
        (second == first + 1).ok_or("another entry is between them")
    });
}

#[test]
fn an_expired_lease_is_free_at_once() {
    let nodes = one_node();
    let (cli, release) = (&nodes.cli, json!({ "Release": { "name": "n", "holder": "other" } }).to_string());
    // The leader's timer may hide one failure.
    for _ in 0..2 {
        for holder in ["a", "b"] {
            assert_eq!(cli.write(&acquire("n", holder, 0))["holder"], holder);
        }
        assert!(cli.write(&release).is_null());
        cli.write(&acquire("n", "a", 0));
        assert!(cli.query("n").is_null());
    }
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs a C compiler"]
fn query_shows_a_held_lease_after_the_clock_has_stepped() {
    let mut nodes = Nodes::new(1);
    let (source, library, step) = (nodes.path("clock.c"), nodes.path("clock.so"), nodes.path("step"));
    let code = r#"
        #include <stdlib.h>
        #include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>
        int clock_gettime(clockid_t clock, struct timespec *time) {
            int result = syscall(SYS_clock_gettime, clock, time);
            if (clock == CLOCK_REALTIME && access(getenv("STEP"), F_OK) == 0) time->tv_sec += 86400;
            return result;
        }
    "#;
    std::fs::write(&source, code).unwrap();
    run(Command::new("cc").args(["-shared", "-fPIC", "-o", &library, &source]));
    let (address, mut serve) = (nodes.address(0), Command::new(LEASE));
    serve.args(["serve", "--listen", &address, "--peers", &address, "--data-dir", &nodes.data_dir(0)]);
    nodes.start_with(0, serve.env("LD_PRELOAD", &library).env("STEP", &step));
    let lease = nodes.cli.grant("n");
    std::fs::write(&step, "").unwrap();
    assert_eq!(nodes.cli.query("n"), lease);
}

#[test]
fn byte_order_mark_is_skipped_or_named() {
    let (nodes, command) = (Nodes::new(1), format!("\u{feff}{}", acquire("n", "a", 60)));
    let utf_16: Vec<u8> = command.encode_utf16().flat_map(u16::to_le_bytes).collect();
    // No node runs, so a valid command ends as unavailable.
    for (input, code, text) in [(command.into_bytes(), 3, "no node"), (utf_16, 2, "UTF-16")] {
        std::fs::write(nodes.path("input"), input).unwrap();
        let mut write = nodes.cli.command("client", &["write", "-", "--timeout=0.05"]);
        let done = output(write.stdin(std::fs::File::open(nodes.path("input")).unwrap()));
        assert_eq!(done.status.code(), Some(code), "{done:?}");
        assert!(String::from_utf8_lossy(&done.stderr).contains(text), "{done:?}");
    }
}

#[test]
fn standard_input_gets_no_advice_on_quoting() {
    let done = output(Nodes::new(1).cli.command("client", &["write", "-"]).stdin(Stdio::null()));
    assert!(String::from_utf8_lossy(&done.stderr).ends_with("it must be JSON\n"), "{done:?}");
}

#[test]
fn only_input_that_is_not_json_gets_advice_on_quoting() {
    let nodes = Nodes::new(1);
    for (input, has_advice) in [("a", true), ("{name:a}", true), ("1.5", false)] {
        let done = output(&mut nodes.cli.command("client", &["query", input]));
        assert_eq!(done.status.code(), Some(2), "{done:?}");
        assert_eq!(String::from_utf8_lossy(&done.stderr).contains("must be JSON"), has_advice, "{done:?}");
    }
}

/// A regression would take 70 times the input.
#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs a long run"]
fn oversize_json_is_rejected_under_a_memory_cap() {
    let (nodes, capped) = (Nodes::new(1), "ulimit -d 131072; exec \"$0\" \"$@\"");
    let (address, data_dir, input) = (nodes.address(0), nodes.data_dir(0), nodes.path("input"));
    let lease = |args: &[&str]| {
        let mut command = Command::new("sh");
        command.args(["-c", capped, LEASE]).args(args).env("TOKIO_WORKER_THREADS", "2");
        command
    };
    let mut serve = lease(&["serve", "--listen", &address, "--peers", &address, "--data-dir", &data_dir]);
    let _node = Child::spawn(
        serve.args(["--disk-reserve-bytes=0", "--threads=2", "--log=error"]).stdout(Stdio::null()),
    )
    .unwrap();
    let write = |value: &str| lease(&["write", value, "--endpoints", &address, "--timeout=60"]);
    // The command line rejects the first as no command, and the node the second as too large.
    for (record, count, code) in [(r#"{"id": 1}, "#, 760_000, 2), (r#"{"name":1},"#, 800_000, 5)] {
        std::fs::write(&input, format!("[{}0]", record.repeat(count))).unwrap();
        let rejected = output(write("-").stdin(std::fs::File::open(&input).unwrap()));
        assert_eq!(rejected.status.code(), Some(code), "{rejected:?}");
    }
    assert_eq!(parse(&run(&mut write(&acquire("n", "a", 60))))["holder"], "a");
}

#[test]
#[ignore = "needs a long run"]
fn write_reads_standard_input_and_subscribe_ends_at_a_closed_pipe() {
    let nodes = one_node();
    let write = |input: &str| {
        let mut command = nodes.cli.command("client", &["write", "-", "--position"]);
        let mut child = Child::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
        child.write_line(input).unwrap();
        child.output(TIMEOUT).unwrap()
    };
    assert_eq!(write("{").status.code(), Some(2));
    let written = parse(str::from_utf8(&write(&acquire("n", "a", 3600)).stdout).unwrap());
    assert_eq!(written["response"], nodes.cli.query("n"));

    let ((reader, writer), before) = (io::pipe().unwrap(), (token(&written["response"]).1 - 1).to_string());
    let mut subscribe = nodes.cli.command("client", &["subscribe", "--after", &before]);
    let subscriber = Child::spawn(subscribe.stdout(writer).stderr(Stdio::piped())).unwrap();
    drop(subscribe);
    let line = BufReader::new(reader).lines().next().unwrap().unwrap();
    assert_eq!(parse(&line)["response"], written["response"]);
    nodes.cli.grant("next");
    let ended = subscriber.output(TIMEOUT).unwrap();
    assert!(ended.status.success() && ended.stderr.is_empty(), "{ended:?}");
}

#[test]
#[ignore = "needs a long run"]
fn with_tls_a_new_id_joins_and_only_admins_administer() {
    let mut nodes = Nodes::new(3).with_tls();
    nodes.scale_up(3);
    let (lease, backup) = (nodes.cli.grant("n"), nodes.path("backup"));
    let before = nodes.wait_voters(0..3);
    nodes.kill(0);
    nodes.wipe(0);
    nodes.scale_up(3);
    assert_ne!(nodes.wait_voters(0..3)[0], before[0]);
    let code = |certificate, args| output(&mut nodes.cli.command(certificate, args)).status.code();
    assert_eq!(code("client", &["status"]), Some(0));
    assert_eq!(code("node", &["snapshot"]), Some(0));
    let calls: [&[&str]; 3] = [&["snapshot"], &["compare"], &["backup", &backup]];
    for args in calls {
        assert_eq!((code("client", args), code("admin", args)), (Some(5), Some(0)), "{args:?}");
    }
    let renew = ["write", &acquire("n", "holder", 0), "--timeout=1", "--endpoints", &nodes.address(0)];
    assert!(!output(Command::new(LEASE).args(renew)).status.success());
    assert_eq!(nodes.cli.query("n"), lease);
}

/// The systemd unit restarts after neither code.
#[test]
#[ignore = "needs a long run"]
fn serve_exits_with_2_for_a_wrong_flag_and_5_for_a_rejected_directory() {
    let nodes = one_node();
    let serve = |dir: &str, flag| {
        let args = ["serve", "--listen=127.0.0.1:0", "--data-dir", dir, flag];
        output(&mut nodes.cli.command("node", &args)).status.code()
    };
    assert_eq!(serve(&nodes.path("new"), "--cluster="), Some(2));
    assert_eq!(serve(&nodes.path(""), "--join"), Some(5));
    assert_eq!(serve(&nodes.data_dir(0), "--join"), Some(5));
}
