//! Runs the program as processes, whose messages arrive in any order, and kills them under load.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use openconsensus_harness::{Process, eventually_blocking};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_embedded");
const TIMEOUT: Duration = Duration::from_mins(1);

/// The advertised address of a node. It passes each frame on in a thread of its own, after a random delay.
struct Shuffler {
    address: SocketAddr,
    /// The node's addresses for peers and for clients, while it runs.
    node: Mutex<Option<[SocketAddr; 2]>>,
    /// How many frames were passed on after a later one of their connection.
    overtaken: AtomicU64,
}

impl Shuffler {
    fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let shuffler = Arc::new(Self { address, node: Mutex::default(), overtaken: AtomicU64::new(0) });
        let accepting = shuffler.clone();
        thread::spawn(move || {
            for (stream, shuffler) in listener.incoming().flatten().map(|stream| (stream, accepting.clone()))
            {
                thread::spawn(move || shuffler.relay(&stream));
            }
        });
        shuffler
    }

    fn connect(&self, port: usize) -> io::Result<TcpStream> {
        let addresses = self.node.lock().unwrap().ok_or(io::ErrorKind::ConnectionRefused)?;
        let stream = TcpStream::connect(addresses[port])?;
        stream.set_nodelay(true).map(|()| stream)
    }

    fn relay(&self, mut sender: &TcpStream) -> io::Result<()> {
        let (node, latest) = (&self.connect(0)?, &Mutex::new(0));
        thread::scope(|scope| {
            scope.spawn(move || {
                let _ = io::copy(&mut { node }, &mut { sender });
                sender.shutdown(Shutdown::Both)
            });
            let mut header = [0; 8];
            for number in 1.. {
                let Ok(()) = sender.read_exact(&mut header) else { break };
                let (length, mut frame) =
                    (u32::from_le_bytes(*header.first_chunk().unwrap()), header.to_vec());
                let Ok(_) = sender.take(length.into()).read_to_end(&mut frame) else { break };
                scope.spawn(move || {
                    thread::sleep(Duration::from_micros(fastrand::u64(..10_000))); // paces
                    let mut latest = latest.lock().unwrap();
                    self.overtaken.fetch_add(u64::from(number < *latest), Relaxed);
                    *latest = number.max(*latest);
                    { node }.write_all(&frame)
                });
            }
            node.shutdown(Shutdown::Both)
        })
    }

    /// Sends a client's command to the node, and returns the response.
    fn ask(&self, command: &str) -> io::Result<String> {
        let (mut stream, mut line) = (self.connect(1)?, String::new());
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(format!("{command}\n").as_bytes())?;
        BufReader::new(stream).read_line(&mut line)?;
        Ok(line.strip_suffix('\n').ok_or(io::ErrorKind::UnexpectedEof)?.into())
    }

    /// Repeats a command until it succeeds, and returns what follows the `ok`.
    fn insist(&self, command: &str) -> String {
        eventually_blocking(&format!("{command:.40}"), || match self.ask(command) {
            Ok(line) if line.starts_with("ok") => Ok(line[2..].trim().to_owned()),
            other => Err(other),
        })
    }

    fn status(&self, field: &str) -> String {
        self.insist("status")
            .split(' ')
            .find_map(|it| it.strip_prefix(field)?.strip_prefix('='))
            .unwrap()
            .into()
    }
}

/// The nodes have the ids 0, 1 and so on.
struct Cluster {
    processes: Vec<Process>,
    nodes: Vec<Arc<Shuffler>>,
    dir: TempDir,
}

impl Cluster {
    fn of(count: usize) -> Self {
        let dir = TempDir::new().unwrap();
        let process = |id| Process::new(Path::new(PROGRAM), dir.path().join(format!("{id}.log")));
        let (processes, nodes) = (0..count).map(|id| (process(id), Shuffler::start())).unzip();
        let mut cluster = Self { processes, nodes, dir };
        (0..count).for_each(|id| cluster.start(id));
        let members: Vec<_> = (0..count).map(|id| cluster.member(id)).collect();
        cluster.nodes[0].insist(&format!("init {}", members.join(" ")));
        cluster.nodes.iter().for_each(|node| drop(node.insist("put first 1")));
        cluster
    }

    fn member(&self, id: usize) -> String {
        format!("{id}={}", self.nodes[id].address)
    }

    fn data(&self, id: usize) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    fn command(&self, id: usize) -> Command {
        let mut command = Command::new(PROGRAM);
        command.arg(id.to_string()).arg(self.data(id)).args(["127.0.0.1:0"; 2]);
        command.arg(self.nodes[id].address.to_string());
        command
    }

    fn start(&mut self, id: usize) {
        let mut command = self.command(id);
        let line = self.processes[id].start_until_ready(&mut command, TIMEOUT).unwrap().expect("it starts");
        let addresses: Vec<_> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
        *self.nodes[id].node.lock().unwrap() = Some(addresses.try_into().unwrap());
    }

    /// What the node says as it refuses to start.
    fn refusal(&self, id: usize) -> String {
        let mut process = Process::new(Path::new(PROGRAM), self.dir.path().join("refusal.log"));
        let _ = fs::remove_file(process.log());
        assert_eq!(process.start_until_ready(&mut self.command(id), TIMEOUT).unwrap(), None);
        assert!(!process.take_child().unwrap().wait(TIMEOUT).unwrap().success());
        process.read_log().unwrap()
    }

    fn kill(&mut self, id: usize) {
        assert_eq!(self.processes[id].ended().unwrap(), None, "node {id} has exited");
        // Another process may get its ports.
        *self.nodes[id].node.lock().unwrap() = None;
        self.processes[id].take_child().unwrap().kill().unwrap();
    }

    /// The leader first, then the followers.
    fn roles(&self) -> [usize; 3] {
        let leads = |id: &usize| self.nodes[*id].status("role") == "Leader";
        let leader = eventually_blocking("a leader", || (0..3).find(leads).ok_or("there is none"));
        [0, 1, 2].map(|offset| (leader + offset) % 3)
    }
}

#[test]
fn concurrent_writes_on_a_follower_all_succeed() {
    let cluster = Cluster::of(3);
    let terms = || cluster.nodes.iter().map(|node| node.status("term")).collect::<Vec<_>>();
    let overtaken = |id: usize| cluster.nodes[id].overtaken.load(Relaxed);
    eventually_blocking("a round with reordering, and without an election", || {
        let (before, [leader, follower, _]) = (terms(), cluster.roles());
        let (node, key, overtaken_before) = (&cluster.nodes[follower], fastrand::u64(..), overtaken(leader));
        let put = |value| {
            thread::spawn({
                let node = node.clone();
                move || node.ask(&format!("put {key} {value}"))
            })
        };
        let calls: Vec<_> = (0..100).map(put).collect();
        let responses: Vec<_> = calls.into_iter().map(|call| call.join().unwrap().unwrap()).collect();
        // A busy machine can starve a leader.
        if before != terms() || overtaken_before == overtaken(leader) {
            return Err(responses);
        }
        // Each response names the previous value. They form one chain if each write was applied once, and got
        // its own response.
        let next: BTreeMap<_, _> = responses.iter().map(String::as_str).zip(0..).collect();
        let after = |value: &u32| next.get(&*format!("ok {value}")).copied();
        let chain: Vec<_> = std::iter::successors(next.get("ok").copied(), after).take(101).collect();
        assert_eq!(chain.len(), 100, "{responses:?}");
        assert_eq!(cluster.nodes[leader].insist(&format!("get {key}")), format!("{key}={}", chain[99]));
        Ok(())
    });
}

/// Clients that write new keys at random nodes.
#[derive(Default)]
struct Load {
    acknowledged: Mutex<BTreeSet<String>>,
    rejected: Mutex<BTreeSet<String>>,
    is_over: AtomicBool,
}

impl Load {
    fn write(&self, client: usize, nodes: &[Arc<Shuffler>]) {
        for key in
            (0..).map(|number| format!("{client}.{number}")).take_while(|_| !self.is_over.load(Relaxed))
        {
            match fastrand::choice(nodes).unwrap().ask(&format!("put {key} {key}")).as_deref() {
                Ok("ok" | "committed") => drop(self.acknowledged.lock().unwrap().insert(key)),
                Ok(line) if line.starts_with("error") => drop(self.rejected.lock().unwrap().insert(key)),
                Ok("unknown") | Err(_) => thread::sleep(Duration::from_millis(5)), // paces
                Ok(line) => panic!("the first write of {key} gets `{line}`"),
            }
        }
    }

    fn await_writes(&self, count: usize) {
        let done = || self.acknowledged.lock().unwrap().len();
        let target = done() + count;
        eventually_blocking("more writes", || Some(done()).filter(|done| target <= *done).ok_or_else(done));
    }
}

#[test]
fn acknowledged_writes_survive_kills_and_a_wiped_node() {
    let (mut cluster, load) = (Cluster::of(3), Arc::new(Load::default()));
    let spawn = |client| {
        let (load, nodes) = (load.clone(), cluster.nodes.clone());
        thread::spawn(move || load.write(client, &nodes))
    };
    let clients: Vec<_> = (0..12).map(spawn).collect();
    load.await_writes(50);

    // The others purge the entries that the former leader lacks.
    let [leader, ..] = cluster.roles();
    cluster.kill(leader);
    load.await_writes(300);
    cluster.start(leader);
    cluster.nodes[leader].insist("get");
    assert_ne!(cluster.nodes[leader].status("snapshots_installed"), "0");

    (0..3).for_each(|id| cluster.kill(id));
    (0..3).for_each(|id| cluster.start(id));
    load.await_writes(50);

    let [leader, follower, wiped] = cluster.roles();
    cluster.kill(wiped);
    fs::remove_dir_all(cluster.data(wiped)).unwrap();
    cluster.start(wiped);
    load.await_writes(20);
    cluster.nodes[follower].insist(&format!("remove {wiped}"));
    cluster.nodes[follower].insist(&format!("add {}", cluster.member(wiped)));
    // Every quorum now needs the node that was wiped.
    cluster.kill(leader);
    load.await_writes(50);
    cluster.start(leader);

    load.is_over.store(true, Relaxed);
    clients.into_iter().for_each(|client| client.join().unwrap());
    let (acknowledged, rejected) = (load.acknowledged.lock().unwrap(), load.rejected.lock().unwrap());
    let keys: Vec<_> = acknowledged.iter().chain(&*rejected).map(String::as_str).collect();
    let expected: BTreeSet<_> = acknowledged.iter().map(|key| format!("{key}={key}")).collect();
    for (id, node) in cluster.nodes.iter().enumerate() {
        let found = node.insist(&format!("get {}", keys.join(" "))).split(' ').map(String::from).collect();
        let wrong: Vec<_> = expected.symmetric_difference(&found).collect();
        assert!(
            wrong.is_empty(),
            "node {id} has lost these writes, or applied them after a rejection: {wrong:?}"
        );
    }
}

#[test]
fn node_drops_a_torn_write_and_refuses_a_damaged_store() {
    let mut cluster = Cluster::of(1);
    assert!(cluster.refusal(0).contains("cannot lock"));
    for wrong in ["put key", "add 1", "remove 0", "init 0=nowhere"] {
        let response = cluster.nodes[0].ask(wrong).unwrap();
        assert!(response.starts_with("error: ") || wrong == "{wrong}: {response}");
    }
    let (log, snapshot) = (cluster.data(0).join("log"), cluster.data(0).join("snapshot"));
    eventually_blocking("a snapshot", || {
        cluster.nodes[0].insist("put key early");
        fs::metadata(&snapshot)
    });
    (0..10).for_each(|value| drop(cluster.nodes[0].insist(&format!("put key {value}"))));
    cluster.kill(0);
    for (path, refusal) in [(&log, "the hard state is lost"), (&snapshot, "entries between are lost")] {
        let intact = fs::read(path).unwrap();
        let mut corrupt = intact.clone();
        corrupt[intact.len() / 2] ^= 1;
        fs::write(path, corrupt).unwrap();
        assert!(cluster.refusal(0).contains("corrupt"), "{}", path.display());
        fs::remove_file(path).unwrap();
        let text = cluster.refusal(0);
        assert!(text.contains(refusal), "{text}");
        fs::write(path, intact).unwrap();
    }
    let torn = [&fs::read(&log).unwrap()[..20], &[0; 100]].concat();
    fs::File::options().append(true).open(log).unwrap().write_all(&torn).unwrap();
    cluster.start(0);
    assert_eq!(cluster.nodes[0].insist("get first key"), "first=1 key=9");
}

#[test]
fn program_has_at_most_400_lines_beyond_its_store_transport_and_state_machine() {
    let files =
        fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src")).unwrap().map(|it| it.unwrap().path());
    let is_counted = |path: &PathBuf| {
        !["store.rs", "transport.rs", "frame.rs", "state.rs"].iter().any(|it| path.ends_with(it))
    };
    let lines: usize =
        files.filter(is_counted).map(|path| fs::read_to_string(path).unwrap().lines().count()).sum();
    assert!(lines <= 400, "it has {lines}: move what every embedder repeats into `engine::driving`");
}
