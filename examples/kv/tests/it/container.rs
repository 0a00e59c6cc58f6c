//! Commands as they run in a container: as PID 1, on mounted volumes, and with closed or blocked pipes.
#![cfg(target_os = "linux")]

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use openconsensus_harness::{Child, Signal, send_signal};

use crate::nodes::{Cluster, KV, Node, TIMEOUT, kv, kv_with_closed_stdout, until};

/// Runs `script` under `wrapper` in the cluster's directory, with `kv` as `$0`.
#[track_caller]
fn shell(cluster: &Cluster, wrapper: &[&str], script: &str) -> String {
    let mut command = Command::new("env");
    command.args(wrapper).args(["sh", "-ec", script, KV]).current_dir(&cluster.folder);
    let output = command.env("KV_ENDPOINTS", cluster.endpoints()).env("KV_TIMEOUT", "60").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn with_a_closed_pipe_exit_code_0_still_means_done() {
    let mut cluster = Cluster::start(1, &[]);
    let endpoints = cluster.endpoints();
    let path = |name| cluster.folder.path().join(name).display().to_string();
    let [input, old, new] = ["input", "node1", "new"].map(path);
    fs::write(&input, "a\t1\nmalformed\n").unwrap();
    for args in [
        &["import", &input][..],
        &["export"],
        &["get", "absent", "--json"],
        &["cas", "started", "--absent", "--set", "no", "--json"],
    ] {
        assert_eq!(kv_with_closed_stdout(args, &endpoints).code, Some(1), "{args:?}");
    }
    let closed = std::io::pipe().unwrap().1;
    let status = Command::new(KV).args(["restore", "--check", &input]).stderr(closed).status().unwrap();
    assert_eq!(status.code(), Some(5));

    cluster.nodes[0].terminate();
    let recover = ["recover", &old, "--data-dir", &new, "--address", &endpoints, "--yes"];
    kv_with_closed_stdout(&recover[..6], &endpoints).fails(5, "nothing was changed");
    kv_with_closed_stdout(&recover, &endpoints).ok();
    assert!(Path::new(&new).join("state.redb").exists());
}

/// Starts a node whose standard output and error are full from the start. Returns their reading end.
fn start_blocked(node: &Node) -> (Child, UnixStream) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(b"\n").is_ok() {}
    writer.set_nonblocking(false).unwrap();
    let writer = OwnedFd::from(writer);
    let mut command = Command::new(KV);
    command
        .args(["--log", "trace", "serve", "--id", "1", "--listen", &node.address, "--data-dir"])
        .arg(&node.dir);
    command.args(["--disk-reserve-bytes", "0", "--log-segment-bytes", "262144"]);
    command.arg(format!("--init=1={}", node.address)).stdout(writer.try_clone().unwrap()).stderr(writer);
    (Child::spawn(&mut command).unwrap(), reader)
}

#[test]
fn a_node_serves_and_stops_while_its_output_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(dir.path(), 1);
    let (mut running, _reader) = start_blocked(&node);
    node.kv(&["put", "key", "value"]).ok();
    running.signal(Signal::Terminate).unwrap();
    assert_eq!(running.wait(TIMEOUT).unwrap().code(), Some(0));
}

#[test]
fn a_node_keeps_serving_after_sighup() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(dir.path(), 1);
    let (running, _reader) = start_blocked(&node);
    node.kv(&["put", "key", "value"]).ok();
    running.signal(Signal::Hangup).unwrap();
    assert_eq!(node.kv(&["get", "key"]).ok(), "value\n");
}

#[test]
#[ignore = "needs several seconds of CPU to fill the log queue"]
fn log_lines_dropped_by_blocked_output_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(dir.path(), 1);
    let (_running, reader) = start_blocked(&node);
    let lines: String = (0..200).map(|key| format!("{key}\t\n")).collect();
    node.kv_with_input(&["import", "--batch", "1"], lines.as_bytes()).ok();
    reader.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut log = BufReader::new(std::io::Read::take(reader, 3 << 20)).lines();
    assert!(log.any(|line| line.unwrap().contains("log lines: standard error was blocked")));
}

/// Interrupts an export from a server that never responds.
fn interrupt_export(wrapper: &[&str], pid_of_kv: fn(u32) -> u32) -> ExitStatus {
    let dir = tempfile::tempdir().unwrap();
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = Command::new("env");
    command.args(wrapper).args([KV, "export", "out.tsv", "--timeout", "600"]).current_dir(&dir);
    command.env("KV_ENDPOINTS", server.local_addr().unwrap().to_string()).stdin(Stdio::null());
    let mut running = Child::spawn(&mut command).unwrap();
    let files = || fs::read_dir(&dir).unwrap().count();
    until("the temporary file", || (files() == 1).ok_or_else(String::new));
    send_signal(pid_of_kv(running.id()), Signal::Terminate).unwrap();
    let status = running.wait(TIMEOUT).unwrap();
    assert_eq!(files(), 0);
    status
}

#[test]
fn an_interrupted_command_removes_its_file_and_dies_of_the_signal() {
    assert_eq!(interrupt_export(&[], |pid| pid).signal(), Some(15));
}

#[test]
#[ignore = "needs permission to create a PID namespace"]
fn sigterm_ends_a_command_that_is_pid_1() {
    let child = |parent| {
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap();
        children.trim().parse().unwrap()
    };
    assert_eq!(interrupt_export(&["unshare", "-rp", "--kill-child"], child).code(), Some(143));
}

#[test]
#[ignore = "needs permission to mount"]
fn backup_restore_and_recover_write_to_mount_points() {
    let cluster = Cluster::start(1, &[]);
    let script = "
        touch outside backup; mount --bind outside backup
        \"$0\" backup backup
        mkdir root; mount -t tmpfs tmpfs root
        for volume in root/a root/b; do mkdir $volume; mount -t tmpfs tmpfs $volume; mkdir $volume/lost+found; done
        mount -o remount,bind,ro root
        \"$0\" restore outside --id 1 --address $KV_ENDPOINTS --data-dir root/a
        mount -o remount,bind,ro root/a
        mount --bind -o ro node1 node1
        \"$0\" compact --data-dir node1 2>&1 | grep 'in use'
        \"$0\" compact --data-dir root/a 2>&1 | grep read-only
        \"$0\" log verify root/a
        \"$0\" recover root/a --yes --address $KV_ENDPOINTS --data-dir root/b
        cp -r root/b recovered";
    shell(&cluster, &["unshare", "-rm"], script);
    let Cluster { mut nodes, folder: directory } = cluster;
    nodes[0].kill();
    nodes[0].dir = directory.path().join("recovered");
    nodes[0].start(&[]);
    assert_eq!(nodes[0].kv(&["get", "started"]).ok(), "yes\n");
}

#[test]
fn files_with_data_are_private_and_redirected_output_has_no_escape_sequences() {
    let cluster = Cluster::start(1, &[]);
    let script = r#"
        umask 0; mkdir out; cd out
        { "$0" backup backup; "$0" export pairs; "$0" import pairs
          "$0" restore backup --id 1 --address $KV_ENDPOINTS --data-dir new/data; } > ../said 2>&1
        find . -mindepth 1 -perm /077"#;
    assert_eq!(shell(&cluster, &[], script), "");
    assert!(!fs::read(cluster.folder.path().join("said")).unwrap().contains(&0x1b));
    assert_eq!(shell(&cluster, &[], r#""$0" export /dev/fd/3 3>&1"#), "started\tyes\n");
}

#[test]
fn the_largest_value_survives_export_and_import() {
    let cluster = Cluster::start(1, &["--command-bytes", "10000"]);
    let put = |bytes| cluster.kv_with_input(&["put", "k", "-", "--stdin-bytes", "20000"], &vec![0; bytes]);
    put(20_001).fails(5, "--stdin-bytes is 20000");
    put(9936).fails(5, "command_bytes_max");
    put(9935).ok();
    let exported = cluster.kv(&["export"]).ok();
    cluster.kv(&["delete", "k"]).ok();
    cluster.kv_with_input(&["import"], exported.as_bytes()).ok();
    assert_eq!(cluster.kv(&["export"]).ok(), exported);
}

#[test]
fn compact_shrinks_the_state_of_a_stopped_node() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &mut cluster.nodes[0];
    let dir = node.dir.clone();
    let compact = |dir: &Path| kv(&["compact", "--data-dir", dir.to_str().unwrap()]);
    let bytes = || dir.join("state.redb").metadata().unwrap().len();
    node.kv_with_input(&["put", "large", "-"], &vec![1; 3 << 20]).ok();
    node.kv(&["snapshot"]).ok();
    node.kv(&["delete", "large"]).ok();
    compact(&dir).fails(5, "stop the server first");
    compact(cluster.folder.path()).fails(5, "has no state.redb");
    node.kill();
    let before = bytes();
    compact(&dir).ok();
    assert!(bytes() < before, "{before} bytes before, {} now", bytes());
    node.start(&[]);
    assert_eq!(node.kv(&["export"]).ok(), "started\tyes\n");
}
