//! A process is killed while it creates a state, applies, flushes, compacts, builds snapshots and installs
//! them.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command as Process, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use openconsensus::wire::SessionCommand;
use openconsensus::{ApplyBatch, Entry, LogId, Payload, RaftStateMachine, SessionId, SessionWrite, Sessions};
use openconsensus_memstore::kv::{Command, Kv};

use crate::helpers::{
    Contents, Machine, Pairs, contents_of, directory, names, open_as, options, put, transfer,
};

const DIRECTORY: &str = "OPENCONSENSUS_TEST_DIRECTORY";

fn open(dir: &Path) -> Machine {
    open_as(dir, Pairs, &options(5000)).unwrap()
}

fn command(index: u64) -> Command {
    let key = format!("{}", index * 7 % 101);
    if index.is_multiple_of(5) { Command::Delete { key } } else { put(key, format!("{index:0200}")) }
}

pub(crate) fn expected(last: u64) -> Contents {
    let mut contents = Contents::new();
    for index in 1..=last {
        match command(index) {
            Command::Put { key, value } => contents.insert(key.into(), value),
            Command::Delete { key } => contents.remove(key.as_bytes()),
            other => panic!("{other:?}"),
        };
    }
    contents
}

fn last(machine: &mut Machine) -> u64 {
    block_on(machine.applied_state()).unwrap().last_applied.index
}

/// Applies the entries up to `end`, in batches of 10. Each is a write of one session.
pub(crate) fn advance(machine: &mut Machine, end: u64) -> Sessions<Kv> {
    let mut sessions = block_on(machine.sessions()).unwrap().unwrap();
    let entry = |index| {
        let write =
            SessionWrite { session: SessionId { after: 0, random: 1 }, number: index, oldest_open: index };
        Entry::new(
            LogId::new(1, index),
            Payload::InSession(Box::new(SessionCommand { write, command: command(index) })),
        )
    };
    for first in (last(machine) + 1..=end).step_by(10) {
        let entries = (first..first + 10).map(entry).collect::<Vec<_>>().into();
        let batch =
            ApplyBatch::in_sessions(&block_on(machine.applied_state()).unwrap(), entries, &mut sessions);
        let responses = block_on(machine.apply(batch.clone())).unwrap();
        assert_eq!(responses.len(), 10);
        drop(sessions.outcomes(&batch, responses));
    }
    sessions
}

/// Before each step, prints the index of the last snapshot that the store acknowledged as durable.
fn work_until_killed(dir: &Path) {
    let mut leader = open(&dir.join("leader"));
    let mut acknowledged = 0;
    println!("\nstep {acknowledged}");
    let (mut machine, begun) = (open(&dir.join("node")), Instant::now());
    while begun.elapsed() < Duration::from_mins(1) {
        println!("step {acknowledged}");
        let end = last(&mut machine) + 50;
        match fastrand::u8(..3) {
            0 => drop(advance(&mut machine, end)),
            1 => acknowledged = block_on(machine.build_snapshot()).unwrap().last.index,
            _ => {
                advance(&mut leader, end);
                transfer(&mut leader, &mut machine).unwrap();
                acknowledged = last(&mut machine);
            }
        }
    }
}

/// Kills a child process after `steps` steps. Returns the last snapshot index that it printed.
fn run_and_kill(dir: &Path, steps: usize) -> u64 {
    let mut process = Process::new(std::env::current_exe().unwrap());
    process.args(["--exact", "kill::kill_leaves_rows_and_sessions_at_same_index", "--nocapture"]);
    let mut child = process.env(DIRECTORY, dir).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (sender, acks) = mpsc::channel();
    std::thread::spawn(move || {
        let mut acks = lines.filter_map(|line| line.ok()?.strip_prefix("step ")?.parse::<u64>().ok());
        acks.try_for_each(|ack| sender.send(ack))
    });
    let seen: Vec<_> = (0..steps).map_while(|_| acks.recv_timeout(Duration::from_mins(1)).ok()).collect();
    std::thread::sleep(Duration::from_micros(fastrand::u64(..30_000))); // paces the kill
    let ended = child.try_wait().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(ended.is_none() && seen.len() == steps, "the child exited or hung before the kill: {ended:?}");
    seen.into_iter().chain(acks).max().unwrap()
}

fn kill_repeatedly(kills: usize) {
    let (dir, reference) = (directory(), directory());
    let (node, mut reference) = (dir.path().join("node"), crate::helpers::open(reference.path()).unwrap());
    for kill in 0..kills {
        let acknowledged = run_and_kill(dir.path(), 1 + kill % 5);
        let mut machine = open(&node);
        let last = last(&mut machine);
        assert_eq!(contents_of(&machine), expected(last), "at entry {last}");
        assert_eq!(block_on(machine.sessions()).unwrap().unwrap(), advance(&mut reference, last));
        let snapshot = block_on(machine.current_snapshot()).unwrap();
        let covered = snapshot.as_ref().map_or(0, |snapshot| snapshot.meta.last.index);
        assert!(
            acknowledged <= covered && covered <= last,
            "acknowledged {acknowledged}, snapshot {covered}, state {last}"
        );
        assert_eq!(names(&node.join("snapshots")).len(), usize::from(snapshot.is_some()));
        assert_eq!(
            names(&node.join("state.fjall")).iter().filter(|name| name.parse::<u64>().is_ok()).count(),
            1
        );
    }
    assert!(0 < last(&mut reference), "no child made progress");
}

#[test]
fn kill_leaves_rows_and_sessions_at_same_index() {
    match std::env::var_os(DIRECTORY) {
        Some(dir) => work_until_killed(Path::new(&dir)),
        None => kill_repeatedly(10),
    }
}

#[test]
#[ignore = "needs a long run"]
fn many_kills_leave_rows_and_sessions_at_same_index() {
    kill_repeatedly(30);
}
