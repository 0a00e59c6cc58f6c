//! Tests of the harness, with `/bin/sh` as the program.
#![cfg(unix)]

use std::fs;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, test_kill_process};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);
const SHELL: &str = "/bin/sh";

fn shell(dir: &Path, script: &str) -> Process {
    let mut process = Process::new(Path::new(SHELL), dir.join("log"));
    process.start(&["-c".into(), script.into()]).unwrap();
    process
}

fn piped(script: &str) -> Child {
    let mut command = Command::new(SHELL);
    command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Child::spawn(&mut command).unwrap()
}

fn exists(pid: u32) -> bool {
    test_kill_process(Pid::from_raw(pid.cast_signed()).unwrap()).is_ok()
}

async fn wait_for_text(path: &Path, text: &str) {
    let read = || fs::read_to_string(path).unwrap();
    eventually(text, || read().contains(text).ok_or_else(read)).await;
}

#[test]
fn panic_kills_the_child() {
    let dir = tempfile::tempdir().unwrap();
    let process = shell(dir.path(), "exec sleep 1000");
    let pid = process.id().unwrap();
    assert!(exists(pid));
    let panicking = std::thread::spawn(move || {
        let _held = process;
        panic!("expected");
    });
    panicking.join().unwrap_err();
    assert!(!exists(pid));
}

#[tokio::test]
async fn killed_process_can_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = shell(dir.path(), "exec sleep 1000");
    let pid = process.id().unwrap();
    process.kill().await.unwrap();
    assert!(!exists(pid) && !process.is_started());
    process.start(&["-c".into(), "exit 7".into()]).unwrap();
    assert_eq!(eventually("the exit", || process.ended().unwrap().ok_or(())).await.code(), Some(7));
    assert!(!process.is_started());
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn paused_process_continues_on_resume() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = shell(dir.path(), "while :; do echo on; sleep 0.01; done");
    wait_for_text(process.log(), "on\non\n").await;
    process.pause().unwrap();
    wait_for_text(format!("/proc/{}/stat", process.id().unwrap()).as_ref(), ") T ").await;
    let bytes = || process.read_log().unwrap().len();
    let paused = bytes();
    process.resume().unwrap();
    eventually("more output", || (paused < bytes()).ok_or(())).await;
    process.kill().await.unwrap();
    assert!(process.pause().is_ok() && process.resume().is_ok());
}

#[tokio::test]
async fn terminate_returns_the_exit_status() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = shell(dir.path(), "trap 'exit 3' TERM; echo ready; while :; do sleep 0.01; done");
    wait_for_text(process.log(), "\nready\n").await;
    assert_eq!(process.terminate(TIMEOUT).await.unwrap().code(), Some(3));
    assert!(process.terminate(TIMEOUT).await.is_err());
}

#[tokio::test]
async fn terminate_kills_after_the_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = shell(dir.path(), "trap '' TERM; echo ready; while :; do sleep 0.01; done");
    wait_for_text(process.log(), "\nready\n").await;
    let pid = process.id().unwrap();
    let error = process.terminate(Duration::from_millis(50)).await.unwrap_err();
    assert_eq!(error.to_string(), "it had not stopped 0.05 s after SIGTERM");
    assert!(!exists(pid));
}

#[test]
fn log_has_the_command_line_and_both_streams() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = shell(dir.path(), "echo one; echo two >&2; echo three; kill -9 $$");
    assert_eq!(process.take_child().unwrap().wait(TIMEOUT).unwrap().signal(), Some(9));
    assert_eq!(tail(process.log(), 2).unwrap(), "two\nthree");
    assert!(tail(process.log(), 10).unwrap().starts_with("--- /bin/sh -c echo one"));
}

#[test]
fn readiness_is_the_first_line_of_stdout() {
    let dir = tempfile::tempdir().unwrap();
    let start = |script, timeout| {
        let mut process = Process::new(Path::new(SHELL), dir.path().join("log"));
        process.start_until_ready(Command::new(SHELL).args(["-c", script]), timeout)
    };
    assert_eq!(start("echo starting >&2; echo ready; exec sleep 1000", TIMEOUT).unwrap().unwrap(), "ready");
    assert_eq!(start("exit 1", TIMEOUT).unwrap(), None);
    assert_eq!(start("exec sleep 1000", Duration::from_millis(10)).unwrap_err().kind(), ErrorKind::TimedOut);
    assert_eq!(fs::read_to_string(dir.path().join("log")).unwrap(), "starting\n");
}

#[test]
fn child_is_driven_through_its_pipes() {
    let mut child = piped("exec cat");
    child.write_line("ping").unwrap();
    assert_eq!(child.read_line(TIMEOUT).unwrap().unwrap(), "ping");
    child.close_stdin();
    assert!(child.wait(TIMEOUT).unwrap().success());
    assert_eq!(child.read_line(TIMEOUT).unwrap(), None);
}

#[test]
fn output_drains_full_pipes_and_times_out() {
    let output = piped("head -c 200000 /dev/zero >&2; echo done").output(TIMEOUT).unwrap();
    assert_eq!((output.stderr.len(), &output.stdout[..]), (200_000, &b"done\n"[..]));
    let hung = piped("exec sleep 1000");
    let pid = hung.id();
    assert_eq!(hung.output(Duration::from_millis(10)).unwrap_err().kind(), ErrorKind::TimedOut);
    assert!(!exists(pid));
}

#[test]
fn cluster_reports_an_exit_and_retries_only_port_conflicts() {
    let dir = tempfile::tempdir().unwrap();
    let fail = |cluster: &mut Cluster, script: &str| {
        cluster.get_mut(1).unwrap().start(&["-c".into(), script.into()]).unwrap();
        let error = eventually_blocking("the exit", || cluster.check_running().err().ok_or(()));
        assert_eq!(error.to_string(), "node 1 exited unexpectedly with exit status: 1");
        cluster.retry_on_port_conflict().unwrap()
    };
    let mut cluster = Cluster::new(Path::new(SHELL), dir.path(), "node-", 1).unwrap();
    assert!(fail(&mut cluster, "exit 1").is_none());
    while let Some(next) = fail(&mut cluster, "echo address in use; exit 1") {
        assert_ne!(next[1].address, cluster[1].address);
        cluster = next;
    }
    assert_eq!(cluster[1].data_dir, dir.path().join("node-1.5"));
    assert!(cluster.log_tails().ends_with("\naddress in use"));
}

#[test]
fn free_ports_are_distinct_and_can_be_bound() {
    let bind_all = || -> std::io::Result<Vec<_>> {
        let first = free_ports(4)?;
        let consecutive = (first..first + 4).map(|port| ([127, 0, 0, 1], port).into());
        free_addresses(20)?.into_iter().chain(consecutive).map(TcpListener::bind).collect()
    };
    // Another process may take one of them in between.
    assert!((0..20).any(|_| bind_all().is_ok()));
}

#[test]
#[cfg(target_os = "linux")]
fn open_probe_does_not_block_its_port() {
    let address = std::net::SocketAddrV4::new(std::net::Ipv4Addr::LOCALHOST, free_ports(1).unwrap());
    let _inherited = allocator::probe(address).unwrap();
    let _listener = TcpListener::bind(address).unwrap();
    assert_eq!(allocator::probe(address).unwrap_err().kind(), ErrorKind::AddrInUse);
}

#[tokio::test]
async fn polling_returns_the_last_error_on_timeout() {
    let (timeout, mut checks) = (Duration::from_millis(20), 0);
    let mut fail = || {
        checks += 1;
        Err::<(), _>(checks)
    };
    let first = poll_blocking(timeout, timeout, &mut fail).unwrap_err();
    let second = poll(timeout, timeout, async || fail()).await.unwrap_err();
    assert!(first < second && second == checks);
    assert_eq!(poll_blocking(Duration::ZERO, timeout, || Ok::<_, ()>(7)), Ok(7));
}
